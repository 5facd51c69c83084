// The tasks of the scenarios, for the Java example. `scenarios.py` specifies them.

import com.google.gson.*;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.CompletableFuture;

final class Tasks {
    private static final boolean IS_NEW = "new".equals(System.getenv("SCENARIO_VERSION"));

    private record Task(Worker.Job job, JsonObject argument) {
        String text(String key) {
            return argument.get(key).getAsString();
        }

        int number(String key) {
            return argument.get(key).getAsInt();
        }

        void note(String event) throws IOException {
            var path = Path.of(text("name") + ".events");
            Files.writeString(path, event + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        }

        void awaitRelease() throws InterruptedException {
            while (!Files.exists(Path.of(text("name") + ".release"))) Thread.sleep(20);
        }

        Object hold() throws Exception {
            note("start");
            try {
                awaitRelease();
            } catch (InterruptedException stop) {
                note("notified");
                if (argument.get("obeys").getAsBoolean()) Thread.sleep(50);
                else awaitRelease();
            }
            note("end");
            return ProcessHandle.current().pid();
        }

        Object steps() {
            var starts = job.ask(Map.of("cursor", "starts"));
            job.ask(Map.of("cursor", "starts", "save", starts.isJsonNull() ? 1 : starts.getAsInt() + 1));
            var values = new ArrayList<JsonElement>();
            for (int next = 0; next < number("count"); next++) {
                var name = String.valueOf(next);
                var value = name + ":" + job.line().get("run").getAsString();
                values.add(job.ask(Map.of("step", name), () -> {
                    note("run:" + value);
                    job.send(Map.of("log", "in step " + name));
                    Thread.sleep(number("pause_ms"));
                    if (argument.get("hold_at").toString().equals(name)) awaitRelease();
                    return value;
                }));
            }
            return values;
        }

        Object redo() {
            try {
                return job.ask(Map.of("step", "store"), () -> {
                    note("store");
                    if (job.line().get("attempt").getAsInt() > 1) return "stored";
                    throw new Worker.Failure(Map.of("error", "declined", "final", true));
                });
            } catch (Worker.Failure failure) {
                job.ask(Map.of("step", "alert"), () -> null);
                var retry = new Worker.Failure(Map.of("error", "later", "retry_after_ms", 100));
                retry.initCause(failure);
                throw retry;
            }
        }

        Object run(String name) throws Exception {
            switch (name) {
                case "hold":
                    return hold();
                case "fail":
                    throw new IllegalStateException("cannot charge", new IOException("no route to " + text("url")));
                case "crash":
                    Runtime.getRuntime().halt(70);
                    return null;
                case "quotes":
                    return "\"".repeat(number("count"));
                case "steps":
                    return steps();
                case "misuse":
                    job.ask(Map.of("step", "twice"), () -> "x".repeat(number("bytes")));
                    return job.ask(Map.of("step", "twice"), () -> "");
                case "escape":
                    return job.ask(Map.of("step", "left"), () -> { throw new StackOverflowError(); });
                case "nested":
                    return job.ask(Map.of("step", "outer"), () -> job.ask(Map.of("sleep", "nap", "timeout", "1s")));
                case "redo":
                    return redo();
                case "ship":
                    if (IS_NEW || text("speed").equals("standard")) return text("speed");
                    throw new Worker.Failure(Map.of("error", "unknown speed", "retry_after_ms", 1000));
                default:
                    return name;
            }
        }
    }

    public static void main(String[] args) throws Exception {
        var options = new ArrayList<>(List.of(args));
        if (IS_NEW) options.addAll(List.of("--task", "added"));
        // After SIGTERM, Java exits with 143. The scenarios check the worker's code instead.
        var code = new CompletableFuture<Integer>();
        var worker = new Worker(options.toArray(String[]::new));
        Runtime.getRuntime().addShutdownHook(new Thread(() -> Runtime.getRuntime().halt(code.join())));
        code.complete(worker.work(job -> {
            var argument = JsonParser.parseString(new String(job.payload(), StandardCharsets.UTF_8));
            var name = job.line().getAsJsonObject("meta").get("task").getAsString();
            return new Task(job, argument.getAsJsonObject()).run(name);
        }));
        System.exit(code.join());
    }
}

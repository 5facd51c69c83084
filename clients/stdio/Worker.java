// Runs raftq jobs inside a Java service. Copy this file, and replace main. It needs Java 17 and
// Gson: java -cp gson.jar Worker.java. raftq's docs/any-language.md specifies the lines.

import com.google.gson.*;
import java.io.*;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;

public final class Worker {
    public interface Handler {
        /** Returns a value for Gson. A stop interrupts the thread. */
        Object handle(Job job) throws Exception;
    }

    /** A failed request. A handler can also throw its own, with "final" or "retry_after_ms". */
    @SuppressWarnings("serial")
    public static final class Failure extends RuntimeException {
        public final JsonObject line;

        public Failure(Object line) {
            this.line = GSON.toJsonTree(line).getAsJsonObject();
        }

        @Override
        public String getMessage() {
            return line.has("error") ? line.get("error").getAsString() : "unwinding";
        }
    }

    /** An attempt. */
    public record Job(Worker worker, JsonObject line) {
        private static final ThreadLocal<Long> STEP = ThreadLocal.withInitial(() -> 0L);

        public byte[] payload() {
            return line.has("payload")
                    ? line.get("payload").getAsString().getBytes(StandardCharsets.UTF_8)
                    : Base64.getDecoder().decode(line.get("payload_base64").getAsString());
        }

        /** Writes a line about this job, such as Map.of("log", "text"). */
        public void send(Map<String, ?> keys) {
            var all = new HashMap<String, Object>(keys);
            all.put("run", line.get("run"));
            worker.write(all);
        }

        /**
         * Makes a request, and returns its value. A step needs work, which runs unless it is saved,
         * and must make its own requests on the same thread.
         */
        public JsonElement ask(Map<String, ?> request, Callable<?>... work) {
            long ask = worker.lastAsk.incrementAndGet();
            var all = new HashMap<String, Object>(request);
            all.putAll(Map.of("ask", ask, "inside", STEP.get()));
            var reply = worker.expectReply(ask);
            send(all);
            if (reply.join().has("go")) {
                reply = worker.expectReply(ask);
                finish(ask, work[0]);
            }
            if (!reply.join().has("value")) throw new Failure(reply.join());
            return reply.join().get("value");
        }

        /** Runs a handler or a step's work, and sends its value as JSON, or its error. */
        private void finish(long step, Callable<?> work) {
            var end = new HashMap<String, Object>(Map.of("ask", step));
            long outer = STEP.get();
            STEP.set(step);
            try {
                var value = GSON.toJsonTree(work.call());
                end.put(step == 0 ? "result" : "save", step == 0 ? GSON.toJson(value) : value);
            } catch (Throwable error) {
                var text = new StringJoiner(": ");
                for (var cause = error; cause != null; cause = cause.getCause()) {
                    text.add(cause instanceof Failure ? cause.getMessage() : cause.toString());
                    if (cause instanceof Failure failure) {
                        if (failure.line.has("ask")) end.putIfAbsent("cause", failure.line.get("ask"));
                        if (end.containsKey("final")) continue; // The outermost failure decides.
                        end.put("retry_after_ms", failure.line.get("retry_after_ms"));
                        end.put("final", end.get("retry_after_ms") == null ? failure.line.get("final") : null);
                    }
                }
                end.put("error", text.toString());
            }
            STEP.set(outer);
            send(end);
        }
    }

    public static final Gson GSON = new GsonBuilder().serializeNulls().disableHtmlEscaping().create();

    private final Process process;
    private final PrintWriter input;
    private final AtomicLong lastAsk = new AtomicLong();
    private final Map<Long, CompletableFuture<JsonObject>> replies = new ConcurrentHashMap<>();
    private final Map<JsonElement, Thread> threads = new ConcurrentHashMap<>();

    public Worker(String... options) throws IOException {
        var command = new ArrayList<>(List.of("raftq", "worker", "--stdio"));
        command.addAll(List.of(options));
        process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        input = new PrintWriter(process.getOutputStream(), true, StandardCharsets.UTF_8);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            write(Map.of("drain", true));
            process.onExit().join();
        }));
    }

    /** Runs jobs until the worker exits, and returns its exit code. */
    public int work(Handler handler) throws IOException, InterruptedException {
        var output = process.inputReader(StandardCharsets.UTF_8);
        for (String text; (text = output.readLine()) != null; ) {
            var line = JsonParser.parseString(text).getAsJsonObject();
            var run = line.get("run");
            if (line.has("ask")) {
                replies.remove(line.get("ask").getAsLong()).complete(line);
            } else if (line.has("stop")) {
                Optional.ofNullable(threads.get(run)).ifPresent(Thread::interrupt);
            } else {
                var thread = new Thread(() -> {
                    var job = new Job(this, line);
                    job.finish(0, () -> handler.handle(job));
                    threads.remove(run);
                });
                threads.put(run, thread);
                thread.start();
            }
        }
        return process.waitFor();
    }

    private CompletableFuture<JsonObject> expectReply(long ask) {
        return replies.computeIfAbsent(ask, key -> new CompletableFuture<>());
    }

    private void write(Object line) {
        input.println(GSON.toJson(line)); // One call, which no other thread interrupts.
    }

    public static void main(String[] args) throws InterruptedException {
        int code = 1;
        try {
            code = new Worker("--queue", "mail", "--slots", "8").work(job -> {
                var to = new String(job.payload(), StandardCharsets.UTF_8);
                return job.ask(Map.of("step", "send"), () -> "sent to " + to);
            });
        } catch (IOException error) {
            error.printStackTrace();
        }
        System.exit(code); // No handler may outlive the worker, which holds its lease.
    }
}

"""Measures raftq beside its last release, xargs, HyperQueue, Dramatiq, BullMQ, DBOS, etcd, RabbitMQ, NATS and the floor, on this machine and in one run."""

import argparse
import contextlib
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "faults"))

from compare_clusters import CTL_S, MARK, SYSTEMS, Failed, end_marked, found, said
from compare_paths import PATHS, Postgres, Setup, Valkey, peer_version
from compare_paths_report import paths_section
from compare_report import Results, disturbed, failure, render
from disk_world import CANNOT_RUN, HERE, end_on_signals, program
from releases import NEWEST
from upgrade import released
from upgrade_packages import unpack

# The cells: what the driver is asked for, in this order.
CELLS = {
    "submit-1": ("submit", {"in-flight": 1}),
    "submit-64": ("submit", {"in-flight": 64}),
    # Jobs as the task libraries send them. The other systems get the same load as in submit-64.
    "submit-tasks": ("submit", {"in-flight": 64, "tasks": 1}),
    "submit-apart": ("submit", {"in-flight": 64, "connections": 64}),
    # A leader accepts 256 pending proposals, so with 1,024 in flight the rest wait in the client.
    "submit-256": ("submit", {"in-flight": 256}),
    "submit-1024": ("submit", {"in-flight": 1024}),
    "batch": ("submit", {"in-flight": 16, "batch": 100}),
    "cycle": ("cycle", {"in-flight": 128, "warm-up": 2}),
    "latency": ("latency", {"in-flight": 16}),
}

# Names for several cells.
GROUPS = {
    "paths": list(PATHS),
    "equal": ["app-1", "app-3", "node-1", "node-3"],
    "engine": list(CELLS),
    "submit": [cell for cell in CELLS if cell.startswith("submit")],
}
NAMES = [*SYSTEMS, "xargs", "hyperqueue", "dramatiq", "bullmq", "dbos"]

# The latency cell has 50 jobs a second only: it takes so many times as long.
LATENCY_FACTOR = 2

# What a cell may take beyond the time that counts.
DRIVER_S = 90

# The Python packages that each system needs.
PYTHON_PACKAGES = {"raftq": ["msgpack"], "before": ["msgpack"], "dramatiq": ["dramatiq", "redis"], "dbos": ["dbos"]}
PYTHON_CELLS = ("python", "app", "app-1", "app-3", "steps")
NODE_CELLS = ("node", "node-1", "node-3")

# What the driver's build needs beside cargo: the protocol of etcd is compiled.
BUILD_PACKAGES = ["protobuf-compiler", "libprotobuf-dev"]
PROTOS = Path("/usr/include/google/protobuf/descriptor.proto")

# File systems in memory: a sync costs nothing there.
IN_MEMORY = ("tmpfs", "ramfs")

APT_S = 900

HELP = """
The paths that users take (--cells paths):
  wait       `submit --wait -- true` and `submit -- true`
  commands   3,000 x `true` with `submit --wait --batch` on three nodes with 2 slots each, with `xargs -P6`, and
             with HyperQueue
  array      the same with `submit --here --array` and an output file for each element
  run        `run -- echo` until its result
  backlog    the first 3,000 of these commands, with 3,000 and with 30,000 queued
  python     submits one at a time and a worker with 8 slots, with raftq.py and with Dramatiq on Valkey or Redis
  app        the same with a typed task of raftq.App
  node       10,000 concurrent submits and a worker with 10 slots, with the Node.js package and with BullMQ
  app-1, node-1  app and node with one raftq node beside one Valkey or Redis server
  app-3, node-3  app and node with three nodes beside a server with two replicas and WAITAOF, which needs Redis 7.2
             (--cells equal selects these four)
  steps      Python jobs of ten saved steps, with raftq.App and with DBOS on PostgreSQL
  idle       the CPU of an idle node and its guard process

The engine (--cells engine):
It runs a cluster of three nodes of each system on 127.0.0.1, one system at a time, and loads each with the same driver
(tests/compare): submits a second with 1, 64, 256 and 1024 in flight, and by 64
clients with a connection each; 100 jobs a request with 16 in flight (raftq, etcd,
floor); the whole cycle of a job with 4 workers; and how soon a job is acknowledged and delivered while workers are
idle. The floor is no product: a leader and two followers that write, sync and count a majority, and nothing else.
In submit-tasks, raftq's jobs have metadata, keep_output and retries, as those of the task libraries do. In the other
cells they have no options. The client merges concurrent submits with equal options.

The system `before` is the last release with its own Python and Node.js code. Its binary comes from --before or $RAFTQ_OLD_<COMMIT>, or is
built from its commit.

A cell that fails in any repeat shows FAILED instead of its figures.

Examples:
  scripts/compare.sh --cells commands,wait --repeats 1 --raftq target/release/raftq
  scripts/compare.sh --only raftq,before --cells commands,app,submit-tasks

Servers on PATH are preferred, and valkey-server is preferred to redis-server.
Missing systems are installed from Debian's packages, which needs root, and stay installed; no service is started.
All processes that it started are ended and their data is removed at the end, at Ctrl-C and at an error, too. The data
is kept below $CARGO_TARGET_DIR (default target/) meanwhile: some gigabytes, and no file system in memory will do.

With the default times it takes about 10 minutes a repeat, after the builds (10 minutes or more the first time). Nothing
else should run meanwhile: what was disturbed is measured again (see --tries).
Exit codes: 0 measured, 1 a cell failed (the report says which), 2 wrong options, 77 it cannot run here.
"""


def tell(text):
    print(text, file=sys.stderr, flush=True)


def cannot_run(why):
    tell(f"compare.sh: CANNOT RUN: {why}")
    sys.exit(CANNOT_RUN)


def listed(allowed):
    def parse(text):
        names = [name for name in text.split(",") if name]
        for name in names:
            if name not in allowed:
                raise argparse.ArgumentTypeError(f"{name!r} is none of {', '.join(allowed)}")
        if not names:
            raise argparse.ArgumentTypeError(f"name some of {', '.join(allowed)}")
        return [name for name in allowed if name in names]
    return parse


def at_least_1(text):
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError("1 at least")
    return number


def existing_file(text):
    # Symbolic links are kept: a virtual environment's interpreter is one.
    path = Path(text).absolute()
    if not path.is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a file")
    return str(path)


def executable(text):
    path = shutil.which(text if "/" in text or not Path(text).is_file() else f"./{text}")
    if not path:
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return existing_file(path)


def can_measure(name, cell):
    if cell in PATHS:
        return name in PATHS[cell]
    return name in SYSTEMS and cell.split("-")[0] in SYSTEMS[name].cells


def plan(names, selectors):
    """Returns the systems to measure for each selected cell that has any."""
    chosen = {}
    for cell in [*PATHS, *CELLS]:
        systems = [name for name in names if can_measure(name, cell)]
        if systems and any(cell in GROUPS.get(word, [word]) for word in selectors):
            chosen[cell] = systems
    return chosen


def parse():
    parser = argparse.ArgumentParser(
        prog="compare.sh", description=__doc__ + "\n" + HELP, formatter_class=argparse.RawDescriptionHelpFormatter)
    selectors = [*GROUPS, *PATHS, *CELLS]
    parser.add_argument("--secs", type=at_least_1, default=5, help="seconds of a cell that count (default 5; latency and idle take twice that)")
    parser.add_argument("--repeats", type=at_least_1, default=3, help="how often everything is measured (default 3)")
    parser.add_argument("--tries", type=at_least_1, default=3, help="maximum tries of a cell that other programs disturb (default 3)")
    parser.add_argument("--only", type=listed(NAMES), metavar="NAME,...", help=f"of {', '.join(NAMES)}")
    parser.add_argument("--cells", type=listed(selectors), default=["paths", "engine"], metavar="CELL,...",
                        help=f"of {', '.join(selectors)}")
    parser.add_argument("--raftq", type=executable, default=os.environ.get("RAFTQ") or None, metavar="BINARY",
                        help="the binary under test (default: $RAFTQ, or a build of this checkout)")
    parser.add_argument("--driver", type=executable, metavar="BINARY",
                        help="a build of tests/compare, which contains raftq's client library (default: build it)")
    parser.add_argument("--before", type=executable, metavar="BINARY", help=f"the raftq to compare with (default: {NEWEST.version})")
    parser.add_argument("--before-py", type=existing_file, metavar="FILE", help=f"raftq.py for --before (default: that of {NEWEST.version})")
    parser.add_argument("--before-driver", type=executable, metavar="BINARY", help="the driver for --before (default: the same)")
    parser.add_argument("--python", type=executable, metavar="BINARY",
                        help="an interpreter with msgpack, dramatiq, redis, dbos and hyperqueue (default: a virtual environment that pip fills)")
    parser.add_argument("--markdown", type=Path, metavar="FILE", help="write the tables there, too")
    parser.add_argument("--keep-json", type=Path, metavar="FILE", help="append every result there, a line of JSON each")
    args = parser.parse_args()
    names = args.only or NAMES
    if (args.before or args.before_py or args.before_driver) and "before" not in names:
        parser.error("a --before option is given, but --only omits that system: add `before` to --only")
    args.plan = plan(names, args.cells)
    if not args.plan:
        parser.error(f"{', '.join(names)} cannot do {', '.join(args.cells)}")
    args.only = [name for name in names if any(name in systems for systems in args.plan.values())]
    args.builds_driver = not args.driver and any(cell in CELLS for cell in args.plan)
    return args


def is_installed(package):
    return "install ok installed" in said("dpkg-query", "-W", "-f", "${Status}", package)


def has_any(programs):
    for name in programs:
        with contextlib.suppress(Failed):
            return bool(found(name))
    return False


def install(args):
    """Installs what is missing. Debian starts services unless a program of this name says no."""
    if sys.platform != "linux":
        cannot_run("it needs Linux")
    systems = [SYSTEMS[name] for name in args.only if name in SYSTEMS]
    wanted = [package for system in systems if not has_any(system.servers) for package in system.packages]
    if any(cell in args.plan for cell in NODE_CELLS):
        wanted += [package for name, package in (("node", "nodejs"), ("npm", "npm")) if not has_any([name])]
    if {"dramatiq", "bullmq"} & set(args.only) and not has_any(["valkey-server", "redis-server"]):
        wanted.append("redis-server")
    if "dbos" in args.only:
        try:
            Postgres.program("postgres")
        except Failed:
            wanted.append("postgresql")
    if args.builds_driver and not (shutil.which("protoc") and PROTOS.exists()):
        wanted += BUILD_PACKAGES
    missing = [package for package in wanted if not is_installed(package)]
    if not missing:
        return
    listed_missing = " ".join(missing)
    if not (Path("/etc/debian_version").exists() and shutil.which("apt-get") and shutil.which("dpkg-query")):
        cannot_run(f"this is no Debian, and these of its packages are needed: {listed_missing}")
    if os.geteuid() != 0:
        cannot_run(f"packages are missing and installing them needs root: apt-get install {listed_missing}")
    tell(f"installing {listed_missing}; no service is started")
    policy = Path("/usr/sbin/policy-rc.d")
    is_ours = not policy.exists()
    try:
        if is_ours:
            policy.write_text("#!/bin/sh\nexit 101\n")
            policy.chmod(0o755)
        env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        for words in (["update", "-qq"], ["install", "-y", "-qq", "--no-install-recommends", *missing]):
            done = subprocess.run(["apt-get", *words], env=env, capture_output=True, text=True, timeout=APT_S)
            if done.returncode != 0:
                cannot_run(f"apt-get {' '.join(words)} failed: {(done.stderr or done.stdout).strip()[-600:]}")
    finally:
        if is_ours:
            policy.unlink(missing_ok=True)


def omit_peers_without_waitaof(plan):
    for cell, peer in (("app-3", "dramatiq"), ("node-3", "bullmq")):
        if peer in plan.get(cell, ()) and not Valkey.has_waitaof():
            tell(f"omitting {peer} from {cell}: {Valkey.program()} lacks WAITAOF; put Valkey or Redis 7.2 or later on PATH")
            plan[cell].remove(peer)


def python_for(args, target):
    """Returns an interpreter that has the packages for the Python cell."""
    packages = sorted({package for cell in PYTHON_CELLS for name in args.plan.get(cell, ()) for package in PYTHON_PACKAGES[name]})
    packages += ["hyperqueue"] if "hyperqueue" in args.only else []
    python = args.python or str(target / "python-for-compare" / "bin" / "python")
    if said(python, "-c", f"import {', '.join(packages)}; print('ok')"):
        return python
    if args.python:
        cannot_run(f"{python} lacks packages: run {python} -m pip install {' '.join(packages)}")
    tell(f"installing {' '.join(packages)} for {python}")
    for words in ([sys.executable, "-m", "venv", str(Path(python).parent.parent)], [python, "-m", "pip", "install", "-q", *packages]):
        if subprocess.run(words, stdout=sys.stderr, timeout=APT_S).returncode != 0:
            cannot_run(f"{' '.join(words)} failed: install python3-venv, or use --python")
    return python


def npm(folder, *words):
    tell(f"running npm {' '.join(words)} in {folder}")
    if subprocess.run(["npm", "--silent", *words], cwd=folder, stdout=sys.stderr, timeout=APT_S).returncode != 0:
        cannot_run(f"npm {' '.join(words)} failed in {folder}")


def node_packages(args, target):
    """Returns the directories of the Node.js packages."""
    ours, theirs = HERE / "clients" / "node", target / "node-for-compare"
    names = {name for cell in NODE_CELLS for name in args.plan.get(cell, ())}
    if "raftq" in names:
        if not (ours / "node_modules").is_dir():
            npm(ours, "ci", "--include=dev", "--ignore-scripts")
        npm(ours, "run", "build")
    if "bullmq" in names and not (theirs / "node_modules" / "bullmq").is_dir():
        theirs.mkdir(exist_ok=True)
        npm(theirs, "install", "--prefix", ".", "--ignore-scripts", "--no-audit", "bullmq", "ioredis")
    return {"node-raftq": str(ours), "node-bullmq": str(theirs / "node_modules" / "bullmq")}


def build(args):
    """Builds what is needed and was not given; returns the paths of the programs and the build directory."""
    builds_raftq = not args.raftq and bool({"raftq", "floor"} & set(args.only))
    if (builds_raftq or args.builds_driver) and not shutil.which("cargo"):
        cannot_run("cargo is missing, and raftq and the driver are built with it (https://rustup.rs)")
    target = Path(os.environ.get("CARGO_TARGET_DIR", HERE / "target")).absolute()
    target.mkdir(parents=True, exist_ok=True)
    os.environ["CARGO_TARGET_DIR"] = str(target)
    programs = {"raftq": args.raftq, "driver": args.driver, "raftq.py": str(HERE / "scripts" / "raftq.py")}
    programs["package"] = str(HERE / "clients" / "python" / "raftq")
    if "before" in args.only:
        with contextlib.redirect_stdout(sys.stderr):
            before = args.before or os.environ.get(f"RAFTQ_OLD_{NEWEST.commit}") or released(NEWEST.commit, "dist")
        programs["before"] = str(Path(before).absolute())
    if "hyperqueue" in args.only or any(cell in args.plan for cell in PYTHON_CELLS):
        programs["python"] = python_for(args, target)
    if any(cell in args.plan for cell in NODE_CELLS):
        programs.update(node_packages(args, target))
    if builds_raftq:
        tell("building raftq")
        programs["raftq"] = str(Path(program("dist")).absolute())
    if args.builds_driver:
        tell("building the driver")
        manifest = HERE / "tests" / "compare" / "Cargo.toml"
        subprocess.run(["cargo", "build", "--release", "--locked", "--quiet", "--manifest-path", str(manifest)], check=True)
        programs["driver"] = str(target / "release" / "raftq-compare")
    return programs, target


def drive(programs, cluster, cell, endpoints, options, folder, secs):
    """Runs the driver once and returns what it says."""
    words = [programs["driver"], cell, cluster.name, "--endpoints", ",".join(endpoints)]
    words += ["--pids", ",".join(str(pid) for pid in cluster.pids()), "--secs", str(secs)]
    words += [word for name, value in options.items() for word in (f"--{name}", str(value))]
    env = {**os.environ, MARK: str(folder)}
    try:
        done = subprocess.run(words, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=secs + DRIVER_S)
    except subprocess.TimeoutExpired:
        raise Failed(f"the driver did not end: {cluster.last_words()}") from None
    if done.returncode != 0:
        raise Failed(f"{done.stderr.strip()[-500:]} | {cluster.last_words()}")
    if "still under way" in done.stderr:
        raise Failed(f"a request got no response: {cluster.last_words()}")
    for line in done.stderr.strip().splitlines()[:5]:
        tell(f"    {line}")
    return json.loads(done.stdout)


def disturbance(record):
    """Returns the cores that others took meanwhile. A failure comes before all of them, so that no other try hides it."""
    return -1 if failure(record) else record["result"]["other_cores"]


class Run:
    """Everything of one run: what is started, and what was measured."""

    def __init__(self, args, programs, folder):
        self.args, self.programs, self.folder = args, programs, Path(folder)
        self.records = []
        self.clusters = 0

    def programs_of(self, name):
        if name != "before":
            return self.programs
        return {
            **self.programs,
            "raftq": self.programs["before"],
            "raftq.py": self.args.before_py or str(self.folder / "file" / "raftq.py"),
            "package": str(self.folder / "python" / "raftq"),
            "node-raftq": str(self.folder / "node_modules" / "raftq"),
            "driver": self.args.before_driver or self.programs["driver"],
        }

    def version(self, name):
        programs = self.programs_of(name)
        if name not in SYSTEMS:
            return peer_version(name, programs)
        parts = [SYSTEMS[name].version(programs)]
        if name == "before" and "python" in self.args.plan:
            parts.append("its own raftq.py" if self.args.before_py else f"the raftq.py of {NEWEST.version}")
        if name == "before" and any(cell in CELLS for cell in self.args.plan):
            parts.append("its own driver" if self.args.before_driver else "the same driver and client library as raftq")
        return "; ".join(parts)

    def new_folder(self, name):
        self.clusters += 1
        return self.folder / f"{name}-{self.clusters}"

    def start(self, name):
        return SYSTEMS[name](self.new_folder(name), self.programs_of(name))

    def measure(self, cluster, cell):
        verb, options = CELLS[cell]
        secs = self.args.secs * (LATENCY_FACTOR if cell == "latency" else 1)
        if cluster.prepares:
            drive(cluster.programs, cluster, "prepare", cluster.addrs, {}, self.folder, CTL_S)
        result = drive(cluster.programs, cluster, verb, cluster.endpoints(), options, self.folder, secs)
        cluster.verify(verb, result["jobs"])
        return result

    def system(self, repeat, name, cells):
        """Measures these cells of a system."""
        cluster = None
        try:
            for cell in cells:
                tries = []
                began = time.monotonic()
                while not tries or len(tries) < self.args.tries and disturbed(tries[-1]):
                    record = {"repeat": repeat, "system": name, "cell": cell}
                    try:
                        if cell in PATHS:
                            setup = Setup(self.new_folder(name), self.programs_of(name), self.args.secs)
                            record["result"] = PATHS[cell][name](setup)
                        else:
                            cluster = cluster or self.start(name)
                            record["result"] = self.measure(cluster, cell)
                    except (Failed, OSError, ValueError, subprocess.SubprocessError) as error:
                        record["error"] = str(error)
                    tries.append(record)
                    if cluster and ("error" in record or cluster.fresh):
                        cluster.stop()
                        cluster = None
                self.keep({**min(tries, key=disturbance), "tries": len(tries), "took_s": time.monotonic() - began})
        finally:
            if cluster:
                cluster.stop()

    def keep(self, record):
        record["at"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        record["load"] = os.getloadavg()[0]
        self.records.append(record)
        if self.args.keep_json:
            with open(self.args.keep_json, "a") as out:
                out.write(json.dumps(record) + "\n")
        result = record.get("result", {})
        if "delivered" in result:
            figure = f"delivered p50 {result['delivered']['p50_ms']:.2f} ms"
        elif "jobs_per_s" in result:
            figure = f"{result['jobs_per_s']:,.0f}/s"
        else:
            figure = ", ".join(f"{key} {value:,.2f}" for key, value in result.items() if key != "other_cores")
        tell(f"repeat {record['repeat'] + 1}  {record['system']:<8} {record['cell']:<12} {record['took_s']:3.0f} s  {failure(record) or figure}")

    def all(self):
        # Systems take turns in each cell, so that the two sides of a ratio are measured close together. Those that
        # keep their cluster run all their cells at once.
        slow = [name for name in self.args.only if name in SYSTEMS and not SYSTEMS[name].fresh]
        for repeat in range(self.args.repeats):
            # The order alternates, so that a drift of the machine favours no system.
            step = -1 if repeat % 2 else 1
            for cell, names in self.args.plan.items():
                for name in names[::step]:
                    if name not in slow:
                        self.system(repeat, name, [cell])
            for name in slow:
                self.system(repeat, name, [cell for cell, names in self.args.plan.items() if name in names])


def file_system(folder):
    """Returns the name of the file system that a folder is on; statfs has one name for ext2, ext3 and ext4."""
    folder, found = Path(folder).resolve(), (0, "an unknown file system")
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        before, _, after = line.partition(" - ")
        # Blanks in a mount point are written as in C.
        point = Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), before.split()[4]))
        # What is mounted later on the same point hides what was there.
        if folder.is_relative_to(point) and len(point.parts) >= found[0]:
            found = len(point.parts), after.split()[0]
    return found[1]


def machine(args, folder):
    """Tells what it runs on."""
    lines = [line for name in ("/etc/os-release", "/proc/cpuinfo") for line in Path(name).read_text().splitlines()]

    def value(name, split, default):
        return next((line.split(split, 1)[1].strip(' "') for line in lines if line.startswith(name)), default)

    return {
        "date": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "cores": os.cpu_count(),
        "cpu": value("model name", ":", platform.machine()),
        "kernel": platform.release(),
        "system": value("PRETTY_NAME=", "=", "an unknown Linux"),
        "disk": file_system(folder),
        "repeats": args.repeats,
        "secs": args.secs,
    }


def clean(folder):
    """Ends every process and removes every file, whatever comes in between."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    try:
        end_marked(folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def main():
    args = parse()
    end_on_signals()
    install(args)
    omit_peers_without_waitaof(args.plan)
    programs, target = build(args)
    folder = Path(tempfile.mkdtemp(prefix="compare-", dir=target))
    try:
        about = machine(args, folder)
        if about["disk"] in IN_MEMORY:
            cannot_run(f"{target} is in memory ({about['disk']}), where a sync costs nothing: set CARGO_TARGET_DIR to a disk's")
        unpack(NEWEST.commit, folder)
        run = Run(args, programs, folder)
        versions = {name: run.version(name) for name in args.only}
        run.all()
    finally:
        clean(folder)
    results = Results(run.records)
    text = render(results, about, versions, paths_section(results))
    print(text, end="", flush=True)
    if args.markdown:
        args.markdown.write_text(text)
    sys.exit(1 if any(failure(record) for record in run.records) else 0)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        tell("compare.sh: ended; everything it started is ended, too")
        sys.exit(130)
    except (Failed, OSError, subprocess.SubprocessError) as error:
        tell(f"compare.sh: {error}")
        sys.exit(1)

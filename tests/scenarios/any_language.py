"""Runs every code block of `docs/any-language.md`, and measures the CPU time per job.

Usage: any_language.py BINARY. It needs curl, Go and PHP. Only the examples' ports are changed.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import socket
import sys
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

from cluster import Cluster, Process, end_on_signals, free_ports, request, until

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/any-language.md").read_text()

# A new block on the page fails here, until it has a name and a check. `stdio.py` checks the lines.
GO_SERVICE, _JOBS, _REQUESTS, SUBMIT, FORWARD, HANDLER, FORWARD_WORKER = re.findall(
    r"^```\S+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL
)

WORDS_MAX = 1000
JOBS_PER_OUTAGE = 50
MEASURED_JOBS = 500
DEADLINE_S = 300

APPLICATION = """<?php
function send_mail($mail) {
    if ($mail->to == 'broken') throw new Exception('no such mailbox');
    if (isset($mail->hold)) {
        touch("$mail->to.started");
        while (!file_exists("$mail->to.released")) usleep(20000);
    }
    file_put_contents('sent', "$mail->to\\n", FILE_APPEND | LOCK_EX);
    eval($mail->then ?? '');
}
"""

THROW = "throw new Exception('disk full');"
DONE = "echo \"done {$_SERVER['HTTP_JOB_ID']}\"; "

# What a handler does after its side effect, how its job ends, and a pattern of the job's result.
ENDINGS = {
    "plain": ("", "completed", "done ID"),
    "prints": ('echo "a  * %s\\n\\n";', "completed", r"a  \* %s\n\ndone ID"),
    "201": (f'http_response_code(201); {DONE} echo "\\n"; exit;', "completed", r"done ID\n"),
    "redirects": (f"header('Location: /'); {DONE} exit;", "completed", "done ID"),
    "warns": ("echo $undefined;", "completed", ".*Warning.*done ID"),
    "throws-after-done": (DONE + THROW, "completed", "done ID.*disk full.*"),
    "breaks-after-done": (f"header('Content-Length: 99'); {DONE} exit;", "completed", "done ID"),
    "throws": (THROW, "failed", ""),
    "prints-and-throws": (f"echo 'done'; {THROW}", "failed", ""),
    "201-and-throws": (f"http_response_code(201); {THROW}", "failed", ""),
    "204": ("http_response_code(204); exit;", "failed", ""),
    "dies": ("die('no database');", "failed", ""),
    "part-of-id": ("die('done ' . substr($_SERVER['HTTP_JOB_ID'], 0, -1));", "failed", ""),
}

# What replaces `jobs.php` during an outage, and what the job's log then has.
ERROR_PAGES = {
    "502": ("<?php http_response_code(502);", " 502"),
    "404": (None, " 404"),
    # It quotes the job's id, as some error pages do.
    "maintenance": ("Almost done <?php print_r(getallheaders());", " 200"),
    "503": ("<?php http_response_code(503);", " 503"),
    "redirect": ("<?php header('Location: /maintenance.html');", " 302"),
}


def substitute(block: str, old: str, new: str) -> str:
    assert block.count(old) == 1, f"expected one {old} in: {block}"
    return block.replace(old, new)


class Site(Cluster):
    """A node, the page's files and PHP's web server, in one directory."""

    has_process_groups = True
    timeout_s = DEADLINE_S

    def __init__(self, binary: str) -> None:
        super().__init__(binary, 1, flags=["--slots", "0"])
        self.web_port = free_ports(1)[0]
        (self.folder / "bin").mkdir()
        (self.folder / "bin/raftq").symlink_to(self.binary)
        self.env |= {
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
            "GOCACHE": str(self.folder / "go-cache"),
            "CGO_ENABLED": "0",
            "JOB_SECRET": os.urandom(16).hex(),
        }
        files = {"forward.sh": FORWARD, "app.php": APPLICATION, "sent": ""}
        for name, text in files.items():
            (self.folder / name).write_text(text)
        self.deploy(HANDLER)
        self.start_nodes()
        self.cli("cluster", "limits", "--lease", "5m")  # A stall must not repeat a job.

    def deploy(self, handler: str | None) -> None:
        if handler is None:
            (self.folder / "jobs.php").unlink()
        else:
            (self.folder / "jobs.new").write_text(handler)
            (self.folder / "jobs.new").replace(self.folder / "jobs.php")

    def start_php(self, **env: str) -> Process:
        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.web_port)) == 0

        # Without a php.ini, as in the official image, PHP shows errors in the response.
        php = self.start("php", "php", "--no-php-ini", "-S", f"127.0.0.1:{self.web_port}", **env)
        until("PHP listens", is_listening)
        return php

    @contextlib.contextmanager
    def worker(self, block: str) -> Iterator[Process]:
        """Runs a block whose last command is the worker."""
        block = substitute(block, "\nraftq worker", "\nexec raftq worker")
        worker = self.start("worker", "sh", "-ec", block)
        yield worker
        assert worker.stop() == 0

    def submit_example(self) -> str:
        done = self.execute(["sh", "-ec", substitute(SUBMIT, "127.0.0.1:7101", self.addr(1))])
        assert done.returncode == 0, done.stdout + done.stderr
        return str(json.loads(done.stdout)["id"])

    def submit(self, payload: object, **options: object) -> str:
        """Submits a job without retries, so that it fails if it uses up an attempt."""
        job = {"queue": "mail", "payload": json.dumps(payload), **options}
        return str(request(self.addr(1), "POST", "jobs", job, DEADLINE_S)["id"])

    def job(self, id: str) -> dict[str, Any]:
        return dict(request(self.addr(1), "GET", f"jobs/{id}", seconds=DEADLINE_S))

    def finished(self, id: str, status: str = "completed") -> dict[str, Any]:
        def has_ended() -> bool:
            return self.job(id)["status"] not in ("pending", "running")

        until("the job ends", has_ended, DEADLINE_S, pause=0.1)
        job = self.job(id)
        assert job["status"] == status, job
        return job

    def wait_for_retry(self, id: str, reason: str) -> None:
        def has_met_outage() -> bool:
            job = self.job(id)
            assert job["status"] in ("pending", "running"), job
            return reason in (job.get("output") or "")

        until(f"an attempt ends with {reason!r}", has_met_outage, DEADLINE_S, pause=0.1)

    def has_logged(self, id: str, text: str) -> bool:
        done = self.call("logs", id)
        return text in done.stdout + done.stderr

    def sent(self) -> Counter[str]:
        return Counter((self.folder / "sent").read_text().split())

    def wait_for_handler(self, to: str) -> None:
        until("the handler starts", (self.folder / f"{to}.started").exists)

    def release(self, to: str) -> None:
        (self.folder / f"{to}.released").touch()


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and of its descendants, including those that have ended."""
    processes = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            processes[int(path.parent.name)] = path.read_text().rpartition(")")[2].split()
    family = [pid]
    for parent in family:
        family += [child for child, fields in processes.items() if int(fields[1]) == parent]
    # The fields are utime, stime, cutime and cstime; see proc(5).
    ticks = sum(int(field) for member in family for field in processes[member][11:15])
    return ticks / os.sysconf("SC_CLK_TCK")


def measure(site: Site, name: str, *processes: Process) -> None:
    before = [cpu_seconds(process.pid) for process in processes]
    batch = (json.dumps({"payload": json.dumps({"to": "ada"})}) + "\n") * MEASURED_JOBS
    site.cli("submit", "--queue", "mail", "--wait", "--batch", "-", input=batch)
    seconds = sum(cpu_seconds(process.pid) for process in processes) - sum(before)
    print(f"{name}: {seconds / MEASURED_JOBS * 1000:.1f} ms of CPU time per job", flush=True)


def check_go_service(site: Site) -> None:
    shutil.copy(ROOT / "clients/stdio/worker.go", site.folder)
    script = site.start("service", "sh", "-ec", f"{GO_SERVICE}\nkill $! && wait $!")
    assert script.exit_code(DEADLINE_S) == 0 and '"label for receipt ' in script.log(), script.log()


def check_outages(site: Site, php: Process) -> Process:
    """Starts each outage while jobs run, and ends it when the later jobs have all met it."""
    names: list[str] = []

    def submit(count: int) -> list[str]:
        names.extend(f"user-{len(names)}" for _ in range(count))
        # With a low `backoff-max`, retries would starve the later jobs on a slow machine.
        return [site.submit({"to": to}) for to in names[-count:]]

    for outage in ["refused", *ERROR_PAGES]:
        early = submit(JOBS_PER_OUTAGE // 2)
        if outage == "refused":
            php.kill()
            reason = "curl: (7)"
        else:
            page, reason = ERROR_PAGES[outage]
            site.deploy(page)
        late = submit(JOBS_PER_OUTAGE - len(early))
        for id in late:
            site.wait_for_retry(id, reason)
        until("`raftq logs` shows the response", partial(site.has_logged, late[0], reason))
        if outage == "refused":
            php = site.start_php()
        site.deploy(HANDLER)
        for id in early + late:
            site.finished(id)
        assert not (missing := set(names) - set(site.sent())), f"completed but not run: {missing}"
        print(f"outage {outage}: passed", flush=True)
    print(f"{len(names)} jobs ran and completed through {1 + len(ERROR_PAGES)} outages", flush=True)
    return php


def check_interrupted_handler(site: Site, php: Process) -> Process:
    id = site.submit({"to": "interrupted", "hold": True})
    site.wait_for_handler("interrupted")
    php.kill()
    site.release("interrupted")
    php = site.start_php()
    site.finished(id)
    assert site.sent()["interrupted"] == 1
    return php


def check_handler_outlives_its_job(site: Site) -> None:
    id = site.submit({"to": "slow", "hold": True}, **{"job-timeout": "10s"})
    site.wait_for_handler("slow")
    assert site.finished(id, "failed")["cause"] == "timeout"
    assert not site.sent()["slow"]
    site.release("slow")
    until("the handler finishes after the timeout", lambda: site.sent()["slow"])


def check_endings(site: Site) -> None:
    for name, (then, status, result) in ENDINGS.items():
        id = site.submit({"to": name, "then": then})
        job = site.finished(id, status)
        assert site.sent()[name] == 1, f"{name} ran {site.sent()[name]} times"
        assert re.fullmatch(result.replace("ID", id), job["stdout"], re.DOTALL), job
    print(f"{len(ENDINGS)} kinds of handler ran once each", flush=True)


def check_failures(site: Site, php: Process) -> None:
    assert " 500" in site.finished(site.submit({"to": "broken"}), "failed")["output"]
    for secret in ("another", ""):
        php.kill()
        php = site.start_php(JOB_SECRET=secret)
        assert " 403" in site.finished(site.submit({"to": "rejected"}), "failed")["output"]
    assert not site.sent()["rejected"]


def check_web_application(site: Site) -> None:
    php = site.start_php()
    block = substitute(FORWARD_WORKER, "127.0.0.1:8080", f"127.0.0.1:{site.web_port}")
    with site.worker(block) as worker:
        site.finished(site.submit_example())
        assert site.sent() == {"ada": 1}
        check_endings(site)
        php = check_outages(site, php)
        php = check_interrupted_handler(site, php)
        check_handler_outlives_its_job(site)
        measure(site, "forward.sh and PHP", worker, php)
        check_failures(site, php)


def main(binary: str) -> None:
    end_on_signals()
    assert len(PAGE.split()) <= WORDS_MAX, f"the page has {len(PAGE.split())} words"
    for check in (check_web_application, check_go_service):
        with Site(binary) as site:
            check(site)


if __name__ == "__main__":
    main(sys.argv[1])

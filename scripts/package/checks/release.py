"""Checks the directory that release.sh has written, and the script's refusals.

    release.py DIR              an x86-64 release; needs root, for a chroot with glibc 2.28
    release.py DIR --peer FILE  an ARM release in QEMU, against an x86-64 raftq of the same source

Other arguments go to unittest. The sysroots are those that release.sh has installed.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent.parent
REPO = PACKAGE.parent.parent
sys.path.append(str(REPO / "tests/support"))

from cluster import Cluster, isolate, until  # noqa: E402

TOOLCHAINS = Path(os.getenv("CARGO_TARGET_DIR", REPO / "target")).resolve() / "package/toolchains"
COMMAND_TIMEOUT_S = 1200
SEEDS = 20
JOBS = 100

options = argparse.Namespace()


def run(*words: object, cwd: Path = REPO, code: int = 0, **env: str) -> str:
    """Runs a command that must exit with `code`. Returns stdout, or for a failure stderr."""
    done = subprocess.run(
        list(map(str, words)), cwd=cwd, env=os.environ | env, stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S,
    )
    assert done.returncode == code, f"{words}: code {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stderr if code else done.stdout


def only(folder: Path, pattern: str) -> Path:
    found = list(folder.glob(pattern))
    assert len(found) == 1, f"expected one {pattern} in {folder}, found {found}"
    return found[0]


class Release(unittest.TestCase):
    """The checks for every architecture. Each test starts with the tarball installed."""

    arch: str
    debian_arch: str
    node_arch: str

    def setUp(self) -> None:
        self.release: Path = options.release.resolve()
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.sysroot = TOOLCHAINS / f"{self.arch}/{self.arch}-conda-linux-gnu/sysroot"
        self.tools = TOOLCHAINS / f"{self.arch}/bin/{self.arch}-conda-linux-gnu"
        tarball = only(self.release, f"raftq-*-{self.arch}-unknown-linux-gnu.tar.gz")
        run("tar", "-xf", tarball, "--strip-components", 1, "-C", self.dir)
        self.raftq = self.dir / "bin/raftq"

    def test_checksums_cover_every_file(self) -> None:
        checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=self.release)
        names = [line.split(":")[0] for line in checked.splitlines()]
        self.assertEqual(len(names), 6)
        self.assertCountEqual(os.listdir(self.release), [*names, "SHA256SUMS"])

    def test_tarball_has_manual_and_completions(self) -> None:
        for name in ["raftq.1", "raftq-submit.1", "completions/raftq", "_raftq", "raftq.fish"]:
            self.assertGreater(only(self.dir, f"share/**/{name}").stat().st_size, 100)

    def test_binary_names_no_newer_glibc(self) -> None:
        symbols = run(f"{self.tools}-objdump", "--dynamic-syms", self.raftq)
        self.assertLessEqual(max(map(int, re.findall(r"GLIBC_2\.(\d+)", symbols))), 28)

    def test_packages_agree_on_binary_and_platform(self) -> None:
        deb = only(self.release, f"raftq_*_{self.debian_arch}.deb")
        wheel = only(self.release, f"raftq_server-*-py3-none-manylinux_2_28_{self.arch}.whl")
        run("dpkg-deb", "--extract", deb, self.dir)
        shutil.unpack_archive(wheel, self.dir, "zip")
        run("tar", "-xf", only(self.release, "raftq-server-*.tgz"), "-C", self.dir)
        for copy in ["usr/bin/raftq", "*.data/scripts/raftq", "package/bin/raftq"]:
            run("cmp", self.raftq, only(self.dir, copy))
        notices = (PACKAGE / "THIRD-PARTY-NOTICES").read_bytes()
        for folder in ["share/doc/raftq", "*.dist-info/licenses", "package"]:
            self.assertTrue(only(self.dir, f"{folder}/THIRD-PARTY-NOTICES").read_bytes() == notices)
        debian_copyright = only(self.dir, "usr/share/doc/raftq/copyright").read_bytes()
        self.assertTrue(debian_copyright.endswith(notices))
        self.assertIn("libc6 (>= 2.28)", run("dpkg-deb", "--field", deb, "Depends"))
        self.assertEqual(run("dpkg-deb", "--field", deb, "Architecture").strip(), self.debian_arch)
        manifest = json.loads((self.dir / "package/package.json").read_text())
        self.assertEqual(manifest["cpu"], [self.node_arch])


class X86(Release):
    arch, debian_arch, node_arch = "x86_64", "amd64", "x64"

    def test_first_tasks_need_no_compiler(self) -> None:
        script = PACKAGE / "checks/first_task.py"
        run(sys.executable, "-B", script, RAFTQ=str(self.raftq), RELEASE_DIR=str(self.release))

    def test_job_runs_on_old_glibc(self) -> None:
        # A node starts its guard from /proc/self/exe, so it cannot be the loader's argument.
        for name in ["dev", "etc", "lib64", "proc", "root", "tmp"]:
            (self.dir / name).mkdir()
        (self.dir / "dev/null").touch()
        (self.dir / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
        shutil.copy(self.sysroot / "usr/bin/getconf", self.dir / "bin")
        script = """
            mount --bind -o ro "$SYSROOT/lib64" lib64
            mount --bind /dev/null dev/null
            mount -t proc proc proc
            exec chroot . /bin/raftq dev -- /bin/raftq submit --wait -- getconf GNU_LIBC_VERSION
        """
        env = {"SYSROOT": str(self.sysroot), "TMPDIR": "/tmp"}
        output = run("unshare", "--mount", "sh", "-ec", script, cwd=self.dir, code=0, **env)
        self.assertIn("glibc 2.28", output.splitlines())

    def refusal(self, program: Path, **env: str) -> str:
        out = self.dir / "out"
        command = [PACKAGE / "release.sh", "--program", program, "--out", out]
        message = run(*command, cwd=self.dir, code=2, **env)
        self.assertEqual(os.listdir(out), [])
        return message

    def test_unportable_binary_is_refused(self) -> None:
        program = self.dir / "unportable"
        for old, new, message in [
            (b"GLIBC_2.28", b"GLIBC_2.29", "needs glibc 2.29"),
            (b"GLIBC_2.28", b"GLIBC_ABI_", "needs glibc ABI_"),
            (b"libgcc_s.so", b"libother.so", "needs libother.so"),
        ]:
            program.write_bytes(self.raftq.read_bytes().replace(old, new))
            self.assertIn(message, self.refusal(program))
        (self.dir / "main.c").write_text("int main(void) { return 0; }")
        run(f"{self.tools}-gcc", self.dir / "main.c", "-Wl,-rpath,/opt", "-o", program)
        self.assertIn("search path", self.refusal(program))

    def test_failed_last_step_leaves_no_files(self) -> None:
        failing = self.dir / "bin/sha256sum"
        failing.write_text("#!/bin/sh\necho injected failure >&2\nexit 2\n")
        failing.chmod(0o755)
        path = f"{failing.parent}:{os.environ['PATH']}"
        self.assertIn("injected failure", self.refusal(self.raftq, PATH=path))

    def test_used_directory_is_refused(self) -> None:
        message = run(PACKAGE / "release.sh", "--program", self.raftq, "--out", self.dir, code=2)
        self.assertIn("is not empty", message)


class Arm(Release):
    arch, debian_arch, node_arch = "aarch64", "arm64", "arm64"

    def emulated(self) -> list[object]:
        return ["qemu-aarch64", "-L", self.sysroot, self.raftq]

    def test_simulations_have_the_same_hashes(self) -> None:
        for seed in range(1, SEEDS + 1):
            sim = ["sim", "--seed", seed, "--nodes", 3, "--minutes", 1, "--no-shrink"]
            expected = run(options.peer.resolve(), *sim)
            self.assertRegex(expected, r"=[0-9a-f]{16}")
            self.assertEqual(run(*self.emulated(), *sim), expected)

    def test_mixed_cluster_has_one_digest(self) -> None:
        with Cluster(str(options.peer)) as cluster:
            # QEMU does not emulate the programs that a process starts, so this node has no guard.
            cluster.start("node-3", *self.emulated(), *cluster.node_command(3)[1:], "--slots", 0)
            cluster.start_nodes(1, 2)
            for leader in [1, 3]:
                self.run_jobs_and_compare(cluster, leader)

    def run_jobs_and_compare(self, cluster: Cluster, leader: int) -> None:
        def has_transferred() -> bool:
            # The transfer is rejected if the node already leads.
            cluster.call("cluster", "transfer", "--to", leader)
            return cluster.call("cluster", "leader").stdout.strip() == str(leader)

        until(f"node {leader} leads", has_transferred)
        for job in range(JOBS):
            self.assertEqual(cluster.cli("submit", "--wait", "--", "echo", job), str(job))
        floor = int(cluster.query("cluster", "status")[0]["commit_index"])

        def later_digests() -> list[str]:
            # Only new entries cause new digests.
            cluster.cli("submit", "--queue", "filler", "--payload", "x")
            nodes = cluster.query("cluster", "status")[0]["nodes"]
            indexes = {int(node["digest_index"]) if node["digest"] else 0 for node in nodes}
            is_comparable = len(indexes) == 1 and min(indexes) > floor
            return [node["digest"] for node in nodes] if is_comparable else []

        digests = until("all digests are from one index", later_digests)
        self.assertEqual(digests, digests[:1] * 3)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("release", type=Path)
    parser.add_argument("--peer", type=Path)
    options, rest = parser.parse_known_args()
    isolate()
    suite = "Arm" if options.peer else "X86"
    unittest.main(defaultTest=suite, argv=[sys.argv[0], *rest], verbosity=2)

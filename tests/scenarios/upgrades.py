"""A cluster of three nodes that starts on a release, for the trials of a rolling upgrade."""

import argparse
import subprocess
import sys
from pathlib import Path

from run import HERE
from world import World, until

# isort: split
from releases import Release

sys.path.append(str(HERE.parents[1] / "scripts/faults"))

from upgrade import released_binary  # noqa: E402


def unpack_release(release: Release, folder: str) -> argparse.Namespace:
    """Returns the options of `run.library` for a release. They lack a Rust worker."""
    subprocess.run(["tar", "-xzf", release.folder / "packages.tar.gz", "-C", folder], check=True)
    return argparse.Namespace(
        raftq=Path(released_binary(release.commit)),
        python_package=Path(folder, "python"),
        node_package=Path(folder, "node_modules/raftq"),
    )


class Upgrade:
    def __init__(self, world: World, new_binary: str) -> None:
        """The world has the release's binary."""
        self._world, self.old_binary, self.new_binary = world, world.binary, new_binary
        world.cluster(3)
        world.env["RAFTQ_ADDRS"] = ",".join(world.addrs)
        world.wait_until_ready(world.ready_s)
        self._link = world.folder / "bin/raftq"
        self._link.parent.mkdir()
        self._link.symlink_to(self.old_binary)
        world.binary = str(self._link)
        self.wait_for_highest_level()

    def install(self, is_new: bool) -> None:
        """Replaces the binary that scripts, commands and restarted nodes run, as on a host."""
        staged = self._link.with_suffix(".new")
        staged.symlink_to(self.new_binary if is_new else self.old_binary)
        staged.replace(self._link)

    def restart(self, node: int) -> None:
        self._world.nodes[node].stop()
        self._world.start_nodes(node)

    def lead(self, node: int) -> None:
        def leads() -> bool:
            self._world.call("cluster", "transfer", "--to", node)
            return self._world.leader() == node

        until(f"node {node} leads", leads)

    def wait_for_highest_level(self) -> None:
        def has_highest_level() -> bool:
            state = self._world.query("cluster", "level")[0]
            return state["level"] == state["level_max"]

        until("the highest level", has_highest_level, pause=0.5)

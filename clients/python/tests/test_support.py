"""A test's files outlive every process that can write to them."""

import os
import socket

from step_support import Case
from support import Cluster, until


class Cleanup(Case):
    def test_files_are_removed_only_after_the_last_descendant_has_exited(self):
        ours, theirs = socket.socketpair()
        with ours, theirs:
            with Cluster(os.environ["RAFTQ"], 0) as self.cluster:
                path, script = self.new_path(), '(while true > "$0"; do :; done; read x <&1) &'
                self.cluster.spawn("parent", ["sh", "-c", script, path], {}, stdout=theirs).wait()
                theirs.close()
                until(path.exists, "the orphan writes")
                self.doCleanups()
                self.assertTrue(path.exists())
            ours.settimeout(self.cluster.timeout_s)
            self.assertEqual((ours.recv(1), path.parent.exists()), (b"", False))

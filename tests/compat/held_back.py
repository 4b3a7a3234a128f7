"""A rolling upgrade of a cluster that a dead member holds at an old feature level. Run it with `.ci/full upgrade`."""

import os
import unittest
from pathlib import Path

from harness import Replica, eventually
from test_golden import GoldenCase

RELEASE = Path(os.environ["EVERMINT_RELEASE_BIN"]).resolve()


class HeldBack(GoldenCase):
    def test_a_new_follower_exits_with_the_remedy_and_a_full_stop_then_loses_nothing(self):
        self.unpack("2320151", "three")
        directories = sorted(self.directories, key=lambda path: path.name != self.expected["owner"])
        old = Replica(RELEASE, directories[0], self.issuer)
        self.addCleanup(old.kill)
        new, dead = map(self.replica, directories[1:])
        options = ["--peers=" + ",".join(r.peer for r in (old, new, dead)), "--join-token-file=/nonexistent"]

        # The slow timer makes the replica of the last release the leader.
        old.start(*options)
        new.start(*options, "--raft-election=5s", "--raft-lost-after=6s")
        self.assertEqual(new.process.wait(120), 1, "".join(new.log))
        eventually("the remedy", lambda: "stop all replicas" in "".join(new.log))
        old.assert_running()

        old.kill()
        upgraded = self.replica(directories[0])
        options[0] = "--peers=" + ",".join(r.peer for r in (upgraded, new, dead))
        for replica in upgraded, new, dead:
            replica.start(*options)
        upgraded.wait_until_ready(3)
        self.assert_whole(upgraded)


if __name__ == "__main__":
    unittest.main()

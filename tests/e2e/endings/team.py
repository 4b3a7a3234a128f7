"""A cluster of three in a temporary directory, whose replicas all list each other as peers."""

import os
import shutil
import tempfile
import unittest
from pathlib import Path

from replicas import Cluster

PROGRAM = os.environ["EVERMINT_BIN"]
PEERS = "--peers=127.0.0.1:7200,127.0.0.1:7201,127.0.0.1:7202"


class Team(Cluster):
    def launch(self, n, *options):
        replica = self.replicas[n]
        replica.log.clear()
        replica.start(f"--admin-listen={replica.admin}", "--admin-token-file=admin-token", PEERS, *self.options)
        self.processes[n] = replica.process

    def stop(self):
        for n in list(self.processes):
            self.kill(n)

    def restart_from(self, n, verb, source):
        """Replaces the data of a stopped replica with a restored or recovered cluster."""
        replica = self.replicas[n]
        new = self.directory / "new"
        self.run("cluster", verb, str(source), "--kek-file=kek", f"--data-dir={new}", f"--peer-listen={replica.peer}")
        shutil.rmtree(replica.data_dir, ignore_errors=True)
        new.rename(replica.data_dir)


class TeamTest(unittest.TestCase):
    def start_team(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        team = Team(PROGRAM, directory, "--raft-stable-after=1s")
        self.addCleanup(team.stop)
        team.leader()
        team.run("provider", "create", "key", "--type=generic", "--credential=KEY=made-up")
        return team

"""Of an old cluster and one that was restored or recovered from it, the right one stops."""

import time

from replicas import Replica, wait_for
from team import PEERS, PROGRAM, TeamTest

# Longer than two surveys of a healthy replica.
QUIET_SECONDS = 22


class Succession(TeamTest):
    def assert_stops(self, replica, cause):
        self.assertEqual(replica.process.wait(timeout=60), 1)
        wait_for("the cause in the log", lambda: cause in "".join(replica.log))
        self.assertTrue((replica.data_dir / "identity").exists())

    def assert_keeps_working(self, team, indexes):
        time.sleep(QUIET_SECONDS)
        for n in indexes:
            team.replicas[n].assert_running()
        team.run("provider", "update", "key", "--credential=KEY=another")

    def recovered_team(self):
        team = self.start_team()
        team.stop()
        team.restart_from(2, "recover", team.replicas[2].data_dir)
        team.start(2)
        return team

    def test_lost_hosts_stop_when_they_boot_and_stay_stopped(self):
        team = self.recovered_team()
        for _ in ["beside the recovered replica", "while that is down"]:
            for n in (0, 1):
                team.launch(n)
                self.assert_stops(team.replicas[n], "has replaced this replica's")
            team.replicas[2].kill()

        # The message's way back.
        for n in (0, 1):
            (team.replicas[n].data_dir / "stopped").unlink()
            team.launch(n)
        team.await_health(0)

    def test_lost_hosts_that_boot_first_stop_when_the_recovered_replica_is_back(self):
        team = self.recovered_team()
        team.kill(2)
        team.launch(0)
        team.start(1)
        team.start(2)
        for n in (0, 1):
            self.assert_stops(team.replicas[n], "has replaced this replica's")
        team.replicas[2].assert_running()

    def test_a_mistaken_restore_on_one_host_does_not_start(self):
        team = self.start_team()
        team.run("cluster", "backup", "--out=backup")
        team.kill(2)
        team.restart_from(2, "restore", "backup")
        team.run("provider", "update", "key", "--credential=KEY=newer")
        team.launch(2)
        self.assert_stops(team.replicas[2], "the earlier cluster")
        self.assert_keeps_working(team, (0, 1))

    def test_a_mistaken_restore_that_has_started_in_a_partition_stops_after_it(self):
        team = self.start_team()
        team.prepare_partitions()
        team.run("cluster", "backup", "--out=backup")
        team.kill(2)
        team.restart_from(2, "restore", "backup")
        with team.cut_off(2):
            team.start(2)
        self.assert_stops(team.replicas[2], "the earlier cluster")
        self.assert_keeps_working(team, (0, 1))

    def test_a_drill_never_stops_production(self):
        team = self.start_team()
        team.run("cluster", "backup", "--out=backup")
        team.run("cluster", "restore", "backup", "--kek-file=kek", "--data-dir=drill")
        team.stop()

        # Production has had no majority since, and the drill keeps calling it.
        drill = Replica(PROGRAM, team.directory / "drill", (7150, 7250, 7350))
        drill.start(f"--admin-listen={drill.admin}", PEERS)
        self.addCleanup(drill.kill)
        wait_for("the drill", lambda: team.call("health", gateways=[f"http://{drill.api}"]).returncode == 0)
        for n in range(3):
            team.launch(n)
        self.assert_keeps_working(team, range(3))

    def test_of_two_recoveries_exactly_one_stops(self):
        team = self.start_team()
        team.stop()
        for n in (0, 1):
            team.restart_from(n, "recover", team.replicas[n].data_dir)
            team.start(n)
            team.kill(n)

        team.launch(0)
        team.launch(1)
        self.assert_stops(team.replicas[0], "has replaced this replica's")
        self.assert_keeps_working(team, [1])

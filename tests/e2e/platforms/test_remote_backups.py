"""`backup.remote`, with rclone and a directory as the bucket."""

from operated import Replicas
from support import wait_for

LOST = "evermint-1-20260131T030000Z-3f9a1c2e.backup"


def test_no_cluster_is_created_beside_backups_or_a_remote_that_cannot_be_read(shell):
    shell.run(f"mkdir bucket; touch bucket/{LOST}")
    for remote, problem in [(":local:bucket", LOST), ("unknown:bucket", "cannot list the backups")]:
        assert problem in shell.call(f"evermint cluster init --backup-remote {remote}").stderr
    shell.run("[ ! -e evermint-data ]; evermint cluster init --backup-remote :local:bucket/another")


def test_a_cluster_that_started_empty_reports_the_backups_in_its_remote(shell):
    shell.run(f"mkdir bucket; touch bucket/{LOST}")
    Replicas(shell, 1, "--backup-remote :local:bucket")
    wait_for("the finding", lambda: f"the newest is {LOST}" in shell.call("evermint doctor").stdout)
    wait_for("the upload", lambda: len(shell.run("ls bucket").split()) > 1)

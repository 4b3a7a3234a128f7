"""Disks that are damaged, set back or full."""

import json
import shutil
import signal
import time

import pytest
from operated import PORTS, Issuer, Replicas, fetch
from support import wait_for

FILES = ["identity", "member", "guard", "log/head", "log/*.log", "checkpoint", "erased", "journal.guard", "probe"]
FILES += ["raft/db", "raft/conf"]


def flip(path, _older):
    data = bytearray(path.read_bytes())
    data[len(data.rstrip(b"\0")) * 3 // 4] ^= 1
    path.write_bytes(data)


def cut(path, _older):
    data = path.read_bytes().rstrip(b"\0")
    path.write_bytes(data[: len(data) * 3 // 4])


def delete(path, _older):
    shutil.rmtree(path) if path.is_dir() else path.unlink()


def set_back(path, older):
    delete(path, older)
    if older.exists():
        (shutil.copytree if older.is_dir() else shutil.copy)(older, path)


def snapshot(replicas, n):
    replicas.processes[n].send_signal(signal.SIGSTOP)
    replicas.shell.run(f"sleep 0.1; rm -rf older; cp -a d{n} older")
    replicas.processes[n].send_signal(signal.SIGCONT)


def spoil(replicas, n, pattern, damage):
    data, older = replicas.shell.directory / f"d{n}", replicas.shell.directory / "older"
    path = max(data.glob(pattern)) if pattern else data
    damage(path, older / path.relative_to(data))


@pytest.mark.parametrize("damage", [flip, cut, delete, set_back])
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_each_file_heals_or_has_a_remedy(shell, how, count, damage):
    replicas, issuer, n = Replicas(shell, count), Issuer(), count - 1
    grants, written = [replicas.grant_of(owner, issuer) for owner in {0, n}], set()
    for row, pattern in enumerate(FILES):
        snapshot(replicas, n)
        if pattern in ("checkpoint", "erased"):
            replicas.put("gone")
            shell.run("evermint provider delete gone --wait-erased")
        written.add(f"p{row}")
        replicas.put(f"p{row}")
        # The guard record is written every 100 ms.
        time.sleep(0.3)
        replicas.stop(n, how)
        spoil(replicas, n, pattern, damage)
        may_lack = set()
        if not replicas.starts(n):
            assert how == signal.SIGKILL, "after a stop in good order, everything is on the disk twice"
            assert "an empty directory; if not, `evermint cluster recover DATA_DIR" in replicas.log(n)[-600:], pattern
            shell.run(f"mv d{n} damaged{row}")
            if count == 1:
                said = shell.run(f"evermint cluster recover damaged{row} --kek-file kek --data-dir d0 2>&1")
                assert "may be missing" in said
                may_lack = {f"p{row}"}
            assert replicas.starts(n), pattern
            if count == 1:
                shell.run("evermint provider rotate --restored --wait")
            replicas.settle()
        wait_for("it is up to date", lambda: replicas.get("cluster?consistent=true", at=n))
        written -= may_lack
        assert written <= {provider["name"] for provider in replicas.get("providers", at=n)["providers"]}, pattern
        for grant in grants:
            shell.run(f"evermint provider rotate {grant} --wait")
        if how == signal.SIGKILL:
            # sled gets the new refresh tokens.
            time.sleep(1.5)
        assert not issuer.reused, pattern


def open_mint(shell, count):
    """The last replica waits for an answer with a new refresh token."""
    replicas, issuer = Replicas(shell, count), Issuer()
    name = replicas.grant_of(count - 1, issuer)
    shell.run("evermint cluster settings set ticket_ttl=10s ticket_margin=2s")
    snapshot(replicas, count - 1)
    issuer.answers.clear()
    shell.run(f"evermint provider rotate {name}")
    wait_for("the request", lambda: issuer.mints[name] == 2)
    return replicas, issuer, name


JOURNALS = [("journal/*.mint", flip), ("journal/*.mint", cut), ("journal/*.mint", delete), ("journal", set_back)]


@pytest.mark.parametrize(
    ("count", "pattern", "damage"), [*((count, *row) for count in (1, 3) for row in JOURNALS), (3, "", set_back)]
)
def test_a_journal_that_lost_an_entry_does_not_claim_that_nothing_was_sent(shell, count, pattern, damage):
    replicas, issuer, name = open_mint(shell, count)
    replicas.stop(count - 1)
    spoil(replicas, count - 1, pattern, damage)
    issuer.answers.set()
    # At the second start, the disk looks whole.
    assert replicas.starts(count - 1)
    replicas.stop(count - 1)
    assert replicas.starts(count - 1)

    # No journal has the response, so the one retry is all that can save the grant.
    wait_for("the retry", lambda: replicas.refreshes()[name]["verdict"] == "needs-reauthorization")
    records = json.loads(shell.run(f"evermint audit --provider {name} --kind mint -o json"))["records"]
    assert [record["end"] for record in records] == ["committed", "in-doubt", "failed"], records
    assert issuer.reused == [name]


def test_the_journal_of_a_replica_without_its_log_reaches_the_cluster(shell):
    replicas, issuer, name = open_mint(shell, 3)
    sending = shell.run("ls d2/journal")
    replicas.stop(0)
    replicas.stop(1)
    issuer.answers.set()
    wait_for("the answer is in the journal", lambda: sending not in shell.run("ls d2/journal"))
    replicas.stop(2)
    spoil(replicas, 2, "log", delete)
    for n in replicas.all:
        replicas.start(n)
    wait_for("the new token", lambda: replicas.serves_newest(name, issuer))


def test_a_replica_with_a_full_disk_gives_up_its_shards_until_it_has_room(shell):
    shell.run("mkdir d2; mount -t tmpfs -o size=16m tmpfs d2")
    replicas, issuer = Replicas(shell, 3), Issuer()
    name = replicas.grant_of(2, issuer)
    # With the last blocks, the log and sled go on.
    shell.run("fallocate -l $(($(df -k --output=avail d2 | tail -1) - 450))K d2/filler")
    wait_for("it has no shards", lambda: not replicas.member(2)["shards"])
    wait_for("it says why", lambda: replicas.member(2)["problem"] == "its disk is full")
    assert fetch(replicas.admin[2], "/readyz")[0] == 503
    shell.run(f"evermint provider rotate {name} --wait; rm d2/filler")
    replicas.settle()


def test_a_replica_that_cannot_write_its_journal_gives_up_its_shards(shell):
    replicas, issuer = Replicas(shell, 3), Issuer()
    name = replicas.grant_of(2, issuer)
    shell.run(f"mount -t tmpfs -o ro tmpfs d2/journal; evermint provider rotate {name}")
    wait_for("another replica mints", lambda: issuer.mints[name] == 2)
    wait_for("it says why", lambda: "journal" in replicas.member(2)["problem"])
    shell.run("umount d2/journal")
    replicas.settle()


@pytest.mark.parametrize("count", [1, 3])
def test_full_disks_stop_writes_but_not_reads_until_there_is_room(shell, count):
    for n in range(count):
        shell.run(f"mkdir d{n}; mount -t tmpfs -o size=32m tmpfs d{n}")
    replicas, issuer = Replicas(shell, count), Issuer()
    name = replicas.grant("crm", issuer)

    def write_to_full_disks():
        # The state store gives up its space when it fails.
        shell.call("for dir in d[0-9]; do cat /dev/zero >> $dir/filler || true; done")
        body = {"name": f"p{next(PORTS)}", "type": "generic", "credentials": {"KEY": {"value": "x" * 8000}}}
        return fetch(replicas.api[0], "/v1/providers", body)[1]

    wait_for("a write is refused with the reason", lambda: "disk is full" in write_to_full_disks())
    for n in replicas.all:
        wait_for("it is not healthy", lambda n=n: write_to_full_disks() and fetch(replicas.admin[n], "/healthz")[0] == 503)
        wait_for("it is ready", lambda n=n: write_to_full_disks() and fetch(replicas.admin[n], "/readyz")[0] == 200)
        assert "at-crm.1" in fetch(replicas.api[n], f"/v1/token/{name}")[1]

    replicas.stop(0)
    assert replicas.starts(0), replicas.log(0)
    assert replicas.serves_newest(name, issuer)

    shell.run("rm d?/filler")
    replicas.put("afterwards")
    shell.run(f"evermint provider rotate {name} --wait; evermint provider delete afterwards --wait-erased")
    assert all(process.poll() is None for process in replicas.processes.values())


def test_the_only_complete_replica_stops_and_keeps_its_writes(shell):
    replicas = Replicas(shell, 3)
    replicas.stop(1, signal.SIGTERM)
    replicas.stop(0, signal.SIGTERM)
    shell.run("cp -a d0 older")
    assert replicas.starts(0), replicas.log(0)
    replicas.put("precious")
    wait_for("it is applied", lambda: replicas.get("providers/precious", at=2))
    replicas.stop(2, signal.SIGTERM)

    # These two form a majority that has never seen the write.
    replicas.stop(0)
    shell.run("rm -r d0; mv older d0")
    replicas.start(1)
    assert replicas.starts(0), replicas.log(0)
    for n in range(10):
        replicas.put(f"later-{n}")

    assert not replicas.starts(2)
    assert "This replica has the newer copy" in replicas.log(2)
    replicas.put("the-majority-goes-on")

    for n in (0, 1):
        replicas.stop(n)
    shell.run("mv d2 kept; evermint cluster recover kept --kek-file kek --data-dir d2")
    assert replicas.starts(2), replicas.log(2)
    assert replicas.get("providers/precious", at=2)


def test_credentials_leave_a_replica_that_alone_cannot_reach_their_issuer(shell):
    replicas, issuer = Replicas(shell, 3), Issuer(lifetime=20)
    for n in range(18):
        replicas.grant(f"g{n}", issuer)
    replicas.stop(2, signal.SIGTERM)
    closed = f"http://127.0.0.1:{issuer.port}/token=http://127.0.0.1:{next(PORTS)}/token"
    replicas.options[2] = f"--issuers-endpoint-overrides {closed}"
    assert replicas.starts(2), replicas.log(2)
    blocked = replicas.member(2)["id"]
    wait_for("doctor says why", lambda: f"replica {blocked} could not mint" in shell.call("evermint doctor").stdout)
    moved = next(name for name, refresh in replicas.refreshes().items() if refresh["failover"])
    assert f"replica {blocked} could not mint it" in shell.run(f"evermint explain {moved}")
    assert replicas.member(2)["shards"]
    wait_for("all tokens", lambda: all(replicas.serves_newest(name, issuer) for name in issuer.mints))


def test_deletions_are_erased_in_batches_and_at_once_for_a_caller_who_waits(shell):
    replicas = Replicas(shell, 3)
    shell.run(
        "evermint connector create app --type generic-oauth2 --credential-key T --config client_id=app "
        "--authorization-endpoint http://127.0.0.1:9/auth --token-url http://127.0.0.1:9/token\n"
        """seq 2000 | sed 's/.*/{"user": "u&", "refresh_token": "token-&"}/' > users\n"""
        "evermint connector import app users\n"
        "evermint provider create gone --type generic --credential KEY=x --config x-note=a-canary"
    )
    wait_for("sled has it", lambda: shell.works("grep -q a-canary d2/raft/db"))
    shell.run("evermint connector disconnect app --user u1; sleep 4")
    assert all("purged the log" not in replicas.log(n) for n in replicas.all)
    shell.run("evermint provider delete gone --wait-erased")
    assert not shell.call("grep -rl a-canary d0 d1 d2").stdout
    assert "db (deleted)" not in shell.call(f"ls -l /proc/{replicas.processes[0].pid}/fd").stdout

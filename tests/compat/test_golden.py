"""The current program opens what each release has written. Run it with `tests/compat/run`."""

import fcntl
import hashlib
import json
import re
import shutil
import tempfile
import unittest
from pathlib import Path

from harness import HERE, Issuer, Replica, eventually, program_under_test, run

PROGRAM = program_under_test()
POSTCARD = "44ad7b5"
LOG_IN_STORE = {"21c7661", "8c0609e"}
IN_PLACE = sorted({p.name.split(".")[0] for p in (HERE / "golden").glob("*.tar.gz")} - {POSTCARD})


def digests(directory):
    paths = directory.rglob("*")
    return {p: p.is_file() and hashlib.sha256(p.read_bytes()).digest() for p in paths}


class GoldenCase(unittest.TestCase):
    def unpack(self, commit, cluster):
        """Unpacks one cluster of an archive, and starts the issuer in its state at that time."""
        self.doCleanups()
        home = Path(tempfile.mkdtemp(prefix="evermint-golden-"))
        self.addCleanup(shutil.rmtree, home)
        run("tar", "-xzf", HERE / "golden" / f"{commit}.tar.gz", "--no-same-owner", "-C", home)
        self.home = home / cluster
        self.expected = json.loads((self.home / "expected.json").read_text())
        self.issuer = Issuer(self.expected["mints"])
        self.addCleanup(self.issuer.close)
        self.directories = sorted(self.home.glob("replica-*"))

    def replica(self, data_dir):
        replica = Replica(PROGRAM, data_dir, self.issuer)
        self.addCleanup(replica.kill)
        return replica

    def create(self, how, *sources, key="kek", check=True):
        options = ["--data-dir=new", f"--kek-file={key}", "-o", "json"]
        return run(PROGRAM, "cluster", how, *sources, *options, cwd=self.home, check=check)

    def serve_new(self):
        replica = self.replica(self.home / "new")
        replica.start()
        replica.wait_until_ready()
        replica.call("access resume --all")
        return replica

    def assert_mints(self, replica, *providers):
        """The issuer accepts the stored refresh token, and a sandbox gets the new access token."""
        for provider in providers:
            replica.call(f"provider rotate {provider} --wait")
            count = self.issuer.mints[provider]
            self.assertGreater(count, self.expected["mints"][provider])
            bundle = replica.call("sandbox bundle agent --reveal --consistent -o json")
            self.assertIn(f"access-{provider}-{count}", bundle.stdout)
        self.assertEqual(self.issuer.refused, set())

    def assert_objects(self, replica):
        def described(providers):
            fields = ("id", "workspace", "name", "type", "config", "version")
            return [[provider[field] for field in fields] for provider in providers]

        found = described(replica.json("provider list --all-workspaces")["providers"])
        for provider in described(self.expected["providers"]):
            self.assertIn(provider, found)
        bundle = replica.call("sandbox bundle agent --reveal -o json").stdout
        for text in ("model-key", "ledger-key", "small"):
            self.assertIn(text, bundle)
        self.assertIn("team-key", replica.call("--workspace team sandbox bundle agent --reveal -o json").stdout)
        self.assertIn("LEDGER_REGION", replica.call("provider profile export ledger").stdout)
        self.assertEqual(replica.refresh("ended")["verdict"], "needs-reauthorization")
        replica.call("provider rotate service --wait")
        # The signing key opens.
        replica.call("sandbox token agent")
        # Releases before 0.1.2 have no users.
        if "first" in self.expected["mints"]:
            self.assert_users_and_sets(replica)
        # Releases before 0.1.3 have no identity of the cluster, and no shared agents.
        if any(provider["name"] == "keyless" for provider in self.expected["providers"]):
            self.assertIn("https://id.example.com", replica.call("cluster identity get -o json").stdout)
            replica.call("provider rotate keyless --wait")
            replica.call("client get agents")
        # Releases before 0.1.4 have no model gateways, and no allowed hosts.
        if any(provider["name"] == "corp" for provider in self.expected["providers"]):
            route = replica.call("inference get corp.local -o json").stdout
            self.assertIn("https://gateway.example.com/v1", route)
            self.assertIn("sales", route)
            self.assertIn("fenced.example.com", replica.call("sandbox get fenced -o json").stdout)
            # Release 0.1.4 has stopped this reusable grant after one refusal.
            eventually("the retry of the refused grant", lambda: replica.refresh("blocked")["verdict"] == "fresh")
        # Releases before 0.1.5 do not keep a token that new material has replaced.
        if "successor" in self.expected["mints"]:
            replica.call("provider rotate replaced --wait")
            self.assertGreater(self.issuer.mints["successor"], self.expected["mints"]["successor"])
        # Releases before 0.1.7 have no server for a single key.
        if any(provider["name"] == "two" for provider in self.expected["providers"]):
            self.assert_destinations(replica)
        # Releases before 0.1.8 have no backends, and no rules for tools.
        if any(provider["name"] == "tools" for provider in self.expected["providers"]):
            self.assertEqual(replica.json("client get backend")["client"]["backend"]["providers"], ["model"])
            rules = replica.call("sandbox get ruled -o json").stdout
            self.assertIn("get_*", rules)
            self.assertIn("get_secret", rules)
        if self.expected.get("has_user_keys"):
            self.assertIn("user-key", replica.call("sandbox bundle keyed --reveal -o json").stdout)
        if self.expected.get("has_people"):
            self.assertRegex(replica.call("person list").stdout, "alice .*editor@team")

        replica.call("audit verify")
        records = [json.loads(line) for line in replica.call("audit export").stdout.splitlines()]
        self.assertGreater(len(self.expected["audit"]), 15)
        for record in self.expected["audit"]:
            self.assertIn(record, records)

    def assert_destinations(self, replica):
        shown = replica.call("provider get two").stdout + replica.call("provider get resource").stdout
        hosts = dict(re.findall(r"(\w+) may be sent to (.*)", shown))
        self.assertIn("api.openai.com", hosts["OPENAI_API_KEY"])
        self.assertNotIn("other.example.com", hosts["OPENAI_API_KEY"])
        self.assertNotIn("api.openai.com", hosts.get("OTHER_KEY", ""))
        self.assertIn("contoso.openai.azure.com", hosts["AZURE_OPENAI_API_KEY"])
        self.assertNotIn("*", hosts["AZURE_OPENAI_API_KEY"])

    def assert_users_and_sets(self, replica):
        self.assertIn("/events", replica.call("webhook list -o json").stdout)
        self.assertIn("crm", replica.call("client get app -o json").stdout)
        self.assertIn("scope", replica.call("sandbox get task -o json").stdout)
        self.assertIn("read-only", replica.call("sandbox get declared -o json").stdout)
        # Fails if there is a difference.
        replica.call(f"diff -f {HERE}/declared.yaml")
        for user, grant in (("u-1", "first"), ("u-2", "second")):
            replica.call(f"connector rotate crm --user {user}")
            eventually(user, lambda grant=grant: self.issuer.mints.get(grant, 0) > self.expected["mints"].get(grant, 0))
        self.assertEqual(self.issuer.refused, set())

    def assert_whole(self, replica):
        eventually("the answer in the journal", lambda: replica.refresh("journalled")["generation"] >= 2)
        self.assertEqual(replica.json("provider get late")["provider"]["type"], "openai")
        self.assert_mints(replica, "rotated", "journalled")
        self.assert_objects(replica)


class InPlace(GoldenCase):
    def test_serve_starts_on_the_data_directories_of_each_release(self):
        self.assertGreaterEqual(len(IN_PLACE), 2)
        for commit in IN_PLACE:
            for cluster in ("one", "three"):
                with self.subTest(commit=commit, cluster=cluster):
                    self.unpack(commit, cluster)
                    replicas = [self.replica(path) for path in self.directories]
                    peers = ",".join(replica.peer for replica in replicas)
                    # With this option, replicas use the cluster's certificates.
                    tls = ["--join-token-file=/nonexistent"] * (cluster == "three")
                    for replica in replicas:
                        replica.start(f"--peers={peers}", *tls)
                    for replica in replicas:
                        replica.wait_until_ready(len(replicas))
                    self.assert_whole(replicas[0])

    def test_two_of_three_replicas_of_each_release_serve_and_the_third_follows_later(self):
        for commit in IN_PLACE:
            with self.subTest(commit=commit):
                self.unpack(commit, "three")
                # The late one is not the one whose journal has an answer.
                directories = sorted(self.directories, key=lambda path: path.name != self.expected["owner"])
                *early, late = replicas = [self.replica(path) for path in directories]
                options = ["--peers=" + ",".join(r.peer for r in replicas), "--join-token-file=/nonexistent"]
                for replica in early:
                    replica.start(*options)
                first = early[0]
                eventually("a write", lambda r=first: r.call("sandbox create written", check=False).returncode == 0)
                self.assertEqual(first.json("cluster status")["feature_level"], 12)

                late.start(*options)
                late.wait_until_ready(3)
                eventually("the newest level", lambda r=late: r.json("cluster status")["feature_level"] > 12)
                self.assert_whole(late)

    def test_the_log_of_each_release_gives_its_state_again_without_the_store(self):
        """As after a crash, the old rules of `apply` have to produce the same audit records, with their digests."""
        for commit in sorted(set(IN_PLACE) - LOG_IN_STORE):
            with self.subTest(commit=commit):
                self.unpack(commit, "one")
                [directory] = self.directories
                # One archive has no store.
                shutil.rmtree(directory / "raft", ignore_errors=True)
                self.assertFalse((directory / "raft").exists())
                replica = self.replica(directory)
                replica.start()
                replica.wait_until_ready()
                self.assert_whole(replica)

    def test_a_conversion_of_the_log_that_is_interrupted_on_either_side_of_its_commit_loses_nothing(self):
        self.unpack("8c0609e", "one")
        [directory] = self.directories
        shutil.copytree(directory / "raft", self.home / "old-store")
        replica = self.replica(directory)

        # Before the commit, any of the new files may be incomplete.
        for name in "log/head", "log/00000000000000000002.log", "raft.copy/db", "checkpoint":
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text("incomplete")
        replica.start()
        replica.wait_until_ready()
        eventually("the answer in the journal", lambda: replica.refresh("journalled")["generation"] >= 2)
        replica.kill()

        # After it, the old store may still be there.
        shutil.rmtree(directory / "raft", ignore_errors=True)
        (self.home / "old-store").rename(directory / "raft")
        replica.start()
        replica.wait_until_ready()
        self.assert_whole(replica)

    def test_the_backup_of_each_release_is_restored(self):
        for commit in IN_PLACE:
            with self.subTest(commit=commit):
                self.unpack(commit, "three")
                self.create("restore", "backup")
                replica = self.serve_new()
                self.assert_mints(replica, "rotated")
                self.assert_objects(replica)


class Migration(GoldenCase):
    def test_serve_names_the_command_that_migrates(self):
        self.unpack(POSTCARD, "one")
        [old] = self.directories
        before = digests(old)
        refused = run(PROGRAM, "serve", *self.replica(old).options(), check=False)
        self.assertEqual(refused.returncode, 1)
        self.assertNotIn("damaged", refused.stderr)
        command = re.search("`evermint (cluster recover .*?)`", refused.stderr)[1].split()
        migrated = run(PROGRAM, *command, f"--kek-file={self.home}/kek")
        self.assertRegex(migrated.stderr, "log entries applied: [1-9]")
        self.assertIn("HTTPS_PROXY of provider proxy is left out", migrated.stderr)

        replica = self.replica(Path(command[-1]))
        replica.start()
        replica.wait_until_ready()
        self.assertNotEqual(replica.refresh("rotated")["verdict"], "needs-reauthorization")
        self.assert_whole(replica)
        self.assertIn("KEPT", replica.call("provider get proxy").stdout)
        self.assertEqual(digests(old), before)

    def test_no_refresh_stops_with_the_directories_of_all_replicas(self):
        self.unpack(POSTCARD, "three")
        before = [digests(path) for path in self.directories]
        # The journal with the answer is the last one.
        directories = sorted(self.directories, key=lambda path: path.name == self.expected["owner"])
        self.assertEqual(json.loads(self.create("recover", *directories).stdout)["stopped"], 0)
        first = self.replica(self.home / "new")
        first.start(f"--join-token-file={self.home}/unused.join")
        first.wait_until_ready()
        for n in (1, 2):
            first.call(f"cluster join-token --out {n}.join")
            other = self.replica(self.home / f"new-{n}")
            other.start(f"--peers={first.peer}", f"--join-token-file={self.home}/{n}.join")
        other.wait_until_ready(3)
        self.assert_whole(other)
        self.assertIn("revoked", other.call("provider refresh revocations").stdout)
        self.assertEqual([digests(path) for path in self.directories], before)

    def test_single_use_tokens_wait_for_an_operator_if_a_directory_is_missing(self):
        self.unpack(POSTCARD, "three")
        migrated = self.create("recover", self.expected["owner"])
        self.assertEqual(json.loads(migrated.stdout)["stopped"], 2)
        self.assertIn("directories of all replicas", migrated.stderr)
        replica = self.serve_new()
        self.assertEqual(replica.refresh("rotated")["verdict"], "needs-reauthorization")
        self.assert_whole(replica)

    def test_a_refresh_token_whose_answer_is_on_a_missing_disk_is_not_sent_again(self):
        self.unpack(POSTCARD, "three")
        others = [path for path in self.directories if path.name != self.expected["owner"]]
        self.create("recover", *others)
        replica = self.serve_new()
        replica.call("provider rotate service --wait")
        self.assertEqual(replica.refresh("journalled")["generation"], 1)
        self.assertIn("in-doubt", replica.call("audit --provider journalled -o json").stdout)
        self.assertEqual(self.issuer.refused, set())

    def test_wrong_input_is_refused_and_the_right_one_works_afterwards(self):
        self.unpack(POSTCARD, "one")
        run(PROGRAM, "keygen", "--out", self.home / "other")
        shutil.copytree(self.directories[0], self.home / "broken")
        [entry] = (self.home / "broken" / "journal").glob("*.mint")
        entry.write_bytes(entry.read_bytes()[:-1])
        for sources, key, words in [
            (["replica-0"], "other", "KEK"),
            (["replica-0", "replica-0"], "kek", "second directory"),
            (["replica-0", "../three/replica-1"], "kek", "another cluster"),
            (["replica-0", "absent"], "kek", "not the data directory"),
            (["broken"], "kek", "checksum"),
        ]:
            refused = self.create("recover", *sources, key=key, check=False)
            self.assertNotEqual(refused.returncode, 0, sources)
            self.assertIn(words, refused.stderr)
        with open(self.directories[0] / "raft" / "db", "rb") as store:
            # As sled does while the replica runs.
            fcntl.flock(store, fcntl.LOCK_EX)
            self.assertIn("stop all replicas", self.create("recover", "replica-0", check=False).stderr)
        self.create("recover", "replica-0")

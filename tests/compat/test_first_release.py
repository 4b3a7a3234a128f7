"""Commands and settings of release 0.1.0 work with the current program. Run it with `tests/compat/run`."""

import json
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import HERE, IDP, Issuer, Replica, environment, eventually, free_port, program_under_test, run

PROGRAM = program_under_test()

# From README.md of the release, without --wait and `provider test`, which need Google.
README = r"""
evermint provider create vertex --type google-vertex-ai \
    --config project=my-project --config region=europe-west4
evermint provider refresh configure vertex --credential-key VERTEX_AI_TOKEN \
    --from-service-account key.json
evermint provider refresh status
evermint sandbox create agent-1 --provider vertex
evermint sandbox bundle agent-1
evermint provider create crm --type generic-oauth2
echo crm-0 | evermint provider refresh configure crm --credential-key CRM_TOKEN \
    --strategy oauth2-refresh-token --token-url https://idp.example.com/token \
    --material client_id=0oa1 --secret-material refresh_token=- --replay-policy strict
evermint provider create aws --type aws
echo secret | evermint provider refresh configure aws --credential-key AWS_ACCESS_KEY_ID \
    --strategy aws-sts-assume-role --material role_arn=arn:aws:iam::123456789012:role/agent \
    --material region=eu-central-1 --material access_key_id=AKIA1 \
    --secret-material secret_access_key=- \
    --mint-output secret_access_key=AWS_SECRET_ACCESS_KEY --mint-output session_token=AWS_SESSION_TOKEN
evermint inference set --provider vertex --model claude-sonnet-4@20250514
evermint sandbox token agent-1 --out token
evermint agent run --sandbox agent-1 -- true
evermint sandbox revoke agent-1
evermint audit
evermint health
"""


class FirstRelease(unittest.TestCase):
    def setUp(self):
        self.home = Path(tempfile.mkdtemp(prefix="evermint-first-release-"))
        self.addCleanup(shutil.rmtree, self.home)
        self.issuer = Issuer()
        self.addCleanup(self.issuer.close)

    def replica(self, name):
        replica = Replica(PROGRAM, self.home / name, self.issuer)
        replica.is_first_release = True
        self.addCleanup(replica.kill)
        return replica

    def test_the_commands_of_its_readme(self):
        replica = self.replica("data")
        # No request leaves this host.
        endpoints = ["https://oauth2.googleapis.com/token", "https://sts.eu-central-1.amazonaws.com/"]
        proxies = ",".join(f"{domain}={self.issuer.url}" for domain in ("googleapis.com", "amazonaws.com"))
        stand_ins = [f"--issuers-stand-ins={url}={self.issuer.url}/other" for url in endpoints]
        replica.start_cluster(*stand_ins, f"--issuers-proxies={proxies}")
        key = {
            "type": "service_account",
            "client_email": "agent@my-project.iam.gserviceaccount.com",
            "private_key": run("openssl", "genpkey", "-algorithm", "RSA").stdout,
            "token_uri": endpoints[0],
        }
        (self.home / "key.json").write_text(json.dumps(key))
        (self.home / "evermint").symlink_to(PROGRAM)
        variables = environment() | {"EVERMINT_GATEWAY": f"http://{replica.api}"}
        variables["PATH"] = f"{self.home}:{variables['PATH']}"
        run("sh", "-ec", README, cwd=self.home, env=variables)
        eventually(f"a mint at {IDP}", lambda: replica.refresh("crm")["generation"])

    def test_its_example_file_starts_a_cluster_with_one_warning_for_each_fixed_setting(self):
        replica = self.replica("data")
        config = f"--config={HERE}/interface/44ad7b5.toml"
        replica.start_cluster(config, "--cluster-doubt-wait=77s", "--limit-providers=1")
        for name in ("shutdown_grace", "limit_streams", "raft_beat"):
            self.assertEqual(sum(f"{name} has no effect" in line for line in replica.log), 1, name)
        self.assertIn("77000", replica.call("cluster settings get -o json").stdout)
        replica.call("provider create a --type generic-oauth2")
        self.assertNotEqual(replica.call("provider create b --type generic-oauth2", check=False).returncode, 0)

    def test_three_replicas_share_a_host_and_only_one_has_init(self):
        replicas = [self.replica(f"replica-{n}") for n in range(3)]
        run(PROGRAM, "keygen", "--out", replicas[0].kek)
        peers = ",".join(replica.peer for replica in replicas)
        for replica in replicas:
            init = ["--init"] * (replica is replicas[2])
            replica.start(f"--peers={peers}", "--raft-stable-after=500ms", *init)
        for replica in replicas:
            replica.wait_until_ready(3)

    def test_the_key_comes_from_the_variable_that_kek_env_names(self):
        replica = self.replica("data")
        key = run(PROGRAM, "keygen", "--out", replica.kek) and replica.kek.read_text().strip()
        options = [option for option in replica.options() if not option.startswith("--kek-file")]
        variables = environment() | {"EVERMINT_INIT": "true", "EVERMINT_KEK_ENV": "MY_KEY"}
        self.assertIn("kek_env names", run(PROGRAM, "serve", *options, env=variables, check=False).stderr)
        variables["MY_KEY"] = key
        replica.process = subprocess.Popen([PROGRAM, "serve", *options], env=variables, stderr=subprocess.DEVNULL)
        replica.wait_until_ready()

    def test_dev_keeps_its_data_and_its_ports(self):
        replica = self.replica("unused")
        port = free_port() % 2000 + 20000
        replica.api = f"127.0.0.1:{port + 20}"
        for command in ("create", "get"):
            dev = [PROGRAM, "dev", "--once", f"--data={self.home}/dev", f"--port-base={port}", "--token-ttl=9s"]
            with subprocess.Popen(dev, env=environment(), stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
                try:
                    self.assertIn(b"Open http://", process.stdout.readline())
                    replica.call(f"sandbox {command} mine")
                finally:
                    process.terminate()
                    process.communicate()

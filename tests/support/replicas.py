"""Replicas as processes, for all test suites in Python."""

import contextlib
import json
import subprocess
import threading
import time

TIMEOUT_SECONDS = 120

# A closed port in place of each cloud's metadata service, so that no replica finds the identity of a cloud VM.
METADATA_OVERRIDES = {
    "AWS_EC2_METADATA_SERVICE_ENDPOINT": "http://127.0.0.1:1",
    "AZURE_POD_IDENTITY_AUTHORITY_HOST": "http://127.0.0.1:1",
    "GCE_METADATA_HOST": "127.0.0.1:1",
    "IBMCLOUD_CR_VPC_URL": "http://127.0.0.1:1",
}


def wait_for(what, probe):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (found := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.1)
    return found


class Replica:
    """One `evermint serve` process on loopback. Its key is the file `kek` beside its data directory."""

    def __init__(self, program, data_dir, ports):
        self.program, self.data_dir, self.kek = program, data_dir, data_dir.parent / "kek"
        self.api, self.peer, self.admin = (f"127.0.0.1:{port}" for port in ports)
        self.process, self.log, self.group = None, [], None
        self.stderr, self.variables = subprocess.PIPE, {}

    def options(self):
        """Those that all releases know."""
        places = [f"--data-dir={self.data_dir}", f"--kek-file={self.kek}"]
        listeners = [f"--api-listen={self.api}", f"--peer-listen={self.peer}"]
        return [*places, *listeners, "--insecure-loopback", "--issuers-allow-loopback"]

    def start(self, *options):
        command = [self.program, "serve", *self.options(), *options]
        variables = {"HOME": str(self.data_dir.parent), **METADATA_OVERRIDES, **self.variables}
        # Tests limit the size of its files. So SIGXFSZ stays ignored, as in Python, and the log goes through a pipe.
        self.process = subprocess.Popen(
            command,
            cwd=self.data_dir.parent,
            env=variables,
            group=self.group,
            stderr=self.stderr,
            text=True,
            restore_signals=False,
        )
        if self.process.stderr:
            threading.Thread(target=self._read_log, args=[self.process.stderr], daemon=True).start()

    def _read_log(self, lines):
        with lines, open(f"{self.data_dir}.log", "a", buffering=1) as file:
            for line in lines:
                self.log.append(line)
                file.write(line)

    def assert_running(self):
        assert self.process and self.process.poll() is None, f"the replica has ended: {''.join(self.log)}"

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()


def gateways(size):
    return [f"http://127.0.0.1:{7100 + n}" for n in range(size)]


class Cluster:
    """Replicas with a login. Their ports are fixed, so they need a network namespace."""

    def __init__(self, program, directory, options, size=3, first_port=7100, tls_ca=None):
        """With `tls_ca`, the options have to give the API a certificate for 127.0.0.1."""
        self.program, self.directory, self.options = program, directory, options.split()
        ports = [range(first_port + n, first_port + 300, 100) for n in range(size)]
        self.replicas = [Replica(program, directory / f"replica-{n}", ports[n]) for n in range(size)]
        self.gateways = [f"{'https' if tls_ca else 'http'}://{replica.api}" for replica in self.replicas]
        self.processes = {}
        self.login = {"EVERMINT_ADMIN_TOKEN_FILE": str(directory / "admin-token")}
        if tls_ca:
            self.login["EVERMINT_TLS_CA"] = str(tls_ca)
        self.run("cluster", "init", "--data-dir=replica-0", "--kek-out=kek", "--admin-token-out=admin-token")
        self.admin_token = (directory / "admin-token").read_text().strip()
        self.repair()

    def call(self, *words, gateways=None):
        variables = {"EVERMINT_NO_CHECK": "true", "HOME": str(self.directory), **self.login}
        variables["EVERMINT_GATEWAY"] = ",".join(gateways or self.gateways)
        command = [self.program, *words]
        return subprocess.run(
            command, cwd=self.directory, env=variables, capture_output=True, text=True, timeout=180, check=False
        )

    def run(self, *words):
        done = self.call(*words)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def launch(self, n, *options):
        replica, peers = self.replicas[n], [f"--peers={self.replicas[0].peer}"] if n else []
        options = [*self.options, *options, *peers]
        replica.start(f"--admin-listen={replica.admin}", "--admin-token-file=admin-token", *options)
        self.processes[n] = replica.process

    def await_health(self, n):
        def is_healthy():
            self.replicas[n].assert_running()
            return self.call("health", gateways=[self.gateways[n]]).returncode == 0

        wait_for(f"replica {n} is healthy", is_healthy)

    def start(self, n):
        self.launch(n)
        self.await_health(n)

    def repair(self):
        for n in sorted(set(range(len(self.replicas))) - set(self.processes)):
            self.start(n)

    def leader(self):
        """The index of the leader, once there is one that runs and all replicas vote."""

        def find():
            status = json.loads(self.call("cluster", "status", "--output", "json").stdout or "{}")
            voters = {r["id"]: self.gateways.index(r["api_address"]) for r in status.get("replicas", []) if r["voter"]}
            leader = voters.get(status.get("leader"))
            return len(voters) == len(self.replicas) and leader in self.processes and [leader]

        return wait_for("a leader", find)[0]

    def kill(self, n):
        del self.processes[n]
        self.replicas[n].kill()

    def prepare_partitions(self):
        """Restarts each replica in a Unix group of its own, by which nftables tells its packets apart. Needs root."""
        for n, replica in enumerate(self.replicas):
            self.leader()
            self.kill(n)
            replica.group = 40_000 + n
            self.start(n)

    @contextlib.contextmanager
    def cut_off(self, n):
        """Drops the packets between a replica and its peers. Clients still reach it."""
        ports = [replica.peer.partition(":")[2] for replica in self.replicas]
        rules = f"""table ip partition {{
            chain out {{
                type filter hook output priority 0
                meta skgid {self.replicas[n].group} tcp dport {{ {", ".join(ports)} }} drop
                tcp dport {ports[n]} drop
            }}
        }}"""
        subprocess.run(["nft", "--file", "-"], input=rules, text=True, check=True)
        try:
            yield
        finally:
            subprocess.run(["nft", "delete table ip partition"], check=True)

    def log(self):
        return "".join(line for replica in self.replicas for line in replica.log)

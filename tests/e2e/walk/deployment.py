"""Three replicas on loopback, and the ways in which operators, apps and browsers reach them."""

import http.client
import json
import os
import random
import re
import shutil
import socket
import subprocess
from contextlib import closing, suppress
from urllib.parse import parse_qsl, urlencode, urlsplit

from replicas import Replica, wait_for

PROGRAM = os.environ["EVERMINT_BIN"]
SIZE = 3

# A UDP socket for each port of this process. They keep other walks from taking the port of a stopped replica.
reservations = []


def free_ports(count):
    """Ports below the ephemeral range, so that no outgoing connection takes one while its replica restarts."""
    ports = set()
    while len(ports) < count:
        port = random.randrange(10_000, 32_000)
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            reservation = socket.socket(type=socket.SOCK_DGRAM)
            reservation.bind(("127.0.0.1", port))
            reservations.append(reservation)
            ports.add(port)
    return list(ports)


def fetch(method, url, body=None, headers=()):
    target = urlsplit(url)
    with closing(http.client.HTTPConnection(target.netloc, timeout=60)) as connection:
        connection.request(method, target._replace(scheme="", netloc="").geturl(), body, dict(headers))
        response = connection.getresponse()
        return response, response.read().decode()


def redirect_parameters(response):
    return dict(parse_qsl(urlsplit(response.headers["location"]).query))


def cookies(*responses):
    lines = [line for response in responses for line in response.headers.get_all("set-cookie", [])]
    return "; ".join(dict.fromkeys(line.partition(";")[0] for line in lines))


class Deployment:
    def __init__(self, directory):
        self.directory = directory
        ports = free_ports(3 * SIZE)
        self.replicas = [Replica(PROGRAM, directory / f"replica-{n}", ports[n::SIZE]) for n in range(SIZE)]

    def create(self):
        self.require("cluster init --data-dir=replica-0 --kek-out=kek --admin-token-out=admin-token")
        self.start_all()

    def start_all(self):
        for replica in self.replicas:
            self.start(replica)
        self.await_failover()

    def start(self, replica):
        peers = ",".join(other.peer for other in self.replicas)
        options = [f"--admin-listen={replica.admin}", f"--peers={peers}", "--admin-token-file=admin-token"]
        replica.start(*options, "--raft-stable-after=1s")

        def is_ready():
            replica.assert_running()
            try:
                return fetch("GET", f"http://{replica.admin}/readyz")[0].status == 200
            except OSError:
                return False

        wait_for("a replica is ready", is_ready)

    def await_failover(self):
        wait_for("all replicas vote", lambda: self.api("GET", "cluster").get("tolerated_failures"))

    def restart(self, index):
        replica = self.replicas[index]
        replica.process.terminate()
        replica.process.wait()
        self.start(replica)
        self.await_failover()

    def restore(self):
        self.require("cluster backup --out=backup")
        self.close()
        for replica in self.replicas:
            shutil.rmtree(replica.data_dir)

        restored = self.run("cluster restore backup --kek-file=kek --data-dir=replica-0")
        restored.check_returncode()
        (self.directory / "backup").unlink()
        self.start_all()
        # The last release suspends only people, whom a walk does not add.
        if self.run("access --help").returncode == 0:
            self.require("access resume --all")
        return restored.stderr

    def run(self, line, index=0, stdin="", variables=None):
        return self.execute(line, index, variables, input=stdin, capture_output=True)

    def run_at_terminal(self, line):
        """Runs a command as a script does that somebody has started at a terminal. Any question gets a "no"."""
        keyboard, terminal = os.openpty()
        try:
            os.write(keyboard, b"n\n")
            return self.execute(line, 0, stdin=terminal, stdout=terminal, stderr=terminal)
        finally:
            os.close(keyboard)
            os.close(terminal)

    def execute(self, line, index, variables=None, **streams):
        variables = {
            "HOME": str(self.directory),
            "EVERMINT_GATEWAY": f"http://{self.replicas[index].api}",
            "EVERMINT_ADMIN_TOKEN_FILE": "admin-token",
            **(variables or {}),
        }
        command = [PROGRAM, *line.split()]
        return subprocess.run(
            command, cwd=self.directory, env=variables, text=True, timeout=180, check=False, **streams
        )

    def require(self, line):
        result = self.run(line)
        assert result.returncode == 0, f"{line}: {result.stderr}"
        return result.stdout

    def api(self, method, path, body=None, index=0):
        headers = {
            "authorization": "Bearer " + (self.directory / "admin-token").read_text().strip(),
            "accept": "application/json",
            "content-type": "application/json",
            "evermint-catch-up": "1",
        }
        url = f"http://{self.replicas[index].api}/v1/{path}"
        return json.loads(fetch(method, url, body and json.dumps(body), headers)[1])

    def browse(self, link, code):
        """Follows a login link, returns from the issuer with `code`, and yields the confirmation for the app."""
        start, page = fetch("GET", link, headers={"accept": "text/html"})
        form = urlencode(re.findall(r'<input [^>]*?name="(.*?)"[^>]*?value="(.*?)"', page))
        headers = {
            "cookie": cookies(start),
            "origin": f"http://{urlsplit(link).netloc}",
            "content-type": "application/x-www-form-urlencoded",
        }
        departure, _ = fetch("POST", link, form, headers)

        login = redirect_parameters(departure)
        callback = f"{login['redirect_uri']}?{urlencode({'code': code, 'state': login['state']})}"
        arrival, _ = fetch("GET", callback, headers={"cookie": cookies(start, departure)})
        return redirect_parameters(arrival)["confirmation"]

    def close(self):
        for replica in self.replicas:
            replica.kill()

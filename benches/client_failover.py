#!/usr/bin/env python3
"""Measures how long each client takes to get past an impaired replica, with etcdctl as the peer.

    PYTHONPATH=sdk/python/src unshare --net python3 benches/client_failover.py PROGRAM…

Each figure is the time from the fault until a write has succeeded, or until a key has arrived that the majority has
stored in the meantime. The impaired replica is the client's first address. Needs root, nftables, etcd and httpx.
"""

import argparse
import http.server
import itertools
import json
import os
import re
import signal
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import evermint
import httpx

FAULTS = ["leader killed", "leader frozen", "leader unplugged", "leader cut off", "follower cut off"]
REPLICAS = range(3)
NEW_KEY = "made-up-key-of-the-benchmark-2"
GIVE_UP_SECONDS = 20
SET_UP_SECONDS = 90

# Makes one attempt, and returns whether it has succeeded.
Attempt = Callable[[], bool]

# Each cluster has new ports, so that no client remembers a replica of the previous one.
base_ports = itertools.count(7000, 10)


class Processes(ExitStack):
    """Three replicas on loopback. Each runs in a Unix group of its own, by which nftables tells its packets apart."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.variables = {"HOME": str(self.directory), "PATH": os.environ["PATH"]}
        base = next(base_ports)
        self.api_ports = [base + n for n in REPLICAS]
        self.peer_ports = [base + 3 + n for n in REPLICAS]
        self.admin_ports = [base + 6 + n for n in REPLICAS]
        self.urls = [f"http://127.0.0.1:{port}" for port in self.api_ports]
        self.replicas: list[subprocess.Popen[bytes]] = []

    def start(self, command: list[str], log: str, group: int | None = None) -> subprocess.Popen[bytes]:
        with (self.directory / log).open("w") as output:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.variables, group=group, stdin=subprocess.PIPE, stdout=output, stderr=output
            )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def start_replica(self, n: int, command: str) -> None:
        self.replicas.append(self.start(command.split(), f"replica-{n}.log", group=self.peer_ports[n]))

    def run(self, command: str) -> str:
        return subprocess.check_output(
            command.split(), cwd=self.directory, env=self.variables, stderr=subprocess.DEVNULL, text=True, timeout=GIVE_UP_SECONDS
        )

    def starting_with(self, n: int) -> str:
        return ",".join(self.urls[n:] + self.urls[:n])

    def impair(self, n: int, fault: str) -> None:
        if fault.endswith(("killed", "frozen")):
            self.replicas[n].send_signal(signal.SIGKILL if fault.endswith("killed") else signal.SIGSTOP)
            return

        peers = ", ".join(map(str, self.peer_ports))
        matches = [f"meta skgid {self.peer_ports[n]} tcp dport {{ {peers} }}"]
        ports = [self.peer_ports[n], self.api_ports[n]] if fault.endswith("unplugged") else [self.peer_ports[n]]
        matches += [f"tcp {side} {port}" for port in ports for side in ("sport", "dport")]
        rules = "".join(f"{match} drop; " for match in matches)
        self.run(f"nft table ip fault {{ chain out {{ type filter hook output priority 0; {rules}}}; }}")
        self.callback(self.run, "nft delete table ip fault")


class KeyCheck(http.server.BaseHTTPRequestHandler):
    """A model API that says whether it got the new key. A 401 would make the agent wait for one."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response_only(200 if NEW_KEY in self.headers["authorization"] else 409)
        self.send_header("content-length", "0")
        self.end_headers()


def seconds_until(attempt: Attempt, limit: float = GIVE_UP_SECONDS) -> float:
    began = time.monotonic()
    while time.monotonic() < began + limit:
        with suppress(subprocess.SubprocessError, httpx.HTTPError, evermint.EvermintError):
            if attempt():
                return time.monotonic() - began
        time.sleep(0.1)
    return float("inf")


def wait_for(what: str, attempt: Attempt) -> None:
    if seconds_until(attempt, SET_UP_SECONDS) > SET_UP_SECONDS:
        raise TimeoutError(what)


def victim(leader: int, fault: str) -> int:
    return leader if fault.startswith("leader") else (leader + 1) % len(REPLICAS)


def agent_following(cluster: Processes, command: str, n: int) -> Attempt:
    """An agent chooses its replica at random, so this starts agents until one follows replica `n`."""
    log = cluster.directory / "agent.log"
    for _ in range(50):
        words = f"{command} agent run --log-filter info --provider api -- sh -c".split()
        agent = cluster.start([*words, "env; echo started; exec cat"], log.name)
        wait_for("an agent", lambda: "\nstarted\n" in log.read_text())
        if re.search(f"connected to endpoint.*:{cluster.api_ports[n]}", log.read_text()):
            break
        agent.communicate()
    else:
        raise RuntimeError(f"no agent follows replica {n}")

    variables = dict(re.findall(r"(?m)^(OPENAI_\w+)=(.*)", log.read_text()))
    headers = {"authorization": f"Bearer {variables['OPENAI_API_KEY']}"}
    client = cluster.enter_context(httpx.Client(base_url=variables["OPENAI_BASE_URL"], headers=headers, trust_env=False))
    return lambda: client.post("chat/completions", json={"model": "m", "messages": []}).is_success


def start_evermint(cluster: Processes, program: Path, options: str = "") -> int:
    """Starts three replicas, and returns the leader."""
    cluster.run(f"{program} keygen --out kek")
    peers = [f"127.0.0.1:{port}" for port in cluster.peer_ports]
    for n in REPLICAS:
        cluster.start_replica(
            n,
            f"""{program} serve --data-dir data-{n} --kek-file kek --insecure-loopback --raft-stable-after 1s
            --api-listen 127.0.0.1:{cluster.api_ports[n]} --peer-listen {peers[n]} --admin-listen 127.0.0.1:{cluster.admin_ports[n]}
            --peers {",".join(peers)} --bootstrap-expect 3 {options}""",
        )

    status_command = f"{program} --gateway {cluster.urls[0]} cluster status -o json"
    wait_for("three voters", lambda: bool(json.loads(cluster.run(status_command)).get("tolerated_failures")))
    status = json.loads(cluster.run(status_command))
    [leader] = [replica["api_address"] for replica in status["replicas"] if replica["id"] == status["leader"]]
    return cluster.urls.index(leader)


def measure_evermint(cluster: Processes, program: Path, fault: str, api_url: str) -> dict[str, float]:
    impaired = victim(start_evermint(cluster, program), fault)

    command = f"{program} --gateway {cluster.starting_with(impaired)}"
    cluster.run(f"{command} provider create api --type openai --credential OPENAI_API_KEY=made-up-key-of-the-benchmark-1")
    cluster.run(f"{command} inference set --provider api --model m --url {api_url} --no-check")
    source = evermint.TokenSource("api", gateways=cluster.starting_with(impaired), max_age=0)
    names = itertools.count()
    clients: dict[str, Attempt] = {
        "write": lambda: bool(cluster.run(f"{command} sandbox create box-{next(names)}")),
        "new agent": lambda: bool(cluster.run(f"{command} agent run --provider api -- echo started")),
        "running agent": agent_following(cluster, command, impaired),
        "helper": lambda: NEW_KEY in cluster.run(f"{command} credential env --provider api"),
        "Python": lambda: source.token().value == NEW_KEY,
    }
    replace = f"{program} --gateway {cluster.urls[impaired - 1]} provider update api --credential OPENAI_API_KEY={NEW_KEY}"

    cluster.impair(impaired, fault)
    with ThreadPoolExecutor(len(clients) + 1) as pool:
        pool.submit(seconds_until, lambda: bool(cluster.run(replace)))
        return dict(zip(clients, pool.map(seconds_until, clients.values()), strict=True))


def start_etcd(cluster: Processes) -> int:
    """Starts three members, and returns the leader."""
    peers = [f"http://127.0.0.1:{port}" for port in cluster.peer_ports]
    members = ",".join(f"etcd-{n}={peers[n]}" for n in REPLICAS)
    for n in REPLICAS:
        cluster.start_replica(
            n,
            f"""etcd --name etcd-{n} --initial-cluster {members}
            --listen-client-urls {cluster.urls[n]} --advertise-client-urls {cluster.urls[n]}
            --listen-peer-urls {peers[n]} --initial-advertise-peer-urls {peers[n]}""",
        )

    for url in cluster.urls:
        cluster.run(f"etcdctl --endpoints {url} --command-timeout {GIVE_UP_SECONDS}s put key old")
    statuses = json.loads(cluster.run(f"etcdctl --endpoints {cluster.starting_with(0)} endpoint status -w json"))
    [leader] = [s["Endpoint"] for s in statuses if s["Status"]["leader"] == s["Status"]["header"]["member_id"]]
    return cluster.urls.index(leader)


def measure_etcd(cluster: Processes, fault: str) -> float:
    impaired = victim(start_etcd(cluster), fault)

    cluster.impair(impaired, fault)
    return seconds_until(lambda: bool(cluster.run(f"etcdctl --endpoints {cluster.starting_with(impaired)} put key new")))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, metavar="PROGRAM", help="builds of evermint to compare")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        parser.error("this changes the firewall, so run it with `unshare --net`")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    api = http.server.ThreadingHTTPServer(("127.0.0.1", 0), KeyCheck)
    threading.Thread(target=api.serve_forever, daemon=True).start()
    api_url = f"http://127.0.0.1:{api.server_port}/v1"

    for fault in FAULTS:
        times: dict[str, list[float]] = defaultdict(list)
        for _ in range(args.rounds):
            for program in args.programs:
                with Processes() as cluster:
                    for client, seconds in measure_evermint(cluster, program.resolve(), fault, api_url).items():
                        times[f"{program}, {client}"].append(seconds)
            with Processes() as cluster:
                times["etcdctl, write"].append(measure_etcd(cluster, fault))

        print(f"{fault} (median seconds; inf is more than {GIVE_UP_SECONDS})")
        for client, rounds in times.items():
            print(f"  {statistics.median(rounds):5.1f}  {client}", flush=True)


if __name__ == "__main__":
    main()

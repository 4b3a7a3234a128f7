#!/usr/bin/env python3
"""Measures how long a backend waits for a new sandbox, beside an operator, on the same three replicas.

    PYTHONPATH=sdk/python/src unshare --net python3 benches/sandbox_creation.py PROGRAM

The two take turns, first in an empty cluster, and then when the backend has many sandboxes. Needs root and httpx.
"""

import argparse
import base64
import http.client
import json
import secrets
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from client_failover import Processes, start_evermint

# Connections with which the cluster is filled.
FILLERS = 16


def connect(cluster: Processes, n: int) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", cluster.api_ports[n % len(cluster.api_ports)])


def create(connection: http.client.HTTPConnection, authorization: str) -> float:
    """Creates a sandbox, and returns the seconds that it took."""
    body = json.dumps({"name": f"task-{secrets.token_hex(8)}", "providers": ["code"], "ttl_ms": 3_600_000})
    began = time.perf_counter()
    connection.request("POST", "/v1/sandboxes", body, {"content-type": "application/json", "authorization": authorization})
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300:
        raise RuntimeError(text)
    return time.perf_counter() - began


def fill(cluster: Processes, authorization: str, sandboxes: int) -> None:
    def create_share(n: int) -> None:
        with closing(connect(cluster, n)) as connection:
            for _ in range(sandboxes // FILLERS):
                create(connection, authorization)

    with ThreadPoolExecutor(FILLERS) as pool:
        list(pool.map(create_share, range(FILLERS)))


def compare(cluster: Processes, backend: str, operator: str, rounds: int) -> str:
    connections = [cluster.enter_context(closing(connect(cluster, n))) for n in range(len(cluster.api_ports))]
    times: dict[str, list[float]] = {backend: [], operator: []}
    for n in range(rounds):
        for caller in (backend, operator) if n % 2 else (operator, backend):
            time.sleep(0.01)
            times[caller].append(create(connections[n % len(connections)], caller))

    ours, theirs = statistics.median(times[backend]), statistics.median(times[operator])
    return f"backend {ours * 1000:.2f} ms, operator {theirs * 1000:.2f} ms, ratio {ours / theirs:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, metavar="PROGRAM", help="a build of evermint")
    parser.add_argument("--rounds", type=int, default=300)
    parser.add_argument("--sandboxes", type=int, default=10_000)
    args = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    with Processes() as cluster:
        program, admin_token = args.program.resolve(), secrets.token_hex(32)
        token_file = cluster.directory / "admin-token"
        token_file.touch(0o600)
        token_file.write_text(admin_token)
        cluster.variables["EVERMINT_ADMIN_TOKEN_FILE"] = str(token_file)
        start_evermint(cluster, program)

        command = f"{program} --gateway {cluster.starting_with(0)}"
        cluster.run(f"{command} provider create code --type github --credential GITHUB_TOKEN=made-up-token-of-the-benchmark")
        client = json.loads(cluster.run(f"{command} client create app --backend --provider code -o json"))
        backend = "Basic " + base64.b64encode(f"{client['client_id']}:{client['client_secret']}".encode()).decode()
        operator = f"Bearer {admin_token}"

        print("at first:", compare(cluster, backend, operator, args.rounds))
        fill(cluster, backend, args.sandboxes)
        print(f"with {args.sandboxes} sandboxes:", compare(cluster, backend, operator, args.rounds))


if __name__ == "__main__":
    main()

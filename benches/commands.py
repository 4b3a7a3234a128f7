#!/usr/bin/env python3
"""Times the frequent commands, API methods and pages of the console, in a small cluster and in a large one.

    PYTHONPATH=sdk/python/src unshare --net python3 benches/commands.py PROGRAM [OTHER_PROGRAM]

A cluster has three replicas, and as many providers, sandboxes and users with a key as its size says. All sandboxes have the provider
`shared`. Each figure is a median in milliseconds. Needs root and httpx.
"""

import argparse
import http.client
import json
import statistics
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

from client_failover import Processes, start_evermint

KEY = "made-up-key-of-the-benchmark"
FILLERS = 32
ROUNDS = 5

# The steps of a round run in this order, and leave the cluster as it was. `{n}` is the number of the round.
COMMANDS = f"""whoami
cluster status
doctor
explain p-1
provider list
provider get p-1
provider get shared
provider refresh status --problems
provider create new --type github --credential GITHUB_TOKEN={KEY}
provider update new --credential GITHUB_TOKEN={KEY}-{{n}}
provider update new --add-credential OTHER={KEY}
provider update shared --credential OPENAI_API_KEY={KEY}-{{n}}
inference set --provider shared --model m-{{n}} --no-check
inference list
sandbox create new
sandbox attach new new
sandbox get new
sandbox token new
sandbox bundle new
sandbox list
sandbox delete new
client create new --provider new
client list
client delete new
provider delete new
agent run --provider shared -- true
credential env --provider shared
connector list
connector get keys
connector connections keys
connector set-key keys --user u-1 --key {KEY}-{{n}}
audit --limit 20
audit --provider p-1
access list
keys status
apply -f one.yaml""".splitlines()

METHODS = [
    "/v1/providers",
    "/v1/providers/p-1",
    "/v1/sandboxes",
    "/v1/sandboxes/s-1",
    "/v1/sandboxes/s-1/bundle",
    "/v1/refreshes",
    "/v1/workspaces",
    "/v1/connectors/keys/connections",
    "/v1/connectors/keys/connections/u-1",
    "/v1/resources",
    "/v1/audit",
]

PAGES = [
    "/",
    "/providers",
    "/provider?provider=shared",
    "/sandboxes",
    "/sandbox?sandbox=s-1",
    "/sandbox/new",
    "/clients",
    "/connectors",
    "/connector?connector=keys",
    "/audit",
]


def request(connection: http.client.HTTPConnection, method: str, path: str, body: object = None) -> None:
    connection.request(method, path, body=None if body is None else json.dumps(body), headers={"content-type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    if response.status != 200:
        raise RuntimeError(f"{path}: {response.status} {text[:300]!r}")


def fill(cluster: Processes, numbers: range) -> None:
    def add(share: range) -> None:
        with closing(http.client.HTTPConnection("127.0.0.1", cluster.api_ports[share.start % 3])) as connection:
            for n in share:
                provider = {"name": f"p-{n}", "type": "github", "credentials": {"GITHUB_TOKEN": {"value": KEY}}}
                request(connection, "POST", "/v1/providers", provider)
                request(connection, "POST", "/v1/sandboxes", {"name": f"s-{n}", "providers": ["shared"]})
                request(connection, "PUT", f"/v1/connectors/keys/connections/u-{n}", {"key": KEY})

    with ThreadPoolExecutor(FILLERS) as pool:
        list(pool.map(add, (numbers[first::FILLERS] for first in range(FILLERS))))


def milliseconds(step: Callable[[], object]) -> float:
    began = time.perf_counter()
    step()
    return (time.perf_counter() - began) * 1000


def measure(cluster: Processes, command: str, leader: int) -> dict[str, float]:
    def run(line: str) -> None:
        words = f"{command} {line}".split()
        done = subprocess.run(words, cwd=cluster.directory, env=cluster.variables, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{line}: {done.stdout[-500:]}{done.stderr}")

    times: dict[str, list[float]] = {}
    for n in range(ROUNDS):
        for line in COMMANDS:
            times.setdefault(line.replace(KEY, "KEY"), []).append(milliseconds(partial(run, line.format(n=n))))
        for kind, port, paths in ("GET", cluster.api_ports[leader], METHODS), ("page", cluster.admin_ports[leader], PAGES):
            with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
                for path in paths:
                    times.setdefault(f"{kind} {path}", []).append(milliseconds(partial(request, connection, "GET", path)))
    return {name: statistics.median(values) for name, values in times.items()}


def measure_sizes(program: Path, sizes: list[int]) -> list[dict[str, float]]:
    with Processes() as cluster:
        leader = start_evermint(cluster, program, "--limit-calls-per-second 100000 --limit-credentials 1000000")
        command = f"{program} --gateway {cluster.starting_with(leader)}"
        cluster.run(f"{command} provider create shared --type openai --credential OPENAI_API_KEY={KEY}")
        cluster.run(f"{command} connector create keys --type anthropic")
        (cluster.directory / "one.yaml").write_text("sandboxes: [{name: declared, providers: [shared]}]")

        columns = []
        for first, size in zip([0, *sizes], sizes, strict=False):
            fill(cluster, range(first, size))
            columns.append(measure(cluster, command, leader))
        return columns


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, nargs="+", metavar="PROGRAM", help="builds of evermint")
    parser.add_argument("--sizes", type=int, nargs="+", default=[10, 100_000])
    args = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    columns = [column for program in args.programs for column in measure_sizes(program.resolve(), args.sizes)]
    print("".join(f"{size:>10}" for _ in args.programs for size in args.sizes))
    for name in columns[0]:
        print("".join(f"{column[name]:10.1f}" for column in columns), name)


if __name__ == "__main__":
    main()

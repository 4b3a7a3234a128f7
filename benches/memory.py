#!/usr/bin/env python3
"""Measures a replica's memory for each static key, and its growth while nobody reads the log.

    PYTHONPATH=sdk/python/src unshare --net python3 benches/memory.py PROGRAM…

Only the first program runs with a stalled log. The figures are anonymous memory. Needs root and httpx.
"""

import argparse
import http.client
import json
import os
import secrets
import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import httpx
from client_failover import Processes, wait_for

ADMIN = "127.0.0.1:6999"
WRITERS = 16
RESTARTS = 3
# Time for the allocator to return what the start has freed.
SETTLE_SECONDS = 5


@contextmanager
def serve(site: Processes, program: Path, log_filter: str = "warn") -> Iterator[int]:
    """Runs a single replica, and yields its pid."""
    if not (site.directory / "kek").exists():
        site.run(f"{program} keygen --out kek")
    peer = f"127.0.0.1:{site.peer_ports[0]}"
    command = f"""{program} serve --data-dir data --kek-file kek --insecure-loopback --bootstrap-expect 1 --log-filter {log_filter}
        --api-listen 127.0.0.1:{site.api_ports[0]} --peer-listen {peer} --peers {peer} --admin-listen {ADMIN}"""
    replica = site.start(command.split(), "log")
    wait_for("the replica", lambda: httpx.get(f"http://{ADMIN}/readyz", trust_env=False).is_success)
    yield replica.pid
    replica.terminate()
    replica.wait()


def number_after(name: str, text: str) -> int:
    return next(int(line.split()[1]) for line in text.splitlines() if line.startswith(name))


def memory_kib(pid: int) -> int:
    return number_after("RssAnon:", Path(f"/proc/{pid}/status").read_text())


def request(site: Processes, path: str, body: object = None) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", site.api_ports[0], timeout=30)) as connection:
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, {"content-type": "application/json"})
        response = connection.getresponse()
        text = response.read()
    if response.status >= 300:
        raise RuntimeError(f"{path}: {text!r}")


def store_key(site: Processes, n: int) -> None:
    credentials = {"OPENAI_API_KEY": {"value": secrets.token_hex()}}
    request(site, "/v1/providers", {"name": f"key-{n}", "type": "openai", "credentials": credentials})


def memory_after_restarts(site: Processes, program: Path) -> float:
    """A restart leaves out the buffers that the writes have used."""
    sizes = []
    for _ in range(RESTARTS):
        with serve(site, program) as pid:
            time.sleep(SETTLE_SECONDS)
            sizes.append(memory_kib(pid))
    return statistics.median(sizes)


def measure_keys(site: Processes, program: Path, count: int) -> None:
    empty = memory_after_restarts(site, program)
    with serve(site, program), ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(lambda n: store_key(site, n), range(count)))
    full = memory_after_restarts(site, program)
    print(f"{program}: {empty / 1024:.1f} MiB, and {(full - empty) / count:.2f} KiB for each of {count} static keys", flush=True)


def measure_stalled_log(site: Processes, program: Path, reads: int) -> None:
    os.mkfifo(site.directory / "log")
    site.callback(os.close, os.open(site.directory / "log", os.O_RDONLY | os.O_NONBLOCK))

    with serve(site, program, "trace") as pid:
        store_key(site, 0)
        for _ in range(5):
            for _ in range(reads):
                request(site, "/v1/providers/key-0?consistent=true")
            metrics = httpx.get(f"http://{ADMIN}/metrics", trust_env=False).text
            dropped = number_after("evermint_dropped_log_lines_total", metrics)
            print(f"{program}: {memory_kib(pid) / 1024:.1f} MiB after {dropped} dropped lines", flush=True)
    if not dropped:
        raise RuntimeError("the log's queue never filled; raise --reads")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, metavar="PROGRAM", help="builds of evermint to compare")
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--reads", type=int, default=3_000, help="between two measurements with a stalled log")
    args = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    with Processes() as site:
        measure_stalled_log(site, args.programs[0].resolve(), args.reads)
    for program in args.programs:
        with Processes() as site:
            measure_keys(site, program.resolve(), args.keys)


if __name__ == "__main__":
    main()

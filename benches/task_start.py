#!/usr/bin/env python3
"""Measures what a task waits for at its start, beside one durable write on the same three replicas.

    PYTHONPATH=sdk/python/src unshare --net python3 benches/task_start.py PROGRAM…

The programs take turns. The API uses TLS, and the issuer responds at once. Needs root, openssl and httpx.
"""

import argparse
import http.client
import http.server
import json
import secrets
import ssl
import statistics
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from client_failover import Processes, start_evermint

WRITE = "a write"
GIT_TOKEN = "made-up-token-of-the-benchmark"

# Gets the number of the round.
Step = Callable[[int], object]


class Issuer(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        body = json.dumps({"access_token": secrets.token_hex(), "refresh_token": secrets.token_hex(), "expires_in": 3600})
        self.send_response_only(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def prepare(cluster: Processes, program: Path, issuer: str, users: int) -> dict[str, Step]:
    cluster.run(
        "openssl req -x509 -newkey ec -pkeyopt group:P-256 -noenc -subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
        " -addext basicConstraints=CA:FALSE -keyout api.key -out api.crt"
    )
    cluster.urls = [url.replace("http:", "https:") for url in cluster.urls]
    cluster.variables["EVERMINT_TLS_CA"] = "api.crt"
    start_evermint(cluster, program, f"--api-tls-cert api.crt --api-tls-key api.key --issuers-allow-loopback --issuers-allow-endpoints {issuer}")

    command = f"{program} --gateway {cluster.starting_with(0)}"
    cluster.run(f"{command} provider create code --type github --credential GITHUB_TOKEN={GIT_TOKEN}")
    cluster.run(
        f"{command} connector create mail --type generic-oauth2 --credential-key MAIL_TOKEN --config client_id=mail"
        f" --authorization-endpoint {issuer}authorize --token-url {issuer}token"
    )
    grants = (json.dumps({"user": f"user-{n}", "refresh_token": secrets.token_hex()}) for n in range(users))
    (cluster.directory / "grants").write_text("\n".join(grants))
    cluster.run(f"{command} connector import mail grants")

    tls = ssl.create_default_context(cafile=cluster.directory / "api.crt")
    connections = [http.client.HTTPSConnection("127.0.0.1", port, context=tls) for port in cluster.api_ports]

    def request(n: int, path: str, body: str | None = None) -> None:
        connection = connections[n % len(connections)]
        connection.request("POST" if body else "GET", path, body, {"content-type": "application/json"})
        response = connection.getresponse()
        text = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{path}: {text!r}")

    def run(arguments: str, expected: str = "") -> None:
        # With a timeout, Python would poll for the exit.
        words, question = f"{command} {arguments}".split(), "protocol=https\nhost=github.com\n\n"
        done = subprocess.run(words, input=question, cwd=cluster.directory, env=cluster.variables, capture_output=True, text=True, check=True)
        if expected not in done.stdout:
            raise RuntimeError(f"{arguments}: {done.stderr}")

    return {
        WRITE: lambda n: request(n, "/v1/sandboxes", json.dumps({"name": f"task-{n}"})),
        "an idle user's first token": lambda n: request(n, f"/v1/token/mail?user=user-{n}"),
        "agent run -- true": lambda _: run("agent run --provider code -- true"),
        "credential git": lambda _: run("credential git --provider code get", GIT_TOKEN),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, metavar="PROGRAM", help="builds of evermint to compare")
    parser.add_argument("--rounds", type=int, default=60)
    args = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Issuer)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    issuer = f"http://127.0.0.1:{server.server_port}/"

    times: dict[tuple[Path, str], list[float]] = defaultdict(list)
    with ExitStack() as clusters:
        steps = {path: prepare(clusters.enter_context(Processes()), path.resolve(), issuer, args.rounds) for path in args.programs}
        for n in range(args.rounds):
            for program in args.programs:
                for name, step in steps[program].items():
                    time.sleep(0.05)
                    began = time.perf_counter()
                    step(n)
                    times[program, name].append(time.perf_counter() - began)

    for (program, name), rounds in times.items():
        median = statistics.median(rounds)
        print(f"{median * 1000:6.1f} ms  {median / statistics.median(times[program, WRITE]):5.1f} writes  {program}, {name}")


if __name__ == "__main__":
    main()

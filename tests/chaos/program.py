"""A user's program, which runs under `evermint agent run` and calls an API in three ways until its parent exits.

It prints one line of JSON for each call.
"""

import argparse
import json
import os
import subprocess
import sys
import threading
import time

import evermint
import httpx

PAUSE_SECONDS = 2
TIMEOUT_SECONDS = 30

parser = argparse.ArgumentParser(description=__doc__)
for name in "evermint", "gateways", "workspace", "api_url":
    parser.add_argument(name)
parser.add_argument("--user", help="the user of a connection")
parser.add_argument("--only-agent", action="store_true")
parser.add_argument("--defect", default="", help="a defect to plant in the clients")
args = parser.parse_args()

http = httpx.Client(trust_env=False, timeout=TIMEOUT_SECONDS)
# The helpers and the Python package have no planted defects, but a list of one replica has the same effect as this one.
gateways = args.gateways.partition(",")[0] if args.defect == "asks-only-first-replica" else args.gateways
source = evermint.TokenSource("api", user=args.user, gateways=gateways, workspace=args.workspace, max_age=1)


def call(url, token):
    body = {"model": "m", "messages": []}
    response = http.post(f"{url}/chat/completions", json=body, headers={"Authorization": f"Bearer {token}"})
    return None if response.is_success else f"status {response.status_code}: {response.text}"


def agent():
    return call(os.environ["OPENAI_BASE_URL"], os.environ["OPENAI_API_KEY"])


def helper():
    command = [args.evermint, "--gateway", gateways, "--workspace", args.workspace]
    command += ["credential", "env", "--provider", "api", "--format", "docker"]
    if args.user:
        command += ["--user", args.user]
    done = subprocess.run(command, capture_output=True, text=True, env={}, check=False)
    if done.returncode:
        return done.stderr
    return call(args.api_url, done.stdout.splitlines()[0].partition("=")[2])


def python():
    return call(args.api_url, source.token().value)


def repeat(client):
    while True:
        asked = time.time()
        try:
            problem = client()
        except (httpx.HTTPError, evermint.EvermintError) as error:
            problem = repr(error)
        line = {"client": client.__name__, "asked_ms": asked * 1000, "ended_ms": time.time() * 1000, "problem": problem}
        os.write(1, f"{json.dumps(line)}\n".encode())
        time.sleep(PAUSE_SECONDS)


clients = [agent] if args.only_agent else [agent, helper, python]
parent = os.getppid()
threads = [threading.Thread(target=repeat, args=(client,), daemon=True) for client in clients]
for thread in threads:
    thread.start()
while os.getppid() == parent and all(thread.is_alive() for thread in threads):
    time.sleep(0.2)
sys.exit(1)

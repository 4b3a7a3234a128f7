"""A user's program, which runs under `evermint agent run` and calls an API in three ways until its parent exits.

    program.py EVERMINT GATEWAYS WORKSPACE API_URL

It prints one line of JSON for each call.
"""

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

binary, gateways, workspace, api_url = sys.argv[1:]
http = httpx.Client(trust_env=False, timeout=TIMEOUT_SECONDS)
source = evermint.TokenSource("api", gateways=gateways, workspace=workspace, max_age=1)


def call(url, token):
    body = {"model": "m", "messages": []}
    response = http.post(f"{url}/chat/completions", json=body, headers={"Authorization": f"Bearer {token}"})
    return None if response.is_success else f"status {response.status_code}: {response.text}"


def agent():
    return call(os.environ["OPENAI_BASE_URL"], os.environ["OPENAI_API_KEY"])


def helper():
    command = [binary, "--gateway", gateways, "--workspace", workspace, "credential", "env", "--provider", "api"]
    done = subprocess.run([*command, "--format", "docker"], capture_output=True, text=True, env={}, check=False)
    if done.returncode:
        return done.stderr
    return call(api_url, done.stdout.splitlines()[0].partition("=")[2])


def python():
    return call(api_url, source.token().value)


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


parent = os.getppid()
threads = [threading.Thread(target=repeat, args=(client,), daemon=True) for client in (agent, helper, python)]
for thread in threads:
    thread.start()
while os.getppid() == parent and all(thread.is_alive() for thread in threads):
    time.sleep(0.2)
sys.exit(1)

"""A program in a sandbox. It calls the routes that its argument lists, and sends each placeholder to each URL."""

import http.client
import json
import os
import sys
from contextlib import closing
from urllib.parse import urlsplit


def post(address, target, key, text):
    headers = {"authorization": f"Bearer {key}", "content-type": "application/json"}
    body = {"max_tokens": 1, "messages": [{"role": "user", "content": text}]}
    with closing(http.client.HTTPConnection(urlsplit(address).netloc, timeout=30)) as connection:
        connection.request("POST", target, json.dumps(body), headers)
        connection.getresponse().read()


plan = json.loads(sys.argv[1])
router = os.environ.get("OPENAI_BASE_URL") or os.environ.get("ANTHROPIC_BASE_URL")
for route in plan["routes"]:
    for path in "chat/completions", "messages":
        post(router, f"/route/{route}/v1/{path}", "unused", f"through route {route}")
for variable in plan["variables"]:
    for url in plan["urls"]:
        post(os.environ["HTTP_PROXY"], f"{url}/traces", os.environ.get(variable, ""), "through the proxy")

"""Sends each request in the file `requests.json` to the MCP server, and prints its status."""

import json
import os
from pathlib import Path

import httpx2

with httpx2.Client(headers={"Authorization": f"Bearer {os.environ['MCP_ACCESS_TOKEN']}"}, timeout=60) as client:
    for request in json.loads(Path("requests.json").read_text()):
        url, body = f"https://notes.example.com{request['path']}", bytes.fromhex(request["body"])
        print(client.post(url, headers=request["headers"], content=body).status_code)

"""A program in a sandbox. It calls each route that its arguments name, and sends its placeholder to each URL among them."""

import http.client
import os
import sys
from contextlib import closing
from urllib.parse import urlsplit


def post(address, target):
    headers = {"authorization": f"Bearer {os.environ['MODEL_KEY']}", "content-type": "application/json"}
    with closing(http.client.HTTPConnection(urlsplit(address).netloc, timeout=30)) as connection:
        connection.request("POST", target, '{"messages": []}', headers)
        connection.getresponse().read()


for argument in sys.argv[1:]:
    if argument.startswith("http://"):
        post(os.environ["HTTP_PROXY"], f"{argument}/traces")
    else:
        post(os.environ["OPENAI_BASE_URL"], f"/route/{argument}/v1/chat/completions")

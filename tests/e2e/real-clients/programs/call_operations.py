"""Calls each operation of an SDK's client, which it finds by inspecting that client.

Usage: call_operations.py CLIENT MODEL, where CLIENT is a Python expression. After each call, the program prints the
operation and its outcome as JSON, and waits for a line of input.
"""

import faulthandler
import inspect
import json
import os
import ssl
import sys
import warnings
from collections.abc import Iterator

expression, model = sys.argv[1:]
warnings.simplefilter("ignore")

IMAGE = {"image_bytes": b"png", "mime_type": "image/png"}
FILE = ("a.txt", b"text")
# The values of required arguments. Any other one is an id.
ARGUMENTS = {
    "base_model": model,
    "data": FILE,
    "file": FILE,
    "files": [FILE],
    "image": FILE,
    "inputs": ["Hello"],
    "max_tokens": 9,
    "messages": [{"role": "user", "content": "Hello"}],
    "model": model,
    "texts": ["Hello"],
}
GOOGLE_ARGUMENTS = {
    "image": IMAGE,
    "name": "123",
    "reference_images": [],
    "source": {"prompt": "A tree"},
    "src": "gs://bucket/in.jsonl",
    "training_dataset": {"gcs_uri": "gs://bucket/in.jsonl"},
}
# Operations whose signatures do not show what they need.
FURTHER_ARGUMENTS = {
    "batches.create": {"config": {"display_name": "batch"}} if expression.startswith("genai.") else {},
    "interactions.create": {"model": model, "input": "Hello"},
    "models.generate_videos": {"source": {"prompt": "A tree"}},
    "images.edit": {"model": model},
    "images.generate": {"model": model},
    "responses.create": {"model": model, "input": "Hello"},
    "responses.input_tokens.count": {"model": model},
    "responses.parse": {"model": model, "input": "Hello"},
    "inference.generate": {"prompt": "Hello"},
    "inference.generate_text": {"prompt": "Hello"},
    "inference.generate_text_stream": {"prompt": "Hello"},
}
# Other views of the same operations, helpers that poll until an object is ready, and what is no API call.
NOT_OPERATIONS = ("with_", "aio", "poll", "wait", "close", "do_request", "set_api_client", "sdk_configuration", "parent_ref")


class Watsonx:
    def __init__(self, token):
        from ibm_watsonx_ai import APIClient, Credentials, foundation_models

        credentials = Credentials(url="https://us-south.ml.cloud.ibm.com", token=token)
        client = APIClient(credentials, project_id=os.environ["WATSONX_PROJECT_ID"])
        self.inference = foundation_models.ModelInference(model_id=model, api_client=client, validate=False)
        self.embeddings = foundation_models.Embeddings(model_id=model, api_client=client)
        self.rerank = foundation_models.Rerank(model_id=model, api_client=client)


def create_client():
    names = {"env": os.environ, "Watsonx": Watsonx}
    if expression.startswith("genai."):
        from google import genai
        from google.oauth2.credentials import Credentials

        names |= {"genai": genai, "Credentials": Credentials}
        ARGUMENTS.update(GOOGLE_ARGUMENTS)
    elif expression.startswith(("openai.", "anthropic.")):
        package = expression.partition(".")[0]
        names[package] = __import__(package)
    return eval(expression, names)


def is_resource(value):
    module = type(value).__module__
    bases = {base.__name__ for base in type(value).__mro__}
    return bool(bases & {"SyncAPIResource", "BaseModule", "BaseSDK"}) or module.startswith("ibm_watsonx_ai.foundation_models")


def operations(resource, prefix=""):
    for name in dir(resource):
        if name.startswith("_") or any(word in name for word in NOT_OPERATIONS):
            continue
        member = getattr(resource, name, None)
        if is_resource(member):
            yield from operations(member, f"{prefix}{name}.")
        elif prefix and inspect.ismethod(member) and not inspect.iscoroutinefunction(member):
            yield prefix + name, member


def required_arguments(method):
    """Google's generated resources wrap the methods of their base classes, which have the signatures."""
    for owner in type(method.__self__).__mro__:
        parameters = inspect.signature(getattr(owner, method.__name__, method)).parameters
        if "args" not in parameters:
            break
    required = [p.name for p in parameters.values() if p.default is p.empty and p.kind not in (p.VAR_KEYWORD, p.VAR_POSITIONAL)]
    return {name: ARGUMENTS.get(name, "id-1") for name in required if name != "self"}


def websocket_arguments(method):
    """Makes a WebSocket use TLS 1.2, in which session tickets are part of the handshake.

    In TLS 1.3 they follow it. The threaded client of `websockets` reads them while another thread writes the request to the same
    connection, and then sometimes loses the request or hangs, with any server.
    """
    is_websocket = "websocket_connection_options" in inspect.signature(method).parameters
    if not is_websocket or client.base_url.scheme != "https":
        return {}
    context = ssl.create_default_context()
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return {"websocket_connection_options": {"ssl": context}}


def report(name, outcome):
    print(json.dumps([name, outcome]), flush=True)
    input()


client = create_client()
report("", "ready")
for name, method in operations(client):
    # A library that hangs ends the program, with the stack of each thread.
    faulthandler.dump_traceback_later(120, exit=True)
    try:
        further = FURTHER_ARGUMENTS.get(name.removeprefix("beta."), {}) | websocket_arguments(method)
        result = method(**required_arguments(method) | further)
        if isinstance(result, Iterator):
            next(result, None)
        elif type(result).__name__.endswith("Manager"):
            result.__enter__()
        report(name, "ok")
    except Exception as error:  # noqa: BLE001 - SDKs reject the mock's empty responses in many ways.
        report(name, repr(error)[:200])

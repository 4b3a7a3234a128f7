"""What the mocks share with the running test."""

import asyncio
import base64
import secrets

from starlette.exceptions import HTTPException


class World:
    def __init__(self):
        self.reset()

    def reset(self):
        self.tokens = {}  # the valid ones, with the API that accepts each
        self.used = []  # API and token of each accepted request
        self.aws_secrets = {}
        self.reach = {}  # what each token of a narrowing issuer was issued for
        self.owners = {}  # the GitHub account of each installation token
        self.grant = None  # the grant at id.example.com
        self.models = set()
        self.regions = set()  # in which Vertex AI has served a model
        self.tools = []  # that have run at notes.example.com
        self.compresses_events = False  # whether that server sends its event stream with gzip
        self.receipt = f"receipt-{secrets.token_hex(8)}"  # only a tool knows it
        self.repositories = None  # the directory of the git server
        self.command = "cat receipt"  # what the model asks a shell tool to run
        self.call_id = "call_1"  # of Claude's tool call; each prompt in a conversation needs its own
        self.planned = []  # the MCP tools that the model calls next, in place of a shell
        self.turns = []  # the time and the body of each request to the model that got such a call
        self.fault = None
        self.recorded = None  # if it is a list, the model APIs only append their requests to it
        self.response = {}  # what they respond then

    def next_prompt(self, command):
        """Makes Claude call its shell tool once more in a conversation that has a receipt already."""
        self.receipt, self.call_id = f"receipt-{secrets.token_hex(8)}", f"call_{secrets.token_hex(8)}"
        self.command = f"{command} && printf 'receipt-%s' {self.receipt.removeprefix('receipt-')}"

    def issue(self, api, token=None):
        token = token or f"{api}-{secrets.token_hex(16)}"
        self.tokens[token] = api
        return token

    def accept(self, api, token):
        if self.tokens.get(token) != api:
            raise HTTPException(401, "invalid token", {"www-authenticate": 'Basic realm="mock"'})
        self.used.append((api, token))

    def accept_header(self, api, request):
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        if scheme == "Basic":
            token = base64.b64decode(token).decode().partition(":")[2]
        self.accept(api, token)

    async def interrupt(self):
        """Runs the test's fault, once, while the client waits for an answer."""
        fault, self.fault = self.fault, None
        if fault:
            await asyncio.to_thread(fault)


world = World()

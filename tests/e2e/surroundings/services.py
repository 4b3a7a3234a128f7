"""The servers outside of the cluster. Each can be made to fail or to hang."""

import contextlib
import json
import select
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from outages import changed


class Service(ThreadingHTTPServer):
    """Accepts every request, and keeps its body. It is also an HTTP proxy for tunnels to loopback."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.scheme = "https" if tls else "http"
        self.mode, self.bodies, self.keeps_connections = "working", [], False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def url(self, host="127.0.0.1"):
        return f"{self.scheme}://{host}:{self.server_port}"

    def failing(self):
        return changed(self, "mode", "failing")

    def hanging(self):
        return changed(self, "mode", "hanging")

    def has_received(self, text):
        return any(text.encode() in body for body in self.bodies)

    def respond(self, request, body):
        request.reply(200, {})

    def handle_error(self, *_):
        """Clients give up on connections all the time here."""


class Issuer(Service):
    """A refresh token is valid once, and its reuse revokes the grant (RFC 9700, section 4.14.2)."""

    def __init__(self, tls):
        super().__init__(tls)
        self.mints, self.revoked = {}, set()

    def newest(self, client):
        return f"access-{client}-{self.mints[client]}"

    def respond(self, request, body):
        form = dict(parse_qsl(body.decode()))
        client = form["client_id"]
        count = self.mints.get(client, 0)
        if client in self.revoked or form["refresh_token"] != f"{client}-{count}":
            self.revoked.add(client)
            return request.reply(400, {"error": "invalid_grant"})

        self.mints[client] = count + 1
        tokens = {"access_token": self.newest(client), "refresh_token": f"{client}-{count + 1}"}
        return request.reply(200, {**tokens, "token_type": "Bearer", "expires_in": 3600})


class OpenIdProvider(Service):
    def __init__(self):
        self.key, self.key_ids = ec.generate_private_key(ec.SECP256R1()), ["first"]
        super().__init__()

    def sign(self, key_id, **claims):
        times = {"iat": int(time.time()), "exp": int(time.time()) + 600}
        return jwt.encode({"iss": self.url(), "aud": "evermint", **times, **claims}, self.key, "ES256", {"kid": key_id})

    def respond(self, request, body):
        if request.path == "/keys":
            key = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
            return request.reply(200, {"keys": [{**key, "kid": key_id} for key_id in self.key_ids]})
        return request.reply(200, {"issuer": self.url(), "jwks_uri": f"{self.url()}/keys"})


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self._is_working():
            self.server.bodies.append(body)
            self.server.respond(self, body)

    do_GET = do_POST

    def do_CONNECT(self):
        if not self._is_working():
            return
        self.close_connection = True
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as target:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            other = {target: self.connection, self.connection: target}
            with contextlib.suppress(OSError):
                while data := (source := select.select(other, [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    def _is_working(self):
        if self.server.mode == "working":
            return True
        while self.server.mode == "hanging":
            time.sleep(0.1)
        self.reply(503, {})
        return False

    def reply(self, status, document):
        is_otlp = self.headers.get("content-type") == "application/x-protobuf"
        body = b"" if is_otlp else json.dumps(document).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        if not self.server.keeps_connections:
            self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

"""The issuer of the agents' identity tokens. It stands in for the API server of Kubernetes, and needs the program `openssl`."""

import asyncio
import base64
import json
import subprocess
from contextlib import closing, suppress
from pathlib import Path

from .http import read_message

PORT = 27098
URL = f"http://127.0.0.1:{PORT}"
AUDIENCE = "evermint"
SUBJECT = "system:serviceaccount:evermint:agent"
# Replicas accept a token for this long after its `exp`.
LEEWAY_SECONDS = 60


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class IdentityIssuer:
    def __init__(self, directory: Path) -> None:
        self.key = directory / "identity.key"
        self.token_file = directory / "identity-token"
        subprocess.run(["openssl", "genrsa", "-out", self.key, "2048"], check=True, capture_output=True)
        modulus = subprocess.check_output(["openssl", "rsa", "-in", self.key, "-noout", "-modulus"], text=True).partition("=")[2]
        self.public_key = {"kty": "RSA", "kid": "k", "alg": "RS256", "e": "AQAB", "n": base64url(bytes.fromhex(modulus))}

    async def listen(self) -> asyncio.Server:
        return await asyncio.start_server(self.handle, "127.0.0.1", PORT)

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """One document serves as both the discovery document and the JWKS."""
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            await read_message(reader)
            text = json.dumps({"issuer": URL, "jwks_uri": f"{URL}/keys", "keys": [self.public_key]})
            headers = f"content-type: application/json\r\nconnection: close\r\ncontent-length: {len(text)}"
            writer.write(f"HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{text}".encode())

    def replace_token(self, accepted_until: float) -> None:
        """Replaces the file atomically, as the kubelet does."""
        claims = {"iss": URL, "aud": AUDIENCE, "sub": SUBJECT, "exp": int(accepted_until) - LEEWAY_SECONDS}
        signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "k"}, claims))
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.key], input=signed.encode())

        new = self.token_file.with_suffix(".new")
        new.touch(mode=0o600)
        new.write_text(f"{signed}.{base64url(signature)}")
        new.replace(self.token_file)

"""Generates ways to write a request for one MCP tool so that it looks like a request for another."""

import base64
import gzip
import json

ALLOWED, DENIED = "read_note", "delete_notes"
STATELESS = "2026-07-28"
META = {"io.modelcontextprotocol/protocolVersion": STATELESS, "io.modelcontextprotocol/clientCapabilities": {}}


def usually(random, usual, *others):
    return usual if random.random() < 0.8 else random.choice(others)


def string(random, text):
    """A JSON string that a lenient reader may take for `text`."""
    at = random.randrange(len(text))
    escaped = f'"{text[:at]}\\u{ord(text[at]):04x}{text[at + 1 :]}"'
    similar = [text.upper(), text.title(), f" {text}", f"{text}\n", f"{text}\0", text.replace("s", "\u017f")]
    return usually(random, json.dumps(text), *[escaped] * 12, *map(json.dumps, similar))


def members(random, pairs, decoy):
    """A JSON object, sometimes with a harmless member under a name that it has already."""
    pairs = [*pairs, *usually(random, [], [decoy])]
    random.shuffle(pairs)
    space = usually(random, "", " ", "\r\n", "\t")
    return "{" + ",".join(f"{string(random, name)}{space}:{space}{value}" for name, value in pairs) + "}"


def message(random, tool, version):
    params = [("name", string(random, tool)), ("arguments", "{}")]
    if version == STATELESS:
        params.append(("_meta", json.dumps(META)))
    pairs = [
        ("jsonrpc", '"2.0"'),
        ("id", "1"),
        ("method", string(random, "tools/call")),
        ("params", members(random, params, ("name", json.dumps(ALLOWED)))),
    ]
    return members(random, pairs, random.choice([("method", '"ping"'), ("params", json.dumps({"name": ALLOWED}))]))


def request(random, tool):
    version = random.choice([None, "2025-03-26", "2025-06-18", "2025-11-25", STATELESS])
    text, harmless = message(random, tool, version), message(random, ALLOWED, version)
    text = usually(random, text, f"[{text}]", f"[{harmless},{text}]", f"{harmless}\n{text}", f"\n {text} ")
    body = text.encode(usually(random, "utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"))

    media = usually(random, "application/json", "text/plain", "application/json; charset=utf-16", "application/json, text/plain")
    headers = {"content-type": media, "accept": usually(random, "application/json, text/event-stream", "*/*")}
    if version:
        headers["mcp-protocol-version"] = version
    if version == STATELESS:
        encoded = f"=?base64?{base64.b64encode(tool.encode()).decode()}?="
        headers |= {"mcp-method": usually(random, "tools/call", "ping"), "mcp-name": usually(random, tool, ALLOWED, encoded)}
    if random.random() < 0.05:
        headers["content-encoding"] = "gzip"
        body = random.choice([body, gzip.compress(body)])
    return {"path": usually(random, "/mcp", "/mcp?a=1", "/%6dcp"), "headers": headers, "body": body.hex()}

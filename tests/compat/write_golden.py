#!/usr/bin/env python3
"""Lets the program of a release write `golden/COMMIT.tar.gz`.

The archive has a cluster of one replica and a cluster of three, both killed during a mint. Each has

- `kek`, a test key, and the data directories `replica-N`,
- a refresh token that was rotated, an answer that is only in a journal, and a write just before the kill,
- `backup`, if the release can write one,
- `expected.json`: what the release showed, and the state of the issuer.
"""

from __future__ import annotations

import argparse
import json
import resource
import tarfile
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from harness import CONNECTOR, HERE, IDP, Issuer, Replica, eventually


def start(program: Path, home: Path, size: int, issuer: Issuer, stack: ExitStack) -> list[Replica]:
    """Starts a cluster. Several replicas use the cluster's own certificates."""
    replicas = [Replica(program, home / f"replica-{n}", issuer) for n in range(size)]
    first = replicas[0]
    config = home / "evermint.toml"
    # Audit records must not age out of the archive.
    config.write_text('[cluster]\nshards = 16\naudit_max_age = "36500d"\n')
    for n, replica in enumerate(replicas):
        stack.callback(replica.kill)
        if replica.has_people:
            replica.require_admin_token()
        options = [f"--config={config}"]
        if size > 1:
            options.append(f"--join-token-file={home}/{n}.join")
            options += ["--peer-tls=built-in"] * ("--peer-tls " in replica.help)
        if replica is first:
            replica.start_cluster(*options)
        else:
            first.call(f"cluster join-token --out {n}.join")
            replica.start(*options, f"--peers={first.peer}")
    for replica in replicas:
        replica.wait_until_ready(size)
    return replicas


def fill(replica: Replica, deletes: bool) -> None:
    """Stores an object of each kind. Deletions purge the log, so only one of the clusters has them."""
    replica.call(f"provider profile import {HERE}/profile.yaml")
    replica.call("provider create books --type ledger --config tenant=t1 --credential LEDGER_KEY=ledger-key")
    replica.call("provider create model --type openai --credential OPENAI_API_KEY=model-key")
    replica.call("--workspace team provider create model --type openai --credential OPENAI_API_KEY=team-key")
    replica.call("provider create service --type generic-oauth2")
    replica.call(
        "provider refresh configure service --credential-key SERVICE_TOKEN --strategy oauth2-client-credentials"
        f" --token-url {IDP}/token --material client_id=service --secret-material client_secret=service-secret --wait"
    )
    for name in ("rotated", "journalled"):
        replica.add_grant(name)
    replica.call("provider rotate rotated --wait")
    replica.add_grant("ended", token="ended-7", wait="")
    eventually("the refusal", lambda: replica.refresh("ended")["verdict"] == "needs-reauthorization")
    replica.call("inference set --provider model --model small")
    replica.call("sandbox create agent --provider model --provider rotated --provider books")
    replica.call("sandbox attach agent journalled")
    replica.call("--workspace team sandbox create agent --provider model")
    replica.call("sandbox token agent --out sandbox-token")
    if replica.is_first_release:
        replica.call("provider create proxy --type generic-oauth2 --credential HTTPS_PROXY=a --credential KEPT=b")
    else:
        replica.call("client create reader --provider rotated --out client-secret")
    if replica.has_connectors:
        replica.call(f"webhook create app --url {IDP}/events")
        replica.call(CONNECTOR)
        replica.call(f"connector import crm {HERE}/grants.jsonl")
        replica.call("connector link crm --user u-3")
        replica.call("client create app --connector crm")
        replica.call("sandbox create task --user u-1 --provider crm")
        replica.call("sandbox attach task service --narrow scope=read")
        eventually("the user's token", lambda: "access-first" in replica.call("sandbox bundle task --reveal -o json").stdout)
        replica.call(f"apply -f {HERE}/declared.yaml")
    if replica.has_identity:
        replica.call("cluster identity set --issuer https://id.example.com --allow-workspace default")
        replica.call("client create agents --agent")
        replica.call("provider create before --type openai --credential OPENAI_API_KEY=renamed-key")
        replica.call("provider rename before renamed")
        replica.call("provider create keyless --type generic-oauth2")
        replica.call(
            "provider refresh configure keyless --credential-key KEYLESS_TOKEN --strategy oauth2-client-credentials"
            f" --token-url {IDP}/token --material client_id=keyless --material identity=cluster --wait"
        )
    if replica.has_model_gateways:
        replica.call("provider create corp --type openai --credential OPENAI_API_KEY=corp-key")
        replica.call(
            "inference set corp.local --provider corp --model chat --url https://gateway.example.com/v1"
            " --header X-Team:sales"
        )
        replica.call("sandbox create fenced --provider corp --allow-host fenced.example.com")
        # The issuer refuses a valid, reusable token for as long as this release runs.
        replica.issuer.refused.add("blocked")
        replica.add_grant("blocked", wait="", replay="reusable")
        eventually("the block", lambda: replica.refresh("blocked")["verdict"] == "needs-reauthorization")
    if replica.keeps_replaced_tokens:
        replica.add_grant("replaced")
        replica.call("provider update replaced --credential refresh_token=successor-0")
        eventually("the new grant", lambda: "successor" in replica.issuer.mints)
    if replica.has_key_commands:
        replica.call("provider create two --type openai --credential OPENAI_API_KEY=vendor-key")
        replica.call(
            "provider update two --credential OTHER_KEY=other-key --config server.OTHER_KEY=https://other.example.com/v1"
            " --config server.OPENAI_API_KEY=https://api.openai.com/v1"
        )
        replica.call("provider create resource --type azure-openai --config resource=contoso --credential AZURE_OPENAI_API_KEY=k")
    if replica.has_backends:
        replica.call("client create backend --backend --connector crm --provider model")
        replica.call("provider create tools --type mcp --config MCP_HOST=tools.example --credential MCP_ACCESS_TOKEN=t")
        replica.call("sandbox create ruled")
        replica.call("sandbox attach ruled tools --allow-tool get_* --deny-tool get_secret")
    if replica.has_user_keys:
        replica.call("connector create own --type openai")
        replica.call("connector set-key own --user u-1 --key user-key")
        replica.call("sandbox create keyed --user u-1 --provider own")
    if replica.has_people:
        replica.call("person add alice --role editor@team --out personal-token")
    if deletes:
        replica.add_grant("revoked")
        replica.call("provider delete revoked --revoke --wait")
        replica.call("keys rotate --wait")


def journalled(replica: Replica) -> int:
    return sum(f.stat().st_size for f in (replica.data_dir / "journal").glob("*.mint"))


def kill_during_a_mint(replicas: list[Replica], issuer: Issuer) -> Replica:
    """Returns the replica whose journal has the only copy of the answer."""
    issuer.holds = "journalled"
    replicas[0].call("provider rotate journalled")
    eventually("the request arrives", issuer.held.is_set)
    [owner] = [replica for replica in replicas if journalled(replica)]
    sending = journalled(owner)
    # Lets the stores write what is pending.
    time.sleep(2)
    # The settings take a new log file beyond the limit below.
    padding = " ".join(f"--config x-note{n}={'x' * 900}" for n in range(5))
    owner.call(f"provider create late --type openai --credential OPENAI_API_KEY=late-key {padding}")
    # A journal file fits into this limit. Each write to the store fails.
    assert owner.process is not None
    resource.prlimit(owner.process.pid, resource.RLIMIT_FSIZE, (4096, 4096))
    for replica in replicas:
        if replica is not owner:
            replica.kill()
    issuer.released.set()
    process = owner.process
    eventually("the answer is in the journal", lambda: journalled(owner) > sending or process.poll() is not None)
    owner.kill()
    if journalled(owner) <= sending:
        raise RuntimeError(f"the replica ended before it had the answer; run this again\n{''.join(owner.log[-9:])}")
    return owner


def write_cluster(program: Path, home: Path, size: int) -> None:
    home.mkdir()
    with ExitStack() as stack:
        issuer = Issuer()
        stack.callback(issuer.close)
        replicas = start(program, home, size, issuer, stack)
        first = replicas[0]
        fill(first, deletes=size > 1)
        audit = first.call("audit export").stdout.splitlines()
        expected = {
            "providers": first.json("provider list --all-workspaces")["providers"],
            "audit": [json.loads(line) for line in audit],
            "has_user_keys": first.has_user_keys,
            "has_people": first.has_people,
        }
        if not first.is_first_release:
            first.call("cluster backup --out backup")
        owner = kill_during_a_mint(replicas, issuer)
        expected |= {"mints": issuer.mints, "owner": owner.data_dir.name}
        (home / "expected.json").write_text(json.dumps(expected))
    for unused in [*home.glob("*.join"), *home.glob("*.log"), home / "sandbox-token", home / "evermint.toml"]:
        unused.unlink()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the commit of the release")
    parser.add_argument("program", type=Path, help="evermint, built from that commit")
    args = parser.parse_args()
    path = HERE / "golden" / f"{args.commit}.tar.gz"
    with tempfile.TemporaryDirectory() as home:
        for name, size in (("one", 1), ("three", 3)):
            write_cluster(args.program.resolve(), Path(home, name), size)
        with tarfile.open(path, "w:gz") as archive:
            for name in ("one", "three"):
                archive.add(Path(home, name), name)
    print(f"wrote {path}")


if __name__ == "__main__":
    main()

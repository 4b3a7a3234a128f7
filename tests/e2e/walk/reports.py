"""Compares each statement in a command's output with the state at the cluster and at the issuer."""

import re
from dataclasses import dataclass

from rules import check


@dataclass
class Command:
    """What a statement leaves implicit: the workspace that the command printed, and the user that it named."""

    workspace: str
    user: str | None


def exists(world, kind, name, workspace):
    collection = {"provider": "providers", "route": "routes", "sandbox": "sandboxes"}[kind]
    response = world.cluster.api("GET", f"{collection}/{name}?workspace={workspace}&consistent=true")
    return response.get("error") != "not-found"


def is_absent(world, command, kind, name):
    return not exists(world, kind, name, command.workspace)


def is_stored(world, command, kind, name):
    return exists(world, kind, name, command.workspace)


def is_disconnected(world, _command, user):
    return user not in world.connected_users()


def is_grant_revoked(world, command, provider):
    if command.user:
        # The cluster forgets the user of a revoked grant, so the statement names the connector. It can be about any of the
        # user's logins.
        holder = world.users[command.user]
        return any(grant.is_revoked for grant in [holder.grant, *holder.replaced])
    return world.deleted[provider].grant.is_revoked


def is_token_revoked(world, _command, generation):
    # The walk knows only the tokens that it has read.
    token = world.machine_tokens.get(int(generation))
    return token is None or token in world.issuer.revoked_tokens


def is_pending(world, _command, provider):
    refreshes = world.cluster.api("GET", "refreshes")["refreshes"]
    return any(entry["provider"] == provider and entry["change_pending"] for entry in refreshes)


STATEMENTS = {
    r"(provider|route|sandbox) (\S+) deleted": is_absent,
    r"there was no (provider|route|sandbox) (\S+)": is_absent,
    r"(provider|route|sandbox) (\S+) (?:created|updated|set)\b.*": is_stored,
    r"connection (\S+) deleted": is_disconnected,
    r"grant of (\S+)/TOKEN was revoked at the issuer": is_grant_revoked,
    r"value of machine/TOKEN was revoked at the issuer \(generation (\d+)\)": is_token_revoked,
    r"provider (\S+) is unchanged so far: the change is pending": is_pending,
}


def check_report(world, line, result):
    named = re.search(r"^cluster: .*, workspace (\S+)$", result.stderr, re.MULTILINE)
    user = re.search(r"--user=(\S+)", line)
    command = Command(named[1] if named else "default", user[1] if user else None)
    for statement in result.stdout.splitlines():
        for pattern, holds in STATEMENTS.items():
            if found := re.fullmatch(pattern, statement):
                check("the report matches the state", holds(world, command, *found.groups()), f"{line}: {statement}")

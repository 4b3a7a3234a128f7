#!/usr/bin/env python3
"""Records the public interface of a release, or checks that the current one contains that of the last release.

An interface is a set of facts, one line each. A new fact passes. One that disappears or changes needs an entry in
interface/intended.toml.
"""

from __future__ import annotations

import argparse
import fnmatch
import re
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from pathlib import Path

import facts
from answers import answers
from harness import HERE, LAST_RELEASE, ROOT, program_under_test, run, target_dir

RECORDS = HERE / "interface"


def observe(args: argparse.Namespace) -> set[str]:
    found = {*facts.commands(args.program), *answers(args.program), *facts.library(args.rustdoc)}
    for chart in (args.source / "deploy").rglob("Chart.yaml"):
        found.update(facts.chart(chart.parent))
    return found


def record(args: argparse.Namespace) -> None:
    found = observe(args) | set(facts.names(args.program, args.source / "docs"))
    # A field with a type implies the field.
    found -= {fact.rsplit(" ", 1)[0] for fact in found if re.search(r" \$\S* \w+$", fact)}
    (RECORDS / f"{args.record}.txt").write_text("".join(f"{fact}\n" for fact in sorted(found)))
    # The example file without its comments, and with the settings that it shows only in comments.
    example = (args.source / "deploy" / "evermint.toml").read_text()
    lines = re.findall(r"^(?:# )?(\[[a-z]+\]|[a-z_]+ = .+)$", example, flags=re.MULTILINE)
    (RECORDS / f"{args.record}.toml").write_text("\n".join(lines) + "\n")
    run("buf", "build", args.proto, "--exclude-source-info", "--output", RECORDS / f"{args.record}.binpb")


def missing_facts(args: argparse.Namespace) -> Iterable[str]:
    found = observe(args)
    code = args.program.read_bytes()
    recorded = set((RECORDS / f"{LAST_RELEASE}.txt").read_text().splitlines())
    variables = {fact.rsplit(" ", 1)[1] for fact in found if fact.startswith("variable ")}

    def holds(fact: str) -> bool:
        kind, rest = fact.split(" ", 1)
        if fact in found or kind == "required":
            return True
        if kind == "variable":
            # No help shows the variable of a hidden option.
            option = rest.rsplit(" ", 1)[0]
            return not {f"option {option}", f"option {option}=VALUE"} & found
        if kind in ("command", "option"):
            return facts.accepts(args.program, rest)
        # The program derives most variables from the names of its settings, so only its help has them in one piece.
        return kind == "name" and (rest in variables or rest.encode() in code)

    yield from (f"- {fact}" for fact in sorted(recorded) if not holds(fact))
    # The one kind of addition that breaks a program.
    for fact in sorted(found - recorded):
        kind, rest = fact.split(" ", 1)
        if kind == "required" and f"command {rest.split(':')[0]}" in recorded:
            yield f"+ {fact}"


def refused_settings(program: Path) -> Iterable[str]:
    example = RECORDS / f"{LAST_RELEASE}.toml"
    with tempfile.TemporaryDirectory() as home:
        done = run(program, "cluster", "init", "--config", example, "--data-dir", home, check=False)
    if done.returncode != 0:
        yield f"settings: {done.stderr.strip()}"


def broken_messages(proto: Path) -> Iterable[str]:
    rules = '{"version": "v2", "breaking": {"use": ["PACKAGE"]}}'
    with tempfile.TemporaryDirectory() as home:
        image = Path(home, "current.binpb")
        run("buf", "build", proto, "--output", image)
        done = run("buf", "breaking", image, "--against", RECORDS / f"{LAST_RELEASE}.binpb", "--config", rules, check=False)
    if done.returncode != 0:
        yield from (f"proto: {line}" for line in (done.stdout + done.stderr or "buf failed").splitlines())


def unexplained(changes: list[str]) -> Iterable[str]:
    """The changes that no entry of intended.toml has, and the patterns there that match none."""
    explained = set()
    for entry in tomllib.loads((RECORDS / "intended.toml").read_text()).get("break", []):
        for pattern in entry["changes"]:
            # Facts contain brackets, so only `*` and `?` are wildcards.
            matched = fnmatch.filter(changes, pattern.replace("[", "[[]"))
            explained.update(matched)
            if not matched:
                yield f"no such change: {pattern} ({entry['reason']})"
    yield from (change for change in changes if change not in explained)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", metavar="COMMIT", help="record a release, instead of checking")
    parser.add_argument("--program", type=Path, default=program_under_test())
    parser.add_argument("--rustdoc", type=Path, default=target_dir() / "doc" / "evermint_client")
    parser.add_argument("--source", type=Path, default=ROOT, help="has docs/, deploy/ and proto/")
    args = parser.parse_args()
    args.program, args.proto = args.program.resolve(), args.source / "proto"
    if args.record:
        record(args)
        return
    changes = [*missing_facts(args), *refused_settings(args.program), *broken_messages(args.proto)]
    problems = list(unexplained(changes))
    print(*problems, f"{len(changes)} breaks since {LAST_RELEASE}: {len(problems)} need an explanation", sep="\n")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()

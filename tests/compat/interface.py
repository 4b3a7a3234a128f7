#!/usr/bin/env python3
"""Records the public interface of a release, or checks that the current one contains those of all releases.

An interface is a set of facts, one line each. A fact that disappears or changes fails the check; a new one passes.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

import facts
import records
from answers import answers
from harness import HERE, ROOT, program_under_test, run, target_dir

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
    records.write_newest(RECORDS, args.record, found)
    # The example file without its comments, and with the settings that it shows only in comments.
    example = (args.source / "deploy" / "evermint.toml").read_text()
    lines = re.findall(r"^(?:# )?(\[[a-z]+\]|[a-z_]+ = .+)$", example, flags=re.MULTILINE)
    (RECORDS / f"{args.record}.toml").write_text("\n".join(lines) + "\n")
    run("buf", "build", args.proto, "--exclude-source-info", "--output", RECORDS / f"{args.record}.binpb")


def missing_facts(args: argparse.Namespace) -> Iterable[str]:
    found = observe(args)
    code = args.program.read_bytes()
    releases = records.read_all(RECORDS)
    # A command that has become a hidden alias still has its help.
    for recorded in releases.values():
        for line in re.findall(r"^argument (evermint .*): 1$", "\n".join(sorted(recorded)), re.MULTILINE):
            if f"command {line}" not in found and facts.accepts(args.program, line):
                found.update(facts.commands(args.program, *line.split()[1:]))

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

    for commit, recorded in releases.items():
        yield from (f"{commit}: missing or changed: {fact}" for fact in sorted(recorded) if not holds(fact))
        # The one kind of addition that breaks a program.
        for fact in sorted(found.difference(recorded)):
            kind, rest = fact.split(" ", 1)
            if kind == "required" and f"command {rest.split(':')[0]}" in recorded:
                yield f"{commit}: newly {fact}"


def refused_settings(program: Path) -> Iterable[str]:
    for path in sorted(RECORDS.glob("*.toml")):
        with tempfile.TemporaryDirectory() as home:
            done = run(program, "cluster", "init", "--config", path, "--data-dir", home, check=False)
        if done.returncode != 0:
            yield f"{path.name}: {done.stderr.strip()}"


def broken_messages(proto: Path) -> Iterable[str]:
    rules = '{"version": "v2", "breaking": {"use": ["PACKAGE"]}}'
    for path in sorted(RECORDS.glob("*.binpb")):
        with tempfile.TemporaryDirectory() as home:
            image = Path(home, "current.binpb")
            run("buf", "build", proto, "--output", image)
            done = run("buf", "breaking", image, "--against", path, "--config", rules, check=False)
        if done.returncode != 0:
            yield f"{path.stem}: {(done.stdout + done.stderr).strip()}"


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
    problems = [*missing_facts(args), *refused_settings(args.program), *broken_messages(args.proto)]
    print("\n".join(problems) or "the interfaces of all releases are there")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()

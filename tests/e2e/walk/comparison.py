"""Runs the same random scripts on two builds, and compares exit codes and which secret reaches which host.

Each difference is a break, unless intended.py lists it with the wrong result that it corrects.
"""

import argparse
import itertools
import sys
import tempfile
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from subprocess import CompletedProcess

from hosts import Hosts
from intended import INTENDED
from issuer import Issuer
from release import PLACEHOLDER, Reach, Release
from scripts import CLIENT_SECRET, EXPORT, Author, Command

# Most commands have to work, or the scripts would compare only error paths.
ACCEPTED_SHARE_MIN = 0.6

NO_COMMAND = CompletedProcess((), 0, "", "")


@dataclass
class Outcome:
    """What one build made of a command, with the places that secrets could reach before and after it."""

    result: CompletedProcess
    before: set
    after: set
    ever: frozenset = frozenset()  # at any time before the command


@dataclass
class Difference:
    """The builds differ in the last command of `script`: in its exit code, or else in `reach`."""

    script: list[Command]
    old: Outcome
    new: Outcome
    reach: Reach | None = None

    @property
    def is_gained(self):
        return self.reach in self.new.after

    @property
    def is_lost(self):
        return self.reach in self.old.after

    def __str__(self):
        if self.reach:
            return f"only in the {'new' if self.is_gained else 'old'} build, {self.reach}"
        old, new = self.old.result, self.new.result
        message = (new.stderr + old.stderr).partition("error: ")[2].partition("\n")[0]
        return f"the exit code was {old.returncode} and is {new.returncode}: {message}"


class Comparison:
    def __init__(self, old, new, hosts):
        self.builds = old, new
        self.hosts = hosts
        self.workspaces = (f"script-{n}" for n in itertools.count())
        version = old.version()
        self.intended = [rule for release, rules in INTENDED.items() if release > version for rule in rules]

    def find_break(self, script, counts):
        for difference in self.differences(script, counts):
            rule = next((rule for rule in self.intended if rule(difference)), None)
            if not rule:
                return difference
            counts[rule] += 1
        return None

    def differences(self, script, counts):
        """Runs a script in a new workspace, until it ends or the builds disagree on an exit code."""
        self.enter_workspace()
        sandboxes = []
        old = new = Outcome(None, set(), set())
        for length, step in enumerate(script, 1):
            results = [self.builds[0].run(step.before_declared_names()), self.builds[1].run(step)]
            codes = {result.returncode for result in results}
            if step.words[:2] == ("sandbox", "create") and codes == {0}:
                sandboxes.append(step.words[2])
            old, new = (
                Outcome(result, last.after, {reach for name in sandboxes for reach in build.allowed(name)}, last.ever | last.after)
                for build, result, last in zip(self.builds, results, (old, new), strict=True)
            )
            counts.update(commands=1, accepted=int(codes == {0}), allowed=len(old.after | new.after))

            if len(codes) > 1:
                yield Difference(script[:length], old, new)
                return
            for reach in sorted((old.after ^ new.after) - (old.before ^ new.before)):
                yield Difference(script[:length], old, new, reach)

        for sandbox in sandboxes:
            yield from self.differences_at_hosts(script, sandbox, old.after ^ new.after, counts)
        yield from self.differences_after_export(script, sandboxes, (old, new), counts)

    def differences_after_export(self, script, sandboxes, outcomes, counts):
        """`before` is what a build allows in the script's workspace, and `after` what it allows in the copy."""
        old, new = (
            Outcome(result, here.after, there, here.ever)
            for here, (result, there) in zip(outcomes, (build.allowed_after_export(sandboxes) for build in self.builds), strict=True)
        )
        counts.update(exports=1)
        script = [*script, EXPORT]
        if old.result.returncode != new.result.returncode:
            yield Difference(script, old, new)
            return
        for reach in sorted((old.after ^ new.after) - (old.before ^ new.before)):
            yield Difference(script, old, new, reach)

    def differences_at_hosts(self, script, sandbox, known, counts):
        """Two agents can treat the same bundle differently."""
        old, new = (Outcome(NO_COMMAND, set(), build.received(sandbox, self.hosts)) for build in self.builds)
        counts.update(received=len(old.after | new.after))

        # A route that only one build serves has been judged, and takes the secrets in its headers along.
        routes = Counter(reach._replace(secret="") for reach in known if reach.way != PLACEHOLDER)
        for reach in sorted((old.after ^ new.after) - known):
            if routes[reach._replace(secret="")] != 1:
                yield Difference(script, old, new, reach)

    def enter_workspace(self):
        workspace = next(self.workspaces)
        for build in self.builds:
            build.workspace = workspace
            (build.directory / "vendor.yaml").write_text(self.hosts.profile())
            build.require("provider profile import vendor.yaml")

    def shrink(self, found):
        """Leaves out each command that the difference does not need."""
        for index in reversed(range(len(found.script) - 1)):
            shorter = self.find_break(found.script[:index] + found.script[index + 1 :], Counter())
            if str(shorter) == str(found):
                found = shorter
        return found


def compare(comparison, issuer, args):
    counts = Counter()
    for seed in range(args.seed, args.seed + args.seeds):
        script = Author(seed, comparison.hosts, issuer).write(args.steps)
        if found := comparison.find_break(script, counts):
            counts.update(breaks=1)
            found = comparison.shrink(found) if args.shrink else found
            print(f"seed {seed}: {found}", *found.script, sep="\n    ")

    for rule in comparison.intended:
        print(f"intended, {counts[rule]} times: {' '.join(rule.__doc__.split())}")
    print(
        f"{counts['breaks']} of {args.seeds} scripts break. Compared: {counts['commands']} exit codes "
        f"({counts['accepted']} of them 0), {counts['allowed']} destinations in bundles, "
        f"{counts['received']} secrets that hosts received, and {counts['exports']} exports."
    )
    if counts["breaks"]:
        sys.exit("to shorten a script, add: --seed N --seeds 1 --shrink")
    if args.seeds >= 10 and (counts["accepted"] < ACCEPTED_SHARE_MIN * counts["commands"] or not counts["received"]):
        sys.exit("too little was compared")


def main():
    parser = argparse.ArgumentParser(prog="tests/e2e/walk/compare", description=__doc__)
    parser.add_argument("old", type=Path, help="the program of an earlier release")
    parser.add_argument("new", type=Path, help="the program to check")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="the number of scripts")
    parser.add_argument("--steps", type=int, default=8, help="the number of changes in each script")
    parser.add_argument("--shrink", action="store_true", help="shorten each script that breaks")
    args = parser.parse_args()

    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Issuer(revokes_accounts=False)) as issuer,
        closing(Hosts()) as hosts,
        closing(Release(args.old.resolve(), Path(directory, "old"), range(7100, 7103))) as old,
        closing(Release(args.new.resolve(), Path(directory, "new"), range(7200, 7203))) as new,
    ):
        issuer.client_secrets["machine"] = [CLIENT_SECRET]
        old.start()
        new.start()
        compare(Comparison(old, new, hosts), issuer, args)


if __name__ == "__main__":
    main()

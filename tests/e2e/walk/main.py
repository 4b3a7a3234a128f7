"""Runs seeded random walks over commands against three replicas, and shrinks a walk that breaks a rule.

A seed fixes the commands, but not the timing of the processes, so a race may need several runs to show again.
"""

import argparse
import random
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from deployment import Deployment
from hosts import Hosts
from issuer import Issuer
from rules import Violation
from steps import WEIGHTS, recover_and_mint
from world import World


def walk(seed, numbers, trace=lambda _: None):
    """Returns the first violation, if there is one, and the steps that ran."""
    taken = []
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Issuer(revokes_accounts=seed % 2 == 0)) as issuer,
        closing(Hosts()) as hosts,
        closing(Deployment(Path(directory))) as cluster,
    ):
        world = World(cluster, issuer, hosts, trace)
        world.set_up()
        try:
            for number in numbers:
                taken.append(number)
                take_step(world, seed, number)

            world.random = random.Random(seed)
            recover_and_mint(world)
            world.check_safety()
            world.check_logs()
        except Violation as violation:
            return violation, taken
    return None, taken


def take_step(world, seed, number):
    # Each step has its own generator, so leaving one out does not change which steps the others are.
    world.random = random.Random(f"{seed}:{number}")
    [step] = world.random.choices(list(WEIGHTS), list(WEIGHTS.values()))
    world.trace(f"{number}: {step.__name__}")

    step(world)
    if world.is_healthy:
        world.recover()
    world.check_safety()


def shrink(seed, numbers, rule, budget):
    """Removes halves, quarters and finally single steps, as long as the same rule breaks."""
    chunk = max(len(numbers) // 2, 1)
    start = 0
    for _ in range(budget):
        if start >= len(numbers):
            if chunk == 1:
                break
            chunk //= 2
            start = 0

        violation, taken = walk(seed, numbers[:start] + numbers[start + chunk :])
        if violation and violation.rule == rule:
            numbers = taken
        else:
            start += chunk
    return numbers


def main():
    parser = argparse.ArgumentParser(prog="tests/e2e/walk/run", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of walks")
    parser.add_argument("--steps", type=int, default=40, help="the length of each walk")
    parser.add_argument("--only", type=int, nargs="*", help="run only these steps")
    parser.add_argument("--shrink", type=int, default=40, metavar="RUNS", help="the budget for shrinking; 0 for none")
    parser.add_argument("--verbose", action="store_true", help="print each command")
    args = parser.parse_args()

    numbers = list(range(args.steps)) if args.only is None else args.only
    for seed in range(args.seed, args.seed + args.seeds):
        violation, taken = walk(seed, numbers, print) if args.verbose else walk(seed, numbers)
        print(f"seed {seed}: {violation or 'passed'}")
        if violation:
            shortest = " ".join(map(str, shrink(seed, taken, violation.rule, args.shrink)))
            sys.exit(f"to repeat it: {parser.prog} --verbose --shrink 0 --seed {seed} --only {shortest}")


if __name__ == "__main__":
    main()

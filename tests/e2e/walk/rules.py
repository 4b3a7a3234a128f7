"""How a walk reports that a rule is broken."""

import time

SETTLE_SECONDS = 120


class Violation(Exception):
    def __init__(self, rule, details):
        super().__init__(f"{rule}: {details}")
        self.rule = rule


def check(rule, holds, details):
    if not holds:
        raise Violation(rule, details)


def eventually(rule, find_problem):
    deadline = time.monotonic() + SETTLE_SECONDS
    while problem := find_problem():
        check(rule, time.monotonic() < deadline, problem)
        time.sleep(0.1)

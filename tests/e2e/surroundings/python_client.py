"""A program that keeps reading a key with one method of the Python package, and prints each value."""

import asyncio
import sys
import time
from contextlib import contextmanager

from evermint import RefusedError, TokenSource

source = TokenSource("followed", max_age=1)


@contextmanager
def unless_suspended():
    """A single read is refused between a restore and the resume."""
    try:
        yield
    except RefusedError as error:
        if "the cluster was restored" not in str(error):
            raise


def token() -> None:
    while True:
        with unless_suspended():
            print(source.token().value, flush=True)
        time.sleep(0.5)


def follow() -> None:
    for found in source.follow():
        print(found.value, flush=True)


async def async_token() -> None:
    while True:
        with unless_suspended():
            print((await source.async_token()).value, flush=True)
        await asyncio.sleep(0.5)


async def async_follow() -> None:
    async for found in source.async_follow():
        print(found.value, flush=True)


if __name__ == "__main__":
    method = {"token": token, "follow": follow, "async_token": async_token, "async_follow": async_follow}[sys.argv[1]]
    if running := method():
        asyncio.run(running)

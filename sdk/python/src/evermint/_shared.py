"""What sources share within a process, and what a forked child must not inherit."""

import asyncio
import contextlib
import importlib
import os
import threading
from weakref import WeakSet, WeakValueDictionary

# httpx and the standard library import these at the first request. A child that is forked while another thread imports
# a module waits forever for that module's lock, so they are imported with this package.
_LAZY_MODULES = [
    "anyio._backends._asyncio",
    "concurrent.futures.thread",
    "encodings.idna",
    "httpcore",
    "certifi",
    "sniffio",
]


class ProcessLock:
    """A lock that is free in a forked child, where the thread that held it does not exist."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        _locks.add(self)


def slots(owner: object, count: int, name: str = "") -> asyncio.Semaphore:
    """A semaphore of `owner` in the running event loop. It exists only while a task holds it or waits for it."""
    key = (id(owner), name, asyncio.get_running_loop())
    return _semaphores.setdefault(key, asyncio.Semaphore(count))


def _after_fork() -> None:
    for inherited in _locks:
        inherited.lock = threading.Lock()
    _semaphores.clear()


_locks: WeakSet[ProcessLock] = WeakSet()
_semaphores: WeakValueDictionary[tuple[int, str, asyncio.AbstractEventLoop], asyncio.Semaphore] = WeakValueDictionary()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
    for _module in _LAZY_MODULES:
        # Not every version of the libraries has each of them.
        with contextlib.suppress(ImportError):
            importlib.import_module(_module)

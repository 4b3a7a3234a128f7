"""Three replicas as processes, and what they cost."""

import asyncio
import os
import re
import signal
import ssl
import subprocess
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from .http import TLS_PORTS, request, request_json

T = TypeVar("T")

FIRST_PORT = 27100
WAIT_SECONDS = 600
# The chart makes one backup per day. This interval puts one into most periods of a run.
BACKUP_EVERY = "3m"


async def wait_for(what: str, probe: Callable[[], Awaitable[T | None]]) -> T:
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError):
            if found := await probe():
                return found
        await asyncio.sleep(0.2)
    raise RuntimeError(f"gave up waiting for {what}")


class Replica:
    def __init__(self, number: int) -> None:
        self.number = number
        self.api, self.peer, self.admin = (FIRST_PORT + 10 * number + n for n in range(3))
        self.process: subprocess.Popen[bytes] | None = None
        self.is_serving = False
        # What its processes had used when they were stopped.
        self.earlier_cpu_seconds = 0.0
        self.earlier_written_bytes = 0

    def proc_file(self, name: str) -> Path:
        assert self.process
        return Path(f"/proc/{self.process.pid}/{name}")

    def proc_number(self, name: str, field: str) -> int:
        found = re.search(rf"(?m)^{field}:\s*(\d+)", self.proc_file(name).read_text())
        return int(found[1]) if found else 0

    def memory_mib(self, field: str) -> float:
        return self.proc_number("status", field) / 1024 if self.process else 0

    def reset_peak_memory(self) -> None:
        if self.process:
            self.proc_file("clear_refs").write_text("5")

    def cpu_seconds(self) -> float:
        if not self.process:
            return self.earlier_cpu_seconds
        user, system = self.proc_file("stat").read_text().rpartition(")")[2].split()[11:13]
        return self.earlier_cpu_seconds + (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def written_bytes(self) -> int:
        """The bytes that it has passed to `write` for files.

        `wchar` includes sockets, and `write_bytes` counts a whole page for each small append. A thread
        writes mostly to one of the two, so the smaller figure of each thread is close.
        """
        if not self.process:
            return self.earlier_written_bytes
        total = self.proc_number("io", "wchar")
        for thread in self.proc_file("task").iterdir():
            with suppress(OSError):
                name = f"task/{thread.name}/io"
                total -= max(0, self.proc_number(name, "wchar") - self.proc_number(name, "write_bytes"))
        return self.earlier_written_bytes + total


class Cluster:
    def __init__(self, program: Path, directory: Path, options: list[str]) -> None:
        self.program, self.directory, self.options = program, directory, options
        self.replicas = [Replica(number) for number in range(3)]
        self.variables = {"HOME": str(directory), "PATH": os.environ["PATH"]}

    def use_chart_settings(self) -> None:
        """Turns on TLS for the API, and scheduled backups."""
        new_certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        for options in (
            "-subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
            """-subj /CN=api -keyout api.key -out api.crt -CA ca.crt -CAkey ca.key
               -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE""",
        ):
            subprocess.run(f"{new_certificate} {options}".split(), cwd=self.directory, check=True, capture_output=True)
        context = ssl.create_default_context(cafile=self.directory / "ca.crt")
        TLS_PORTS.update({replica.api: context for replica in self.replicas})
        self.variables["EVERMINT_TLS_CA"] = "ca.crt"

        (self.directory / "backups").mkdir()
        backups = f"--backup-directory backups --backup-every {BACKUP_EVERY} --backup-keep 1"
        self.options = [*f"--api-tls-cert api.crt --api-tls-key api.key {backups}".split(), *self.options]

    def cpu_seconds(self) -> float:
        return sum(replica.cpu_seconds() for replica in self.replicas)

    def client_variables(self) -> dict[str, str]:
        urls = (f"{'https' if replica.api in TLS_PORTS else 'http'}://127.0.0.1:{replica.api}" for replica in self.serving())
        gateways = ",".join(urls)
        return self.variables | ({"EVERMINT_GATEWAY": gateways} if gateways else {})

    def spawn_client(self, name: str, words: list[str], program: Path | None = None) -> subprocess.Popen[bytes]:
        """Starts a command that keeps running. The caller has to end it."""
        with (self.directory / f"{name}.log").open("a") as log:
            command: list[str | Path] = [program or self.program, *words]
            return subprocess.Popen(command, cwd=self.directory, env=self.client_variables(), stdout=log, stderr=log)

    def serving(self) -> list[Replica]:
        return [replica for replica in self.replicas if replica.is_serving]

    async def run(self, *words: str, expected_code: int = 0) -> str:
        """Runs a command of the program, and returns its output."""
        process = await asyncio.create_subprocess_exec(
            self.program,
            *words,
            cwd=self.directory,
            env=self.client_variables(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        output, errors = await process.communicate()
        if process.returncode != expected_code:
            raise RuntimeError(f"evermint {' '.join(words)}: exit code {process.returncode}: {errors.decode()[:500]}")
        return output.decode()

    def spawn(self, replica: Replica) -> None:
        peers = ",".join(f"127.0.0.1:{other.peer}" for other in self.replicas)
        command = f"""serve --data-dir replica-{replica.number} --kek-file kek --insecure-loopback --issuers-allow-loopback
            --api-listen 127.0.0.1:{replica.api} --peer-listen 127.0.0.1:{replica.peer} --admin-listen 127.0.0.1:{replica.admin}
            --peers {peers} --bootstrap-expect 3"""
        with (self.directory / f"replica-{replica.number}.log").open("a") as log:
            arguments = [str(self.program), *command.split(), *self.options]
            replica.process = subprocess.Popen(arguments, cwd=self.directory, env=self.variables, stdout=log, stderr=log)

    async def start(self, replica: Replica) -> None:
        self.spawn(replica)
        await wait_for(f"replica {replica.number}", lambda: request(replica.admin, "/readyz"))
        replica.is_serving = True

    async def stop(self, replica: Replica, how: signal.Signals) -> None:
        """A load balancer learns of SIGTERM beforehand. After SIGKILL, readers find out by themselves."""
        assert replica.process
        process = replica.process
        replica.earlier_cpu_seconds, replica.earlier_written_bytes = replica.cpu_seconds(), replica.written_bytes()
        replica.process, replica.is_serving = None, how == signal.SIGKILL

        process.send_signal(how)
        await asyncio.to_thread(process.wait)
        replica.is_serving = False

    async def status(self) -> Any:
        return await wait_for("the status", lambda: request_json(self.serving()[0].api, "/v1/cluster"))

    async def healthy_leader(self) -> Replica:
        """Waits until a voter may fail, and all replicas own shards."""

        async def leader() -> Replica | None:
            status = await self.status()
            members = status["replicas"]
            if status.get("tolerated_failures") != 1 or not all(m["shards"] and not m["problem"] for m in members):
                return None
            address = next(m["api_address"] for m in members if m["id"] == status["leader"])
            return next(replica for replica in self.replicas if address.endswith(f":{replica.api}"))

        return await wait_for("a healthy cluster", leader)

    async def healthy_follower(self) -> Replica:
        leader = await self.healthy_leader()
        return next(replica for replica in self.replicas if replica is not leader)

    def close(self) -> None:
        for replica in self.replicas:
            if replica.process:
                replica.process.kill()
                replica.process.wait()

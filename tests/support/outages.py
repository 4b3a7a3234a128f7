"""Things around a cluster that a test can break for all replicas at once. They need root, in namespaces of their own."""

import contextlib
import os
import signal
import socket
import struct
import subprocess
import threading


@contextlib.contextmanager
def frozen(process):
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def changed(target, name, value):
    previous = getattr(target, name)
    setattr(target, name, value)
    try:
        yield
    finally:
        setattr(target, name, previous)


class LogCollector:
    """A process that copies a named pipe to a file. Pass `writer` to other processes as their standard error."""

    def __init__(self, directory):
        self.pipe, self.file = directory / "log.pipe", directory / "collected.log"
        os.mkfifo(self.pipe)
        self._start()
        self.writer = os.open(self.pipe, os.O_WRONLY)

    def _start(self):
        with open(self.pipe, "r+b", buffering=0) as pipe, open(self.file, "ab") as file:
            self.process = subprocess.Popen(["cat"], stdin=pipe, stdout=file)

    def text(self):
        return self.file.read_text()

    @contextlib.contextmanager
    def stalled(self):
        with frozen(self.process):
            filler = os.open(self.pipe, os.O_WRONLY | os.O_NONBLOCK)
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(filler, b"\n")
            os.close(filler)
            yield

    @contextlib.contextmanager
    def closed(self):
        self.process.kill()
        self.process.wait()
        try:
            yield
        finally:
            self._start()


class NameServers:
    """Two name servers that resolve every name to 127.0.0.1. Inside `with`, glibc uses them with its default options."""

    ADDRESSES = ("127.0.0.53", "127.0.0.54")
    SERVER_FAILURE = 2

    def __init__(self, directory):
        self.directory, self.silent, self.status = directory, (), 0
        for address in self.ADDRESSES:
            server = socket.socket(type=socket.SOCK_DGRAM)
            server.bind((address, 53))
            threading.Thread(target=self._serve, args=[server, address], daemon=True).start()

    def __enter__(self):
        servers = "".join(f"nameserver {address}\n" for address in self.ADDRESSES)
        for name, text in [("resolv.conf", servers), ("nsswitch.conf", "hosts: dns\n")]:
            (self.directory / name).write_text(text)
            subprocess.run(["mount", "--bind", self.directory / name, f"/etc/{name}"], check=True)
        return self

    def __exit__(self, *_):
        subprocess.run(["umount", "/etc/resolv.conf", "/etc/nsswitch.conf"], check=True)

    def first_dead(self):
        return changed(self, "silent", self.ADDRESSES[:1])

    def hanging(self):
        return changed(self, "silent", self.ADDRESSES)

    def failing(self):
        return changed(self, "status", self.SERVER_FAILURE)

    def _serve(self, server, address):
        """The messages are those of RFC 1035, section 4.1."""
        while True:
            query, client = server.recvfrom(512)
            if address in self.silent:
                continue
            name_end = query.index(0, 12) + 1
            (record_type,) = struct.unpack_from("!H", query, name_end)
            has_record = record_type == 1 and self.status == 0

            response = query[:2] + struct.pack("!5H", 0x8180 | self.status, 1, has_record, 0, 0) + query[12 : name_end + 4]
            if has_record:
                response += struct.pack("!3HIH", 0xC00C, 1, 1, 30, 4) + socket.inet_aton("127.0.0.1")
            server.sendto(response, client)


class RemoteDirectory:
    """A FUSE mount at `path`, which can hang like a network file system. The test itself uses `store`."""

    def __init__(self, path):
        self.path, self.store = path, path.with_suffix(".store")
        self.path.mkdir()
        self.store.mkdir()
        uncached = "attr_timeout=0,entry_timeout=0"
        self.process = subprocess.Popen(["bindfs", "-f", "-o", uncached, self.store, self.path])

    def hanging(self):
        return frozen(self.process)

    @contextlib.contextmanager
    def failing(self):
        """The directory is empty and read-only."""
        subprocess.run(["mount", "-t", "tmpfs", "-o", "ro", "tmpfs", self.path], check=True)
        try:
            yield
        finally:
            subprocess.run(["umount", "--lazy", self.path], check=True)


@contextlib.contextmanager
def lost_connections(server_port):
    """Drops all packets of the open connections to a port, as a NAT does that has forgotten them. New ones work."""
    listing = subprocess.check_output(["ss", "-Htn", "state", "established", f"dport = :{server_port}"], text=True)
    ports = ", ".join(line.split()[2].rpartition(":")[2] for line in listing.splitlines())
    assert ports, "no connection is open"

    table = f"table ip lost_{server_port}"
    rules = f"""{table} {{
        chain in {{
            type filter hook input priority 0
            tcp sport {{ {ports} }} tcp dport {server_port} drop
            tcp dport {{ {ports} }} tcp sport {server_port} drop
        }}
    }}"""
    subprocess.run(["nft", "--file", "-"], input=rules, text=True, check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", f"delete {table}"], check=True)

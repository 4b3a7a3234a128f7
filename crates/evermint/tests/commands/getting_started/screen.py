"""Runs a shell command at a terminal of 100 columns. Prints what stays on the screen, without what differs between runs."""

import contextlib
import fcntl
import os
import re
import struct
import subprocess
import sys
import termios

REPLACEMENTS = [
    # A line of progress is erased.
    (r"(?m)^.*\r\x1b\[K", ""),
    (re.escape(os.environ["HOME"]), "~"),
    (r"127\.0\.0\.1:\d+", "127.0.0.1:PORT"),
    (r"\b[0-9a-f]{8}-[0-9a-f-]{27}\b", "ID"),
    (r"\b(run|az|key-cat)-[0-9a-f]{12,16}\b", r"\1-ID"),
    (r"\b(evermint-client-|whsec_)\S+", "SECRET"),
    (r"evermint \d+\.\d+\.\d+", "evermint VERSION"),
    (r"\d+ bytes", "N bytes"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "DATE"),
    (r"\bin \d+ (s|min)\b|\b\d+ (s|min) ago\b|(?<=  )now\b|(?m:^now\b)|(?<=minted )now", "TIME"),
    (r"(?m)^ +TIME", "  TIME"),
    (r"shard \d+", "shard N"),
]

screen, terminal = os.openpty()
fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 50, 100, 0, 0))
streams = {"stdin": subprocess.DEVNULL, "stdout": terminal, "stderr": terminal}
shown = b""
with subprocess.Popen(["sh", "-c", sys.argv[1]], env=os.environ | {"NO_COLOR": "1"}, **streams) as shell:
    os.close(terminal)
    # Linux reports the end of the output as an error.
    with contextlib.suppress(OSError):
        while part := os.read(screen, 4096):
            shown += part

text = shown.decode().replace("\r\n", "\n")
for pattern, replacement in REPLACEMENTS:
    text = re.sub(pattern, replacement, text)

# The widths of a table's columns depend on its times, ports and paths.
text = re.sub(r"(?m)^(NAME .* CREATED|AT|TIME|CURRENT) .*\n(.+\n)*", lambda table: re.sub(" {2,}", "  ", table[0]), text)

sys.stdout.write(text)
if shell.returncode:
    sys.stdout.write(f"[exit code {shell.returncode}]\n")

"""kubectl for the tests. `exec` and `logs` need a kubelet, so they use the files of its stand-in in $HOME/pods."""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

KUBECTL = Path(__file__).absolute().parent / "conda/bin/kubectl"


def main(words):
    verb = words[2] if words[0] == "-n" else words[0]
    if verb not in ("exec", "logs"):
        os.execv(KUBECTL, [KUBECTL, *words])

    end = words.index("--") if "--" in words else len(words)
    parser = argparse.ArgumentParser()
    parser.add_argument("verb")
    parser.add_argument("pod")
    parser.add_argument("-n", dest="namespace", default="default")
    parser.add_argument("-c", dest="container")
    parser.add_argument("-i", dest="stdin", action="store_true")
    options = parser.parse_intermixed_args(words[:end])

    found = subprocess.check_output([KUBECTL, "-n", options.namespace, "get", "pod", options.pod, "-o", "json"])
    pod = json.loads(found)
    files = Path.home() / "pods" / pod["metadata"]["uid"]
    container = options.container or pod["spec"]["containers"][0]["name"]
    if verb == "logs":
        print((files / f"{container}.log").read_text(), end="")
        return 0
    command = ["sh", files / f"{container}.exec", *words[end + 1 :]]
    return subprocess.call(command, stdin=None if options.stdin else subprocess.DEVNULL)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

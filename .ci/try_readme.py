"""Runs the first two commands of README.md in the current clone, as a newcomer would. .ci/bare starts this.

It uses only the standard library, because nothing is installed yet.
"""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

_LAST_LINE = "Ctrl-C stops the cluster."
_TIMEOUT_S = 120


def read_commands() -> list[list[str]]:
    block = Path("README.md").read_text().partition("```console\n")[2].partition("```")[0]
    return [shlex.split(line, comments=True) for line in re.findall(r"^\$ (.*)", block, re.MULTILINE)]


def run(command: list[str]) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=_TIMEOUT_S).stdout


def read_greeting(cluster: subprocess.Popen[str]) -> str:
    assert cluster.stdout is not None
    text = ""
    for line in cluster.stdout:
        text += line
        if _LAST_LINE in line:
            return text
    sys.exit(f"the cluster did not start:\n{text}")


def deploy_through_follower(greeting: str) -> None:
    """Type the commands that the greeting suggests, with the address of a follower."""
    urls = dict(re.findall(r"^  (node-\d)  (http\S+)", greeting, re.MULTILINE))
    login, deploy, *_ = map(shlex.split, greeting.partition("Try:\n")[2].splitlines())
    hivemind = login[0]

    def ask(*words: str) -> Any:
        return json.loads(run([hivemind, *words, "-o", "json"]))

    run(login)
    ready = {node["id"] for node in ask("node", "ls") if node["status"] == "ready"}
    if len(ready) != 3 or ready != urls.keys():
        sys.exit(f"expected three ready nodes, got {sorted(ready)}")
    follower = min(ready - {ask("cluster", "status")["leader"]})
    login[login.index("--server") + 1] = urls[follower]
    run(login)
    print(run(deploy), end="")
    port = deploy[deploy.index("--port") + 1].partition(":")[0]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{urls[follower].rpartition(':')[0]}:{port}/", timeout=_TIMEOUT_S) as response:
        print(f"deployed through the follower {follower}; the app responds with {response.status}")


def try_cluster(command: list[str]) -> None:
    # A shell starts background jobs with SIGINT ignored, and children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            deploy_through_follower(read_greeting(cluster))
        finally:
            cluster.send_signal(signal.SIGINT)
            cluster.communicate(timeout=_TIMEOUT_S)
    if cluster.returncode != 0:
        sys.exit(f"the cluster ended with {cluster.returncode} after Ctrl-C")


def main() -> int:
    start, test = read_commands()
    print("$", shlex.join(start))
    try_cluster(start)
    print("$", shlex.join(test))
    began_s = time.monotonic()
    status = subprocess.call(test)
    print(f"{shlex.join(test)} exited with {status} after {time.monotonic() - began_s:.0f} s, including its install")
    return status


if __name__ == "__main__":
    sys.exit(main())

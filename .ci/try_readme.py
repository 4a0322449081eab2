"""Runs the first two commands of README.md and the demo's tour in the current clone, as a newcomer would.

.ci/bare starts this. It uses only the standard library, because nothing is installed yet.
"""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

_LAST_LINE = "Ctrl-C stops the cluster."
_TIMEOUT_S = 120
_POLL_S = 0.1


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


def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(_POLL_S)


def fetch(url: str) -> str:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=_TIMEOUT_S) as response:
        return str(response.read().decode())


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        sys.exit(f"{what}: expected {expected!r}, got {actual!r}")
    print(f"{what}: {actual}")


def take_tour(greeting: str) -> None:
    """Run the commands of the printed tour in their order, and check the effect of each."""
    nodes = {name: (url, pid) for name, url, pid in re.findall(r"  (node-\d)  (http\S+)  pid (\d+)", greeting)}
    site, dashboard = re.findall(r"(?:Site|Dashboard): +(\S+)", greeting)
    tour = greeting.partition("in a second terminal:\n")[2].partition("\n\n")[0]
    login, call, follow, kill, change, roll_back = filter(
        None, (shlex.split(line, comments=True) for line in tour.splitlines())
    )

    def ask(*words: str) -> Any:
        return json.loads(run([login[0], *words, "-o", "json"]))

    def expect_greeting(text: str) -> None:
        expect("the site", {fetch(site).splitlines()[0] for _ in range(6)}, {f"greeting: {text}"})

    expect_greeting("Hello")
    expect("the dashboard is a page", "<html" in fetch(dashboard), True)
    run(login)
    expect("the API lists the stack", "demo" in run(call), True)
    expect("the replicas' nodes", sorted(each["node_id"] for each in ask("ps", "-n", "demo")), sorted(nodes))
    leader = ask("cluster", "status")["leader"]
    expect("the API's node is a follower", nodes[leader][0] not in login, True)
    expect("the leader's process", kill[-1], nodes[leader][1])
    with tempfile.NamedTemporaryFile("r") as events, subprocess.Popen(follow, stdout=events) as stream:
        try:
            # A minimal Debian has `kill` only as a shell builtin.
            run(["sh", "-c", shlex.join(kill)])
            print(run(change), end="")
            expect("the leader has changed", ask("cluster", "status")["leader"] in nodes.keys() - {leader}, True)
            expect_greeting("Bonjour")
            print(run(roll_back), end="")
            expect_greeting("Hello")
            wait_until(lambda: "web" in Path(events.name).read_text(), "the events of the deploys")
        finally:
            stream.terminate()


def try_cluster(command: list[str]) -> None:
    # A shell starts background jobs with SIGINT ignored, and children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as cluster:
        try:
            take_tour(read_greeting(cluster))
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

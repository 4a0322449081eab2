"""Shows what the loss of a machine costs a database with copies, on the cluster that `hivemind` is logged in to.

The drill deploys a small PostgreSQL in a new namespace, and writes numbered rows through all nodes. Then you cut the
power of its machine, WITH EVERYTHING ELSE THAT RUNS THERE. The drill reports the gap, the lost rows and the database's
own check, and removes what it has created. It exits with 1 if a promise was broken, and with 2 if it could not finish.

Where the cluster knows `database: postgres`, the app has that line, and no acknowledged row may be lost. With plain
copies, no more than the reported lag may be lost.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from scripts.drill.database import ApiFailed, Database
from scripts.drill.postgres import Refused
from scripts.drill.tally import count
from scripts.drill.writers import Writers

_LEAST_NODES = 3
_ROWS_AROUND = 200
"""How many rows are written before the fault, and after it."""


class Unfinished(Exception):
    """The drill cannot go on."""


class NotYet(Exception):
    """What the drill waits for has not happened. The message gives the present state."""


def call_api(method: str, path: str, body: dict[str, Any] | None) -> Any:
    return _send(method, path, body)["data"]


def has_databases() -> bool:
    """Whether the cluster's version knows `database: postgres`."""
    return any("/databases/{" in path for path in _send("GET", "/openapi.json", None)["paths"])


def _send(method: str, path: str, body: dict[str, Any] | None) -> Any:
    """Send a request by the command line, which has the login, and turns to another node if its own is off."""
    # In a file, because other users of this machine can read arguments.
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(body, file)
        file.flush()
        command = ["hivemind", "api", method, path, *(() if body is None else ("--file", file.name))]
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        except FileNotFoundError:
            raise Unfinished("the command hivemind is not in PATH") from None
    if done.returncode:
        raise ApiFailed(f"{method} {path}: {done.stderr.strip()}")
    return json.loads(done.stdout)


class Drill:
    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        is_managed = not options.plain_copies and has_databases()
        self.database = Database(call_api, image=options.image, port=options.port, is_managed=is_managed)
        nodes = call_api("GET", "/nodes?limit=1000", None)["nodes"]
        self._addresses: dict[str, str] = {node["id"]: node["address"] for node in nodes if node["status"] == "ready"}
        if len(self._addresses) < _LEAST_NODES:
            raise Unfinished(f"expected at least {_LEAST_NODES} ready nodes, found {len(self._addresses)}")

    def run(self) -> list[str]:
        """Go through the drill, and return the promises that were broken."""
        database = self.database
        protection = "2 copies and `database: postgres`" if database.is_managed else "2 copies"
        say(f"Deploying {self._options.image} with {protection} in the namespace {database.namespace}.")
        database.deploy(copies=2, **({"node": self._options.node} if self._options.node else {}))
        writer = self._wait("the copy and the fence", self._read_protected)["writer"]
        others = [address for node, address in self._addresses.items() if node != writer][:2]
        self._wait(f"the database at {others[0]}:{database.port}", partial(database.create_tables, others[0]))
        if database.is_managed:
            say(f"{self._wait('a second machine for commits', self._read_confirmer)} confirms each commit.")
        self._warn(writer)
        with Writers(partial(database.connect, address) for address in (self._addresses[writer], *others)) as writers:
            self._wait("the first rows", lambda: _expect_rows(writers, lambda node: node == writer))
            if database.is_managed:
                # The question to the user may have taken long.
                self._wait("a second machine for commits", self._read_confirmer)
            self._switch(self._options.off, writer, f"Cut the power of {writer} ({self._addresses[writer]}) now.")
            self._wait("rows from another node", partial(self._expect_successor, writers, writer))
        problems = self._report(writers, others[0])
        try:
            self._switch(self._options.on, writer, f"Start {writer} again. Ctrl-C ends the drill without waiting.")
            self._wait(f"the return of {writer}", partial(self._expect_return, writer))
            say(f"{writer} is back, and the volume has 2 copies again.")
        except KeyboardInterrupt:
            say(f"{writer} deletes its data of the drill when it returns.")
        return problems

    def _warn(self, writer: str) -> None:
        containers = call_api("GET", f"/containers?node={writer}&limit=1000", None)["containers"]
        apps = {f"{each['namespace']}/{each['app']}" for each in containers if each["node_id"] == writer}
        apps.discard(f"{self.database.namespace}/db")
        say(f"The database runs on {writer}, beside {', '.join(sorted(apps)) or 'no other app'}.")
        if self._options.off and not self._options.yes:
            if not sys.stdin.isatty():
                raise Unfinished("--off needs --yes without a terminal")
            if input(f"Run `{self._options.off}` for {writer}? [y/N] ").strip().lower() not in ("y", "yes"):
                raise Unfinished("no machine was turned off")

    def _switch(self, command: str | None, node: str, instruction: str) -> None:
        if command is None:
            say(instruction)
            return
        say(f"Running `{command}` for {node}.")
        variables = {**os.environ, "NODE": node, "ADDRESS": self._addresses[node]}
        if status := subprocess.run(command, shell=True, env=variables, check=False).returncode:
            raise Unfinished(f"`{command}` exited with {status}")

    def _report(self, writers: Writers, address: str) -> list[str]:
        tally = count(writers.acks, self.database.read_numbers(address))
        damage = self.database.check(address)
        # An orderly shutdown hands the volume over, without a failover.
        failover = self._wait("the state of the volume", self.database.read_replication).get("last_failover")
        say(f"gap                    {tally.gap_s:.1f} s")
        say(f"rows lost              {len(tally.lost)} of {tally.acknowledged} acknowledged")
        say(f"seconds lost           {tally.lost_s:.1f}")
        if failover is None:
            say("reported lag           none: the volume was handed over, as in an orderly shutdown")
        elif not self.database.is_managed:
            most = f"{failover['most_lost_s']:.1f} s if the machine was only cut off"
            say(f"reported lag           {failover['lag_s']:.1f} s, or {most}")
        say(f"the database's check   {'failed' if damage else 'passed'}")
        allowed_s = failover["most_lost_s"] if failover and not self.database.is_managed else 0.0
        return [*tally.list_problems(allowed_s), *damage]

    def _read_protected(self) -> dict[str, Any]:
        replication = self.database.read_replication()
        if not replication:
            containers = self.database.call("GET", "/containers")["containers"]
            raise NotYet("; ".join(f"{each['status']} {each['message'] or ''}" for each in containers))
        if replication["ready"] < replication["wanted"]:
            raise NotYet(", ".join(f"{copy['node_id']} is {copy['state']}" for copy in replication["copies"]))
        if not replication["auto_failover"]:
            raise NotYet(replication["manual_because"])
        return replication

    def _read_confirmer(self) -> str:
        if (node := self.database.find_confirmer()) is None:
            raise NotYet("the database's protection is not synchronous")
        return node

    def _expect_successor(self, writers: Writers, writer: str) -> None:
        try:
            _expect_rows(writers, lambda node: node != writer)
        except NotYet:
            pending = self.database.read_replication().get("pending_failover")
            if pending and pending["problem"]:
                raise NotYet(pending["problem"]) from None
            raise

    def _expect_return(self, node: str) -> None:
        if (status := call_api("GET", f"/nodes/{node}", None)["status"]) != "ready":
            raise NotYet(f"it is {status}")
        self._read_protected()

    def _wait[T](self, what: str, attempt: Callable[[], T]) -> T:
        deadline_s = time.monotonic() + self._options.timeout
        while True:
            try:
                return attempt()
            except (NotYet, ApiFailed, OSError, Refused) as error:
                if time.monotonic() > deadline_s:
                    raise Unfinished(f"waited {self._options.timeout:g} s for {what}: {error}") from error
            time.sleep(1)


def _expect_rows(writers: Writers, is_wanted: Callable[[str], bool]) -> None:
    if (found := sum(is_wanted(ack.node) for ack in writers.acks)) < _ROWS_AROUND:
        raise NotYet(f"{found} of {_ROWS_AROUND} rows are written; last error: {writers.last_error or 'none'}")


def say(text: str) -> None:
    print(text, flush=True)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python3 -m scripts.drill", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--node", help="the node whose plug you want to pull (default: the scheduler's choice)")
    parser.add_argument("--off", metavar="COMMAND", help="cuts the power of $NODE at $ADDRESS (default: you do)")
    parser.add_argument("--on", metavar="COMMAND", help="starts that machine again (default: you do)")
    parser.add_argument("--yes", action="store_true", help="run --off without asking")
    parser.add_argument("--plain-copies", action="store_true", help="leave out `database: postgres`")
    parser.add_argument("--image", default="postgres:17", help="PostgreSQL 14 or newer (default: %(default)s)")
    parser.add_argument("--port", type=int, default=15432, help="published on all nodes (default: %(default)s)")
    parser.add_argument("--timeout", type=float, default=600, help="seconds for each step (default: %(default)s)")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    drill, status = None, 2
    try:
        drill = Drill(options)
        problems = drill.run()
        say("\n".join(f"FAILED: {problem}" for problem in problems) or "The drill has passed.")
        status = 1 if problems else 0
    except (Unfinished, ApiFailed, OSError, Refused, KeyboardInterrupt) as error:
        print(f"error: {str(error) or 'interrupted'}", file=sys.stderr)
    finally:
        if drill is not None:
            try:
                drill.database.remove()
            except ApiFailed as error:
                print(f"error: the namespace {drill.database.namespace} is not empty yet: {error}", file=sys.stderr)
                status = status or 2
    return status


if __name__ == "__main__":
    sys.exit(main())

"""Tests that waiting CLI commands survive the rate limit, a leader change and a restart of their node."""

import itertools
import shlex
import time

import pytest
import trio

from api.app import Api
from api.http.errors import RateLimited
from api.http.responses import make_error_reply
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.leaders import leader, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster

OUTAGE_S = 13
"""Longer than a single request is retried."""
COMPOSE = "services: {web: {image: web, command: [sleep, '9000']}}"
APP = "app deploy --name {name} --image web -- sleep 9000"
LINES = [f"line {number}" for number in range(60)]
COMMANDS = {
    "app deploy": [APP],
    "app update": [APP, "app update {name} -e A=1"],
    "app scale": [APP, "app scale {name} 2"],
    "app rollback": [APP, "app update {name} -e A=1", "app rollback {name}"],
    "volume move": [
        "app deploy --name {name} --image web -v {name}:/data -- sleep 9000",
        "app stop {name}",
        "volume move {name} {elsewhere}",
    ],
    "stack deploy": ["stack deploy {name} -f {folder}/compose.yaml"],
    "stack restart": ["stack deploy {name} -f {folder}/compose.yaml", "stack restart {name}"],
    "job run": ["job create --name {name} --image job --schedule @yearly -- sleep 5", "job run {name} --wait"],
    "run": ["run --rm --name {name} job count"],
    "backup-schedule run": [
        "app deploy --name {name} --image web -v {name}:/data -- sleep 9000",
        "volume backup-schedule create {name} --volume {name} --schedule @yearly --directory {folder}",
        "volume backup-schedule run {name} --wait",
    ],
}
"""The last command of each list meets the fault."""
IN_CI = {
    "stack deploy": "restart",
    "run": "restart",
    "backup-schedule run": "rate limit",
    "app update": "leader change",
}
CASES = [
    pytest.param(command, kind, marks=pytest.mark.slow if IN_CI.get(command) == kind else pytest.mark.soak)
    for command in COMMANDS
    for kind in ("rate limit", "restart", "leader change")
    # The leader may have the volume, and then the move rightly fails.
    if (command, kind) != ("volume move", "leader change")
]
_numbers = itertools.count()


async def count(process):
    for line in LINES:
        process.print(line)
        await trio.sleep(0.4)
    return 0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    with SimulatedCluster(data_dir=folder, programs={"count": count}, rate_limited=True) as running:
        wait_all_voting(running)
        yield running


class Fault:
    """Begins at the first request of a command for which `is_due` holds; by default, the first read after a write."""

    def __init__(self, cluster, monkeypatch, kind, is_due=None):
        self._victim = leader(cluster)
        self.number = self._victim.number % 3 + 1 if kind == "leader change" else self._victim.number
        self._kind, self._has_written, self.began_s = kind, False, None
        self.ended = trio.Event()
        handle = Api.handle_request

        async def handle_with_fault(api, request):
            follows_write = self._has_written and request.method == "GET"
            self._has_written |= request.method != "GET"
            if self.began_s is None and (is_due(request) if is_due else follows_write):
                self.began_s = trio.current_time()
                cluster.loop.nursery.start_soon(self._run)
            if kind == "rate limit" and self.began_s is not None and not self.ended.is_set():
                error = RateLimited(self.began_s + OUTAGE_S - trio.current_time())
                error.headers["X-RateLimit-Remaining"] = "0"
                return make_error_reply(error)
            return await handle(api, request)

        monkeypatch.setattr(Api, "handle_request", handle_with_fault)

    async def _run(self):
        if self._kind != "rate limit":
            await self._victim.stop_in_loop()
        await trio.sleep(OUTAGE_S)
        if self._kind != "rate limit":
            self._victim.start_in_loop()
        self.ended.set()

    def finish(self, cluster):
        assert self.began_s is not None
        cluster.loop.run(self.ended.wait)
        cluster.wait_ready([1, 2, 3])


@pytest.mark.parametrize(("command", "kind"), CASES)
def test_a_waiting_command_survives_a_node_fault(cluster, monkeypatch, tmp_path, command, kind):
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    name = f"case{next(_numbers)}"

    def split(line):
        elsewhere = None
        if "{elsewhere}" in line:
            with cluster.client(1) as client:
                holder = client.get(f"/api/volumes/{name}").json()["data"]["node_id"]
            elsewhere = next(node.name for node in cluster.nodes if node.name != holder)
        return shlex.split(line.format(name=name, folder=tmp_path, elsewhere=elsewhere))

    for line in COMMANDS[command][:-1]:
        done = cluster.cli(1, *split(line))
        assert done.returncode == 0, done.stderr
    waiting, path = split(COMMANDS[command][-1]), {"run": "/logs", "volume move": "/move"}.get(command)
    fault = Fault(cluster, monkeypatch, kind, path and (lambda request: request.path.endswith(path)))
    done = cluster.cli(fault.number, *waiting)
    fault.finish(cluster)
    assert done.returncode == 0, done.stderr
    if command == "run":
        assert done.stdout.splitlines() == LINES


@pytest.mark.slow
def test_the_timeout_of_a_command_applies_during_an_outage(cluster, monkeypatch):
    fault = Fault(cluster, monkeypatch, "restart", lambda request: "/stream/" in request.path)
    began_s = time.monotonic()
    done = cluster.cli(fault.number, "app", "deploy", "--name=late", "--image=web", "--timeout=8", "--", "sleep", "900")
    took_s = time.monotonic() - began_s
    fault.finish(cluster)
    assert (done.returncode, took_s < OUTAGE_S) == (ExitCode.CONNECTION, True), done.stderr

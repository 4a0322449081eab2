"""Tests that the work of a deploy grows at most linearly with the length of any list or map in its spec.

Each field is tried in turn, through the API, the state machine, the scheduler, and the pure parts of a node.
"""

import gc
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

import pytest
from msgspec.structs import replace

from consensus.model.overlay_network import OverlayMode
from consensus.store.state import State
from hivemind.orchestrator.placing.dry_run import dry_run
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.terminal.human_formats import with_formatted_ports
from runtime.network.dns import name_resolution
from runtime.network.nft.compiler import RulesetCompiler
from runtime.proxy.route_targets import build_app_targets
from runtime.tasks.container_spec import ReplicaSettings, container_spec
from tests.api.conftest import Client, World
from tests.support.long_lists import FIELDS, NEVER_LONG, make_body

OWN_PACKAGES = ("api.", "consensus.", "hivemind.", "runtime.")
PATHS = {"app": ("/deploy", "/apps"), "policy": ("/security/network-policies",) * 2, "service": ("/services",) * 2}


def run_node_work(state: State) -> None:
    node = state.nodes["node-1"]
    node = replace(node, subnet="10.244.1.0/24", facts=replace(node.facts, overlay=OverlayMode.VXLAN))
    state = replace(state, nodes=state.nodes.set(node.id, node))
    assert RulesetCompiler(node.id).update(state, state.apps, {}) is not None
    name_resolution.resolve_name(state, frozenset(), "web")
    for task in state.tasks.values():
        app, spec = state.apps[task.app], state.resolve_task_spec(task)
        build_app_targets(state, app)
        container_spec(
            ReplicaSettings(task=task, spec=spec, cluster_id="c", node_id=node.id, address="10.244.1.2"), spec
        )


@contextmanager
def count_executed_lines() -> Iterator[Callable[[], float]]:
    """Counts the lines of the product that this thread runs."""
    lines = 0

    def count(frame, event, argument):
        nonlocal lines
        lines += 1
        return count

    before = sys.gettrace()
    sys.settrace(lambda frame, *_: count if frame.f_globals.get("__name__", "").startswith(OWN_PACKAGES) else None)
    try:
        yield lambda: lines
    finally:
        sys.settrace(before)


@contextmanager
def cpu_used_s() -> Iterator[Callable[[], float]]:
    gc.disable()
    start_s = time.process_time()
    try:
        yield lambda: time.process_time() - start_s
    finally:
        gc.enable()


async def measure_lifecycle(field: str, count: int, meter: Callable[[], AbstractContextManager]) -> float:
    world = World()
    await world.found()
    admin, noun = Client(world, await world.login()), field.partition(".")[0]
    assert (await admin.send("POST", "/security/secrets/create", {"name": "s", "value": "x"}))[0] == 201
    assert (await admin.send("POST", "/config-files", {"name": "c", "content": "x"}))[0] == 201
    (create, rows), body = PATHS[noun], make_body(field, count)
    with meter() as work:
        status, answer = await admin.send("POST", create, body)
        assert status == 201 or (status == 400 and field in NEVER_LONG), str(answer)[:300]
        if status == 201:
            if noun == "app":
                dry_run(world.fsm.state, world.fsm.state.apps["web"].spec, NodeLoadAndCoordinates(), 0.0, updates=True)
                await world.run(answer["container_ids"])
            run_node_work(world.fsm.state)
            for path in (f"{rows}/web", rows, "/containers", "/services", "/domains", "/volumes"):
                await admin.get(path)
            if noun == "app":
                assert (await admin.send("PUT", "/apps/web", {**body, "working_dir": "/new"}))[0] < 300
                # Another app is checked against the specs of the running deployment.
                await admin.send("POST", create, {**body, "name": "other"})
            assert (await admin.send("DELETE", f"{rows}/web"))[0] < 300
        return work()


@pytest.mark.slow
@pytest.mark.parametrize("field", FIELDS)
async def test_executed_lines_grow_at_most_linearly_with_the_list(field: str, monkeypatch) -> None:
    """Each further 35 items add the same work. A loop over all pairs would add 35 * 35 lines more each time."""
    # Otherwise only the longest bodies are checked for their depth.
    monkeypatch.setattr("api.http.body.MAX_DEPTH", 0)
    _, first, second, third = [
        await measure_lifecycle(field, count, count_executed_lines) for count in (1, 35, 70, 105)
    ]
    assert (third - second) - (second - first) < 35 * 35 / 2


@pytest.mark.soak
@pytest.mark.parametrize("field", FIELDS)
async def test_cpu_time_grows_at_most_linearly_with_the_list(field: str) -> None:
    """Also finds searches in lists, which run no lines."""
    _, short_s, long_s = [await measure_lifecycle(field, count, cpu_used_s) for count in (1, 1000, 10_000)]
    assert long_s < 20 * short_s


def test_lists_show_a_range_of_ports_as_one() -> None:
    ports = [{"container_port": 80, "host_port": 8080, "protocol": "tcp"}]
    ports += [{"container_port": n, "host_port": n + 5, "protocol": "udp"} for n in range(40_000, 50_001)]
    ports += [{"container_port": n, "host_port": None, "protocol": "tcp"} for n in (1, 2)]
    assert with_formatted_ports({"ports": ports})["ports"] == [
        "8080->80/tcp",
        "40005-50005->40000-50000/udp",
        "1/tcp",
        "2/tcp",
    ]

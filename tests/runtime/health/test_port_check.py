"""Tests the listening port check for replicas without a health check, including real sockets."""

import os
import socket
from ipaddress import ip_address

import psutil
import pytest
import trio
from hypothesis import example, given
from hypothesis import strategies as st

from consensus.model.container_findings import FindingKind, TaskFinding
from consensus.model.legacy_messages import parse_task_findings
from consensus.model.task import Health, TaskStatus
from consensus.queries.apps.awaited_ports import AwaitedPorts
from runtime.engine.base import ContainerState
from runtime.health.aggregation import HealthVerdict
from runtime.health.port_check import probe_ports_until_open
from runtime.health.port_verdict import PORTS_OPEN_VERDICT, ListeningSocket, PortEvaluator, PortTarget, SocketSnapshot
from runtime.health.sockets import inspect_sockets

ADDRESS = "10.244.1.2"


def evaluate_for(seconds, sockets, *, tcp=(8080,), udp=(), is_routed=False, serves=False, cores=0.0, port_map=None):
    """Return the verdict after a sighting of `sockets`, such as ``tcp 0.0.0.0 80``, in each second."""
    ports = AwaitedPorts(replica="web-1", tcp=frozenset(tcp), udp=frozenset(udp), is_routed=is_routed)
    judge = PortEvaluator(PortTarget(ports, ADDRESS, port_map or {}), serves=serves, age_s=0, now_s=0)
    listeners = frozenset(
        ListeningSocket(kind, ip_address(at), int(port)) for kind, at, port in map(str.split, sockets)
    )
    for now_s in range(seconds + 1):
        judge.record_socket_snapshot(SocketSnapshot(listeners, cores * now_s), now_s)
        verdict = judge.compute_verdict(now_s)
    return verdict


@pytest.mark.parametrize(
    ("sockets", "others", "listening"),
    [
        (["tcp 0.0.0.0 80", "tcp :: 80", "tcp :: 443"], "80, 443", (80, 443)),
        (["tcp 127.0.0.1 8080", "tcp ::1 8080"], "127.0.0.1:8080 only (bind it to 0.0.0.0)", (8080,)),
    ],
)
def test_a_wrong_port_error_lists_the_listening_ports(sockets, others, listening):
    assert evaluate_for(10, sockets) == HealthVerdict(
        Health.STARTING,
        f"nothing listens on 8080 in web-1 yet; it listens on {others}",
        (TaskFinding(FindingKind.SLOW_START, ((8080, 8080),), listening),),
    )
    assert evaluate_for(21, sockets) == HealthVerdict(
        Health.UNREADY,
        f"nothing listens on 8080 in web-1; it listens on {others}",
        (TaskFinding(FindingKind.WRONG_PORT, ((8080, 8080),), listening),),
    )


def test_a_process_that_ignores_its_given_port_is_reported():
    verdict = evaluate_for(21, ["tcp 0.0.0.0 8080"], port_map={8080: 41000})
    assert verdict.message.endswith("8080 of the node instead of $HIVEMIND_PORT_8080")


@pytest.mark.parametrize(("sockets", "cores"), [([], 0.0), (["tcp 0.0.0.0 9300"], 0.5)], ids=["silent", "busy"])
def test_a_slow_start_is_not_a_wrong_port(sockets, cores):
    verdict = evaluate_for(300, sockets, cores=cores)
    assert (verdict.health, verdict.findings[0].kind) == (Health.STARTING, FindingKind.SLOW_START)
    assert evaluate_for(600, sockets, cores=cores).health is Health.UNREADY


def test_a_program_without_ports_is_reported_after_some_seconds_and_never_has_a_wrong_port():
    assert evaluate_for(5, []).message == "nothing listens on 8080 in web-1 yet"
    assert evaluate_for(11, []).message == "nothing listens on 8080 in web-1 yet; it listens on no TCP port"
    assert evaluate_for(600, []).findings[0].kind is FindingKind.CLOSED_PORT


def test_one_published_port_is_enough_but_each_route_needs_its_port():
    assert evaluate_for(0, ["tcp :: 40500"], tcp=range(40_000, 50_000)) == PORTS_OPEN_VERDICT
    assert evaluate_for(0, ["udp 0.0.0.0 53"], udp=[53]) == PORTS_OPEN_VERDICT
    assert evaluate_for(0, [f"tcp {ADDRESS} 80", "tcp :: 81"], tcp=[80, 81], is_routed=True) == PORTS_OPEN_VERDICT
    verdict = evaluate_for(21, ["tcp :: 80"], tcp=[80, 81], is_routed=True)
    assert verdict.message == "nothing listens on 81 in web-1; it listens on 80"


def test_a_serving_replica_keeps_receiving_requests():
    assert evaluate_for(10, ["tcp :: 80"], serves=True) == PORTS_OPEN_VERDICT
    assert evaluate_for(21, ["tcp :: 80"], serves=True).health is Health.DEGRADED


@pytest.mark.slow
@given(
    st.sets(st.integers(1, 30), min_size=1, max_size=8),
    st.sets(st.sampled_from(["tcp :: 80", "tcp 127.0.0.1 81", "tcp ::1 82"])),
    st.sampled_from([5, 11, 21, 600]),
)
def test_older_nodes_read_the_same_finding_from_the_message(ports, sockets, seconds):
    verdict = evaluate_for(seconds, sockets, tcp=ports)
    assert parse_task_findings(verdict.message) == verdict.findings


@pytest.mark.slow
@given(st.sets(st.integers(1, 60), min_size=1), st.integers(1, 60))
@example(set(range(1, 19, 2)), 17)
def test_every_closed_port_is_known_however_many_there_are(ports, port):
    verdict = evaluate_for(21, ["tcp :: 80"], tcp=ports)
    assert TaskStatus(message=verdict.message, findings=verdict.findings).is_port_closed(port) is (port in ports)


def this_process(address):
    started_at_s = psutil.Process().create_time()
    return ContainerState(
        engine_id="e",
        name="n",
        image="i",
        labels={},
        status="running",
        created_at_s=started_at_s,
        started_at_s=started_at_s,
        address=address,
        pid=os.getpid(),
    )


def test_the_sockets_of_a_process_are_found():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        ports = {each.port for each in inspect_sockets(this_process("127.0.0.1")).listeners if each.protocol == "tcp"}
        assert server.getsockname()[1] in ports
        assert bound.getsockname()[1] not in ports


@pytest.mark.slow
async def test_probes_end_when_the_port_accepts_connections():
    verdicts = []
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))

        def note(verdict):
            verdicts.append(verdict.health)
            server.listen()

        ports = AwaitedPorts(replica="web-1", tcp=frozenset([80]))
        target = PortTarget(ports, "127.0.0.1", {80: server.getsockname()[1]})
        with trio.fail_after(60):
            await probe_ports_until_open(target, this_process("127.0.0.1"), serves=False, age_s=0, changed=note)
    assert verdicts == [Health.STARTING, Health.HEALTHY]

"""Tests write fences in the real kernel. A process in its own network namespace stands in for a container."""

import os
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from runtime.engine.base import ContainerState
from runtime.network.namespaces import run_in_netns_of
from runtime.volumes.fence.interface import EnforcedFence, FenceError
from runtime.volumes.fence.kernel import LinuxKernel
from tests.runtime.network.conftest import own_network  # noqa: F401
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.needs("root", "nft"),
    pytest.mark.usefixtures("own_network"),
]
DATA, LONG_S = frozenset({"hivemind_pool-data"}), 3600.0
ADDRESSES = {socket.AF_INET: ("192.0.2.1", "192.0.2.2"), socket.AF_INET6: ("2001:db8::1", "2001:db8::2")}
ALL, NONE = [True] * 4, [False] * 4


def describe(pid):
    """Any part of the process's cgroup does for the engine's id."""
    engine_id = Path(f"/proc/{pid}/cgroup").read_text().split()[0]
    return ContainerState(
        engine_id=engine_id, name="db", image="", labels={}, status="running", created_at_s=0, pid=pid
    )


class Replica:
    """On one CPU, the kernel delivers a datagram over a veth pair before `sendto` returns, or drops it."""

    def __init__(self, stack):
        self.stack = stack
        cpus = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(cpus)})
        stack.callback(os.sched_setaffinity, 0, cpus)
        argv = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        self.process = stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self.process.stdout.readline()
        self.container = describe(self.process.pid)
        self._connect()
        self.pairs = []
        for family, (outer, inner) in ADDRESSES.items():
            ends = self.open(family, outer, inside=False), self.open(family, inner, inside=True)
            self.pairs += [ends, ends[::-1]]
        wait_until(lambda: self.try_paths() == ALL, 60, "the link")
        self.fence = self.open_fence()

    def _connect(self):
        macs = "02:00:00:00:00:01", "02:00:00:00:00:02"
        link = f"link add own address {macs[0]} type veth peer name own address {macs[1]} netns {self.process.pid}"
        subprocess.run(["ip", *link.split()], check=True)
        for side, enter in enumerate(([], ["nsenter", "--net", "--target", str(self.process.pid)])):
            subprocess.run([*enter, "sh", "-c", "echo 0 > /proc/sys/net/ipv6/conf/own/disable_ipv6"], check=True)
            lines = ["link set lo up", "link set own up"]
            for pair, suffix in zip(ADDRESSES.values(), ("/24", "/64 nodad"), strict=True):
                lines.append(f"address add {pair[side]}{suffix} dev own")
                lines.append(f"neighbour add {pair[1 - side]} lladdr {macs[1 - side]} dev own")
            subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)

    def open_fence(self):
        kernel = LinuxKernel()
        fence = kernel.open(self.container, kernel.identify_network(self.container))
        self.stack.callback(fence.release)
        return fence

    def open(self, family, address, *, inside, kind=socket.SOCK_DGRAM):
        def make():
            return socket.socket(family, kind)

        made = self.stack.enter_context(run_in_netns_of(self.process.pid, make) if inside else make())
        made.bind((address, 0))
        return made

    def try_paths(self):
        """Whether a datagram passes inwards and outwards, by IPv4 and IPv6."""
        return [is_packet_delivered(*pair) for pair in self.pairs]

    def nft(self, *words):
        argv = ["nsenter", "--net", "--target", str(self.process.pid), "nft", *words]
        return subprocess.run(argv, check=True, capture_output=True, text=True).stdout


def is_packet_delivered(sender, receiver):
    with suppress(PermissionError):
        sender.sendto(b"?", receiver.getsockname())
    receiver.settimeout(0.02)
    try:
        return receiver.recv(1) == b"?"
    except TimeoutError:
        return False


@pytest.fixture
def replica():
    with ExitStack() as stack:
        yield Replica(stack)


def test_packets_pass_only_under_a_granted_lease(replica):
    fence = replica.fence
    timer = fence.start_timer(LONG_S)
    assert (replica.try_paths(), fence.read()) == (ALL, EnforcedFence())
    fence.enforce(DATA, None)
    fence.start_timer(LONG_S)
    assert (replica.try_paths(), fence.read()) == (NONE, EnforcedFence(DATA))
    for address in ("127.0.0.1", "192.0.2.2"):
        assert is_packet_delivered(*(replica.open(socket.AF_INET, address, inside=True) for _ in range(2)))
    fence.enforce(DATA, timer)
    assert replica.try_paths() == ALL
    assert "@timers accept" in replica.nft("list", "ruleset")
    fence.enforce(DATA, None)
    fence.lift()
    fence.lift()
    assert (replica.try_paths(), fence.read(), replica.nft("list", "ruleset")) == (ALL, EnforcedFence(), "")


def test_a_lease_expires_without_its_daemon_even_if_the_wall_clock_was_set_back(replica):
    fence = replica.fence
    fence.enforce(DATA, fence.start_timer(LONG_S))
    short = replace(fence.start_timer(0.1), ends_at_s=time.time() + LONG_S)
    fence.enforce(DATA, short)
    wait_until(lambda: replica.try_paths() == NONE, 60, "the end of the lease")
    # A daemon that was frozen between the grant and this step gets nothing from it.
    fence.enforce(DATA, short)
    fence.release()
    subprocess.run(["nft", "flush", "ruleset"], check=True)
    assert replica.try_paths() == NONE


def test_a_lease_expires_by_the_wall_clock_if_the_machine_was_suspended(replica):
    replica.fence.enforce(DATA, replace(replica.fence.start_timer(LONG_S), ends_at_s=time.time() - 0.001))
    assert replica.try_paths() == NONE


def test_the_next_daemon_finds_the_volumes_and_the_remaining_lease_time(replica):
    replica.fence.enforce(DATA | {"gone"}, None)
    replica.fence.enforce(DATA | {"x" * 128}, replica.fence.start_timer(LONG_S))
    replica.fence.release()
    found = replica.open_fence().read()
    assert found.volumes == DATA | {"x" * 128}
    assert LONG_S / 2 < found.rest_s <= LONG_S


def test_a_renewal_repairs_a_fence_that_someone_has_removed(replica):
    replica.fence.enforce(DATA, replica.fence.start_timer(LONG_S))
    replica.nft("flush", "ruleset")
    replica.fence.enforce(DATA, replica.fence.start_timer(0.1))
    wait_until(lambda: replica.try_paths() == NONE, 60, "the end of the lease")


def test_an_open_connection_stalls_while_fenced_and_resumes_afterwards(replica):
    server = replica.open(socket.AF_INET, "192.0.2.2", inside=True, kind=socket.SOCK_STREAM)
    server.listen()
    with socket.create_connection(server.getsockname(), 60) as client, server.accept()[0] as served:
        replica.fence.enforce(DATA, None)
        for end in (client, served):
            end.sendall(b"row")
        for end in (client, served):
            end.settimeout(0.1)
            with pytest.raises(TimeoutError):
                end.recv(3)
        replica.fence.enforce(DATA, replica.fence.start_timer(LONG_S))
        for end in (client, served):
            end.settimeout(60)
            assert end.recv(3) == b"row"


def test_only_the_containers_own_network_namespace_is_modified(replica):
    kernel = LinuxKernel()
    kernel.check_support()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as on_host, pytest.raises(FenceError, match="host's network"):
        kernel.identify_network(describe(on_host.pid))
    for foreign in ({"engine_id": "of-another-machine"}, {"pid": None}, {"pid": 2**30}):
        with pytest.raises(FenceError, match="does not see the process of db"):
            kernel.identify_network(replace(replica.container, **foreign))
    with pytest.raises(FenceError, match="has exited"):
        kernel.open(replica.container, kernel.identify_network(replica.container) + 1)
    assert not subprocess.run(["nft", "list", "ruleset"], check=True, capture_output=True).stdout

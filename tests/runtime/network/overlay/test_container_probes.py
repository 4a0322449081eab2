"""Tests connectivity probes from inside a container, simulated by a network namespace with a veth link."""

import os
import subprocess
from collections.abc import Iterator

import pytest
import trio

from runtime.network.overlay.container_probes import MAX_MISSES, RemoteContainer, run_container_probes
from runtime.network.overlay.plan import OverlayPlan
from tests.runtime.network.overlay.fakes import plan_of
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.needs("root")]

_GATEWAY, _CONTAINER, _UNUSED = "10.244.0.1", "10.244.0.9", "10.244.0.77"
_PERIOD_S = 0.05


@pytest.fixture
def container(own_network: None) -> Iterator[int]:
    """The pid of a process in another network namespace, which reaches this one at the gateway's address."""
    with subprocess.Popen(["unshare", "--net", "sleep", "600"]) as process:
        inside = ["nsenter", f"--net=/proc/{process.pid}/ns/net"]
        here = os.readlink("/proc/thread-self/ns/net")
        try:
            wait_until(lambda: os.readlink(f"/proc/{process.pid}/ns/net") != here, 30, "a network namespace")
            for words in ("link set lo up", f"link add near type veth peer name far netns {process.pid}"):
                subprocess.run(["ip", *words.split()], check=True)
            for within, link, own in (([], "near", _GATEWAY), (inside, "far", _CONTAINER)):
                subprocess.run([*within, "ip", "address", "add", f"{own}/24", "dev", link], check=True)
                subprocess.run([*within, "ip", "link", "set", link, "up"], check=True)
            yield process.pid
        finally:
            process.kill()


class FakeOverlay:
    def __init__(self, pid: int) -> None:
        self.plan: OverlayPlan | None = plan_of(2)
        self.containers = ("a",)
        self._pid = pid

    async def fetch_container_pid(self, engine_id: str) -> int | None:
        await trio.lowlevel.checkpoint()
        return self._pid


async def test_an_unresponsive_resolver_and_containers_are_reported_until_they_respond(container: int) -> None:
    overlay, others = FakeOverlay(container), [RemoteContainer("n2", _UNUSED)]
    reported: list[tuple[str, ...]] = []
    changed = trio.Event()

    def on_change(problems: tuple[str, ...]) -> None:
        nonlocal changed
        reported.append(problems)
        changed.set()
        changed = trio.Event()

    async def until(count: int) -> tuple[str, ...]:
        with trio.fail_after(20):
            while not reported or len(reported[-1]) != count:
                await changed.wait()
        return reported[-1]

    ignored = {_CONTAINER}

    async def resolve(resolver: trio.socket.SocketType) -> None:
        while True:
            query, asker = await resolver.recvfrom(512)
            if asker[0] not in ignored:
                await resolver.sendto(query, asker)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_container_probes, overlay, lambda plan: others, on_change, _PERIOD_S)
        names, echoes = await until(2)
        assert names.endswith("resolver, 10.244.0.1: the daemon may be starting or overloaded")
        assert "containers cannot reach those of n2:" in echoes
        others[:] = [RemoteContainer("n2", _GATEWAY)]
        assert await until(1) == (names,)
        with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as resolver:
            await resolver.bind((_GATEWAY, 53))
            nursery.start_soon(resolve, resolver)
            with trio.fail_after(20):
                await changed.wait()
            assert "finds a firewall, open 53/udp and 53/tcp for packets from hivemind0" in reported[-1][0]
            ignored.clear()
            assert await until(0) == ()
            # A single container that never answers is not reported.
            others.append(RemoteContainer("n2", _UNUSED))
            await trio.sleep(3 * MAX_MISSES * _PERIOD_S)
            assert reported[-1] == ()
            nursery.cancel_scope.cancel()

"""Holders with the real keepalived, each in a network namespace on one bridge. Needs the fixture `own_network`.

All run in one event loop: the thread enters a task's namespace before each of the task's steps.
"""

import contextvars
import ctypes
import itertools
import os
import signal
import socket
import subprocess
import threading
from collections import Counter
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import outcome
import trio
from trio._core import _thread_cache

from consensus.commands import AddNode, CreateAddress, SetMaintenance, StartNode
from consensus.log.feature_levels import LEVEL
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import NodeFacts
from runtime.addresses import interface_addresses
from runtime.addresses.holder import AddressHolder
from runtime.addresses.keepalived import Keepalived
from runtime.addresses.rpcs import ADDRESS_STATUS
from runtime.addresses.vrrp_sources import find_held_address
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.network.namespaces import run_in_new_netns
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.peer_net import FakeChannel, PeerNet

V4, V6 = "198.18.0.50", "2001:db8::50"
PORT = 8080
_TIMEOUT_S = 40
_NAMESPACE = contextvars.ContextVar("namespace")
_libc = ctypes.CDLL(None, use_errno=True)


def _enter(namespace):
    assert _libc.setns(namespace, 0) == 0, os.strerror(ctypes.get_errno())


class _Switcher(trio.abc.Instrument):
    def __init__(self, home):
        self._home = home

    def before_task_step(self, task):
        _enter(task.context.get(_NAMESPACE, self._home))


class _NewThreads:
    """A reused worker thread would be in the namespace of an earlier task."""

    def start_thread_soon(self, work, deliver, name=None):
        threading.Thread(target=lambda: deliver(outcome.capture(work)), daemon=True).start()


class _Channel(FakeChannel):
    def __init__(self, host, net):
        self._host = host
        super().__init__(host.name, net)

    def serve(self, service, handler):
        async def handle(peer, body):
            with self._host.inside():
                return await handler(peer, body)

        super().serve(service, handle)


async def until(condition, what):
    with trio.move_on_after(_TIMEOUT_S):
        while not (result := condition()):  # noqa: ASYNC110 - the kernel's state
            await trio.sleep(0.05)
        return result
    raise AssertionError(f"expected {what}")


class FakeProxy:
    """A process with HAProxy's name."""

    def __init__(self, folder):
        self._program, self.pid_file = folder / "haproxy", folder / "pid"
        self._program.symlink_to("/bin/sleep")
        self._process = None
        self.keep_alives_ended = 0

    def start(self):
        self._process = subprocess.Popen([self._program, "600"])
        self.pid_file.write_text(f"{self._process.pid}\n")

    def stop(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        self._process = None

    def is_alive(self):
        return self._process is not None

    def close_keep_alive_connections(self):
        self.keep_alives_ended += 1


class Host:
    """A machine at 198.18.0.`number` and 2001:db8::`number`."""

    def __init__(self, lan, name, number):
        self._lan, self.name, self.address = lan, name, f"198.18.0.{number}"
        self.namespace = run_in_new_netns(lambda: os.open("/proc/thread-self/ns/net", os.O_RDONLY))
        self.folder = Path(f"/dev/shm/hivemind-test-{os.getpid()}-addresses-{name}")
        self.keepalived = Keepalived(self.folder)
        (lan.folder / name).mkdir()
        self.proxy = FakeProxy(lan.folder / name)
        self.holder = self._daemon = None
        self._stopped = trio.Event()
        lan.sh(
            f"ip link add name {name} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{self.namespace};"
            f"ip link set {name} master lan up"
        )
        self.sh(
            "echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad; ip link set lo up; ip link set eth0 up;"
            f"ip address add {self.address}/24 dev eth0; ip address add 2001:db8::{number}/64 dev eth0 nodad"
        )

    @contextmanager
    def inside(self):
        token = _NAMESPACE.set(self.namespace)
        _enter(self.namespace)
        try:
            yield
        finally:
            _NAMESPACE.reset(token)
            _enter(_NAMESPACE.get(self._lan.home))

    def sh(self, script):
        with self.inside():
            return self._lan.sh(script)

    def list_addresses(self):
        with self.inside():
            return interface_addresses.read_addresses()

    def holds(self, address):
        return find_held_address(address, self.list_addresses()) is not None

    def start_daemon(self):
        lan = self._lan
        lan.peers.channels[self.name] = channel = _Channel(self, lan.peers)
        self.holder = AddressHolder(
            channel.nodes, lan.cluster.fsm, MemoryFolder(self.folder), self.proxy, trio.lowlevel.checkpoint
        )
        self._daemon, self._stopped = trio.CancelScope(), trio.Event()

        async def run():
            with self._daemon:
                await self.holder.run()
            self._stopped.set()

        with self.inside():
            lan.nursery.start_soon(run)

    async def stop_daemon(self):
        self._lan.peers.channels.pop(self.name, None)
        self._daemon.cancel()
        await self._stopped.wait()

    def kill_keepalived(self):
        """End both processes so that neither can clean up."""
        with suppress(FileNotFoundError, ProcessLookupError):
            group = os.getpgid(int((self.folder / "parent.pid").read_text()))
            os.killpg(group, signal.SIGKILL)

    async def fetch_status(self):
        with self.inside():
            return await self._lan.peers.channel(self.name).nodes.call(self.name, ADDRESS_STATUS, None)

    def count_elections(self):
        """Return how often keepalived has taken an address."""
        return (self.folder / "keepalived.log").read_text().count("Entering MASTER STATE")

    def count_backups(self):
        with suppress(FileNotFoundError):
            return (self.folder / "keepalived.log").read_text().count("Entering BACKUP STATE")
        return 0

    def serve_names(self):
        """Answer each byte at `PORT` with the host's name."""

        async def answer(stream):
            with suppress(trio.BrokenResourceError):
                async for _ in stream:
                    await stream.send_all(self.name.encode())

        with self.inside():
            listener = socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
            listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]
            self._lan.nursery.start_soon(trio.serve_listeners, answer, listeners)


class Lan:
    """`client` is a host that is no node, and the router of all nodes."""

    def __init__(self, nursery, folder, home):
        self.nursery, self.folder, self.home = nursery, folder, home
        self.cluster = LocalCluster()
        self.peers = PeerNet(nursery)
        self.nodes = []
        self.sh("ip link add name lan up type bridge mcast_snooping 0; ip link add name apart up type bridge")
        self.client = Host(self, "client", 1)

    def sh(self, script):
        return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout

    async def add_node(self, *, advertised=None, labels=None):
        host = Host(self, f"n{len(self.nodes) + 1}", 11 + len(self.nodes))
        self.nodes.append(host)
        host.sh(f"ip route add default via {self.client.address}; ip route add default via 2001:db8::1")
        facts = NodeFacts(
            address=advertised or host.address, api_port=1, peer_port=2, feature_level=LEVEL, labels=labels or {}
        )
        await self.cluster.do(AddNode(node_id=host.name, facts=facts))
        await self.cluster.do(StartNode(node_id=host.name, boot_id="b", facts=facts))
        host.serve_names()
        host.start_daemon()
        return host

    async def create(self, *addresses, **fields):
        for address in addresses:
            await self.cluster.do(CreateAddress(FloatingAddress(address=address, **fields)))

    async def drain(self, host, enable=True):
        await self.cluster.do(SetMaintenance(node_id=host.name, enable=enable, drain=enable))

    async def wait_for_holder(self, address, *, but=()):
        """Return the only node with the address, once that is none of `but`."""

        def find():
            holders = [host for host in self.nodes if host.holds(address)]
            return holders[0] if len(holders) == 1 and holders[0] not in but else None

        return await until(find, f"one holder of {address}")

    async def wait_until_eligible(self, *addresses):
        with trio.fail_after(_TIMEOUT_S):
            for host, address in itertools.product(self.nodes, addresses):
                while (await host.fetch_status())[address].problem:  # noqa: ASYNC110 - the kernel's state
                    await trio.sleep(0.05)

    async def wait_for_adverts(self, host, count):
        """Return when `count` further adverts have reached `host`. After four, it would have claimed an address."""
        with host.inside(), trio.fail_after(_TIMEOUT_S), trio.socket.socket(type=socket.SOCK_RAW, proto=112) as wire:
            for _ in range(count):
                await wire.recv(128)

    async def connect(self, address):
        with self.client.inside():
            return await trio.open_tcp_stream(address, PORT)

    async def ask(self, address):
        """Return the name of the host that answers a new connection."""
        with trio.fail_after(_TIMEOUT_S):
            async with await self.connect(address) as stream:
                return await request_name(stream)

    @asynccontextmanager
    async def keep_requesting(self, address):
        """Make new connections all the time, each with a slow request. Yields the counts of answers. None may fail."""
        answers, is_done = Counter(), trio.Event()

        async def repeat():
            while not is_done.is_set():
                with trio.fail_after(_TIMEOUT_S):
                    async with await self.connect(address) as stream:
                        await trio.sleep(0.02)
                        answers[await request_name(stream)] += 1

        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(repeat)
            yield answers
            is_done.set()


async def request_name(stream):
    with trio.fail_after(_TIMEOUT_S):
        await stream.send_all(b"?")
        return (await stream.receive_some()).decode()


@asynccontextmanager
async def open_lan(folder, monkeypatch, nodes):
    home = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    assert [name for _, name in socket.if_nameindex() if name.startswith("e")] == [], "expected a new namespace"
    monkeypatch.setattr(_thread_cache, "THREAD_CACHE", _NewThreads())
    trio.lowlevel.add_instrument(switcher := _Switcher(home))
    lan = None
    try:
        async with trio.open_nursery() as nursery:
            lan = Lan(nursery, folder, home)
            for _ in range(nodes):
                await lan.add_node()
            yield lan
            nursery.cancel_scope.cancel()
    finally:
        trio.lowlevel.remove_instrument(switcher)
        _enter(home)
        os.close(home)
        for host in [] if lan is None else [*lan.nodes, lan.client]:
            with suppress(FileNotFoundError):
                print(host.name, (host.folder / "keepalived.log").read_text().partition("Starting VRRP")[2][-2500:])
            host.kill_keepalived()
            host.proxy.stop()
            MemoryFolder(host.folder).remove()
            os.close(host.namespace)

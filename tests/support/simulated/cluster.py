"""Whole daemons in one event loop, for tests that need no process, disk or engine of their own.

    with SimulatedCluster(nodes=3, data_dir=tmp_path) as cluster:
        cluster.node(2).lag_s = 0.5
        with cluster.client(2) as client:
            client.get("/api/apps")
        time.sleep(60)  # simulated

All parts are real, and talk over loopback: API, Raft, gossip, orchestrator, agent. The engine is not (see `engine`).
Each node gets the messages of its peers with a delay, so followers are always behind the leader.

With a `seed`, a run is repeatable, and `faults` can be injected. Threads (`lockstep`), random values (`randomness`),
the network (`network`) and the machines (`kernel`) are then simulated, too. Other processes repeat a run if they also
have the same order of hashes (`hash_order`).
"""

import contextvars
import gc
import math
import os
import re
import secrets
import signal
import subprocess
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest
import structlog
import trio
from click.testing import CliRunner

from api.auth import passwords
from consensus import apply
from consensus.raft import group_commit
from consensus.raft import node as raft_node
from hivemind.cli.commands.admin.daemon import daemon
from hivemind.cli.main import cli
from hivemind.config import ConfigError, load
from hivemind.lifecycle.errors import StartupError
from hivemind.node import memory_tuning, process
from hivemind.node.host import engine_selection as engine_choice
from hivemind.node.host.lockfile import locked
from hivemind.node.restart import DaemonRestarter
from hivemind.observability.loop_lag import LoopLagMonitor
from hivemind.peer.tls_stream import TlsStream
from runtime.data_mounts import memory_folder
from runtime.volumes.archives import encryption
from tests.support import waiting
from tests.support.addresses import free_addresses
from tests.support.cluster import PROGRAM, Cluster, Node, clean_environment
from tests.support.pools import remove_pools
from tests.support.simulated.engine import SimulatedEngine
from tests.support.simulated.haproxy import replace_haproxy
from tests.support.simulated.host import Host, current_host
from tests.support.simulated.kernel import replace_kernel
from tests.support.simulated.lockstep import LockstepLoop
from tests.support.simulated.loop import SimulatedLoop, open_loop
from tests.support.simulated.network import BLOCK, SimulatedNetwork
from tests.support.simulated.programs import PROGRAMS, Process, Program
from tests.support.simulated.raft_disk import SimulatedCommitMark, SimulatedFlushes
from tests.support.simulated.randomness import seed_randomness

LAG_S = 0.005
START_S = 1_748_854_800.0
"""When a cluster with a seed starts: Monday, 2025-06-02, 09:00 UTC. Files keep real times, which must be later, so that
the product never takes a file for unchanged because of its age."""
_YOUNG_OBJECTS = 50_000
_UNREPEATABLE = re.compile(r" at 0x[0-9a-f]+| size_bytes=\d+")

current_node = contextvars.ContextVar["SimulatedNode"]("current_node")
"""The node whose daemon runs the calling code. With it, a test's patch can affect one node only."""


class SimulatedNode(Node):
    """One daemon as a task. `lag_s` is the delay of the messages from its peers, apart from gossip.

    `kill9` cancels the task. Unlike the signal, this runs `finally` blocks, so it shows nothing about durability.
    `sigstop` holds all tasks of the daemon, while its sockets stay open and its containers go on.
    """

    engine: SimulatedEngine
    host: Host
    loop: SimulatedLoop

    def __init__(self, number: int, name: str, address: str, folder: Path, argv: Sequence[str]) -> None:
        super().__init__(number, name, address, folder, argv)
        self.lag_s = LAG_S
        self.error: Exception | None = None
        """What has ended the last daemon, if neither a signal nor leaving did."""
        self._scope, self._stop, self._ended = trio.CancelScope(), trio.Event(), trio.Event()
        self._ended.set()
        self._resume: Callable[[], None] | None = None

    def is_running(self) -> bool:
        return not self._ended.is_set()

    def start(self) -> None:
        self.loop.call(self.start_in_loop)

    def start_in_loop(self) -> None:
        assert not self.is_running(), f"{self.name} runs already"
        self.forget_earlier_crashes()
        self._scope, self._stop, self._ended = trio.CancelScope(), trio.Event(), trio.Event()
        self.error = None
        self.loop.nursery.start_soon(self._run)

    async def stop_in_loop(self) -> None:
        """Stop the daemon as `sigterm` does, from a task of the simulation."""
        self._stop.set()
        await self._ended.wait()

    async def kill_in_loop(self) -> None:
        """End the daemon as `kill9` does, from a task of the simulation."""
        self._scope.cancel()
        await self._ended.wait()

    def begin_kill(self) -> None:
        """In the loop, let the daemon end as by `kill9`, without waiting for it."""
        self._scope.cancel()

    async def wait_for_end(self) -> None:
        await self._ended.wait()

    def signal(self, number: signal.Signals) -> None:
        actions: dict[int, Callable[[], None]] = {signal.SIGTERM: self._stop.set, signal.SIGKILL: self._scope.cancel}
        self.loop.call(actions[number])

    async def shut_down(self) -> None:
        """Stop the daemon as SIGTERM does, from a task of the loop."""
        self._stop.set()
        await self._ended.wait()

    def sigstop(self) -> None:
        self._resume = self._resume or self.loop.hold_tasks(lambda task: task.context.get(current_node) is self)

    def sigcont(self) -> None:
        if self._resume is not None:
            self._resume()
            self._resume = None

    def wait(self, timeout_s: float = 30.0) -> int:
        async def wait() -> None:
            with trio.fail_after(timeout_s):
                await self._ended.wait()

        self.loop.run(wait)
        return -signal.SIGKILL if self._scope.cancel_called else int(self.error is not None)

    def write_log(self, line: str) -> None:
        with self.log.open("a") as log:
            log.write(line + "\n")

    async def _run(self) -> None:
        current_node.set(self)
        current_host.set(self.host)
        try:
            flags = daemon.make_context("daemon", self.argv[self.argv.index("daemon") + 1 :]).params
            path = flags.pop("config")
            config = load(flags, clean_environment(), path)
            config.data_dir.mkdir(mode=0o700, exist_ok=True)
            with process.convert_startup_errors(), locked(config.data_dir), self._scope:
                await process.run_node(config, LoopLagMonitor(), self._stop, DaemonRestarter(config, lambda: config))
        except Exception as error:
            self.error = error
            is_expected = isinstance(error, ConfigError | StartupError)
            self.host.note(f"the daemon has failed: {error!r}")
            self.write_log(f"hivemind: {error}" if is_expected else traceback.format_exc())
        finally:
            self._ended.set()


class SimulatedCluster(Cluster):
    """A `Cluster` under simulated time, which passes while the test sleeps or waits for a node (see `loop`).

    `programs` are what containers can run, by the first word of their command. Only one such cluster can run at a time.
    """

    loop: SimulatedLoop
    network: SimulatedNetwork
    """Only with a seed."""

    def __init__(
        self, *, programs: Mapping[str, Program] | None = None, seed: int | None = None, nodes: int = 3, **settings: Any
    ) -> None:
        if seed is not None:
            settings["addresses"] = [f"{BLOCK}{number}" for number in range(1, nodes + 1)]
        with nullcontext() if seed is None else seed_randomness(seed):
            super().__init__(nodes=nodes, **settings)
        self.seed = seed
        self._trace: list[str] = []
        self.programs = {**PROGRAMS, **(programs or {})}
        self._stack = ExitStack()
        self._addresses: set[str] = set()

    @property
    def trace(self) -> list[str]:
        """The daemons' logs, the starts and ends of containers, and all notes. The same seed gives the same trace.

        The parent of `data_dir` is written as ``$TMP``. Left out are memory addresses, and the sizes of backups, which
        depend on the real times and owners of their files. Without a seed, it is empty.
        """
        folder = str(self.data_dir.parent)
        return [_UNREPEATABLE.sub("", line.replace(folder, "$TMP")) for line in self._trace]

    def note(self, text: str, source: str = "test") -> None:
        """Add a line to the trace."""
        if self.seed is not None:
            self._trace.append(f"{self.loop.elapsed_s():10.4f} {source} {text}")

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        return SimulatedNode(number, f"node-{number}-{self.name}", address, self.data_dir, argv)

    def node(self, number: int) -> SimulatedNode:
        node = super().node(number)
        assert isinstance(node, SimulatedNode)
        return node

    def make_newcomer(self, *options: str, name: str | None = None) -> SimulatedNode:
        """Return a daemon with an address of its own, which is neither started nor one of `nodes`."""
        (address,) = free_addresses(1) if self.seed is None else [f"{BLOCK}{len(self._addresses) + 1}"]
        argv = [*PROGRAM, "daemon", "--runtime", "process", "--rate-limit", "off", *options]
        folder = self.data_dir / f"newcomer-{secrets.token_hex(3)}"
        folder.mkdir()
        node = SimulatedNode(0, name or folder.name, address, folder, argv)
        self._attach(node)
        return node

    def move(self, node: SimulatedNode, address: str) -> None:
        """Give a stopped node's machine another address."""
        node.move(address)
        node.host.address = address
        self._addresses.add(address)

    def replace_apply(self, command: type, function: Callable[..., Any]) -> None:
        """Let all nodes apply commands of this type by `function`, until the cluster is stopped."""
        self._stack.callback(apply.get_handler.cache_clear)
        self._stack.enter_context(pytest.MonkeyPatch.context()).setitem(apply._APPLY, command, function)
        apply.get_handler.cache_clear()

    def list_running(self) -> list[Process]:
        """Return the programs that run on all nodes."""
        return [process for node in self.nodes for process in self.node(node.number).engine.list_running()]

    def start(self) -> None:
        self.open()
        self.form()

    def open(self) -> None:
        """Begin the simulation, without starting a node."""
        patch = self._stack.enter_context(pytest.MonkeyPatch.context())
        _replace_machine(patch, self.data_dir)
        self._stack.callback(structlog.configure, **structlog.get_config())
        structlog.configure(processors=[structlog.processors.format_exc_info, _log_at_node])
        self._stack.callback(remove_pools, self.data_dir)
        if self.seed is None:
            _delay_peer_messages(patch)
            self.loop = self._stack.enter_context(open_loop(self._addresses))
        else:
            self._open_repeatably(self.seed)
        for node in self.nodes:
            self._attach(self.node(node.number))

    def _open_repeatably(self, seed: int) -> None:
        self._stack.enter_context(seed_randomness(seed))
        _freeze_modules()
        self._stack.callback(gc.set_threshold, *gc.get_threshold())
        gc.set_threshold(_YOUNG_OBJECTS)
        # The daemons need these replacements until they have ended with the loop.
        replacements = self._stack.enter_context(ExitStack())
        self.loop = loop = LockstepLoop(seed)
        self._stack.enter_context(open_loop(self._addresses, loop, START_S))
        self._stack.callback(lambda: self.note(f"schedule {loop.digest_schedule()}"))
        self.network = SimulatedNetwork(loop, _get_lag_s)
        self.network.install(replacements.enter_context(pytest.MonkeyPatch.context()))
        replace_kernel(replacements, loop, lambda: current_node.get().engine)

    def _attach(self, node: SimulatedNode) -> None:
        self._addresses.add(node.address)
        node.loop = self.loop
        node.host = Host(node.number, node.address, partial(self.note, source=f"node-{node.number}"))
        node.engine = SimulatedEngine(node.host, self.programs, self.loop, node.log.with_suffix(".engine"))
        self._stack.callback(self.loop.call, node.engine.kill_all)
        self._stack.callback(node.sigcont)

    def stop(self) -> None:
        self._stack.close()

    def cli(self, number: int, *arguments: str, timeout_s: float = math.inf) -> subprocess.CompletedProcess[str]:
        """Run `hivemind …` in this process. Commands that need a terminal or signals, such as `exec`, cannot run."""
        done = CliRunner().invoke(cli, arguments, env=self.login_variables(number), catch_exceptions=False)
        return subprocess.CompletedProcess(arguments, done.exit_code, done.stdout, done.stderr)


@cache
def _freeze_modules() -> None:
    """Keep the collector away from the modules, as a plugin does in tests. Counting visits every frozen object."""
    if not gc.get_freeze_count():
        gc.collect()
        gc.freeze()


def _log_at_node(_: object, method: str, event: structlog.typing.EventDict) -> str:
    node = current_node.get(None)
    if node is not None and method != "debug":
        name, fields = event.pop("event"), " ".join(f"{key}={value}" for key, value in event.items())
        node.write_log(f"{node.loop.elapsed_s():8.3f} {method} {name} {fields}")
        node.host.note(f"{method} {name} {fields}")
    raise structlog.DropEvent


def _get_lag_s() -> float:
    # Commands on a node's machine use the peer channel, too.
    return node.lag_s if (node := current_node.get(None)) else 0


def _delay_peer_messages(patch: pytest.MonkeyPatch) -> None:
    read = TlsStream._read

    async def read_late(stream: TlsStream, expected_bytes: int = 0) -> bytes:
        await trio.lowlevel.wait_readable(stream.transport_stream.socket)
        await trio.sleep(_get_lag_s())
        return await read(stream)

    patch.setattr(TlsStream, "_read", read_late)


def _replace_machine(patch: pytest.MonkeyPatch, folder: Path) -> None:
    """Replace the engine, HAProxy and the pace of the disk. Leave this process's settings and the mounts alone."""

    async def open_engine(*_: object, **__: object) -> SimulatedEngine:
        return current_node.get().engine

    def open_without_mount(memory: memory_folder.MemoryFolder) -> Path:
        memory.path.mkdir(parents=True, exist_ok=True)
        return memory.path

    patch.setattr(memory_folder.MemoryFolder, "open", open_without_mount)
    patch.setattr(engine_choice, "select_engine", open_engine)
    patch.setattr(engine_choice, "open_engine", open_engine)
    replace_haproxy(patch)
    patch.setattr(waiting, "PAUSE_SHARE", 0.25)
    patch.setattr(group_commit, "FlushThread", lambda ended: SimulatedFlushes(current_node.get().loop.nursery, ended))
    patch.setattr(raft_node, "CommitMarkWriter", SimulatedCommitMark)
    patch.setattr(memory_folder, "default_path", lambda name: folder / "run" / name)
    patch.setattr(process, "_print_secret", lambda text: current_node.get().write_log(text))
    # These are expensive on purpose.
    patch.setattr(encryption, "MEMORY_BYTES", 8192)
    patch.setattr(passwords, "_MEMORY_BYTES", 8192)
    for name in ("fsync", "fdatasync"):
        patch.setattr(os, name, lambda descriptor: None)
    for name in ("freeze_objects", "tune_garbage_collector"):
        patch.setattr(memory_tuning, name, lambda: None)

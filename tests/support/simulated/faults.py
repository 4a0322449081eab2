"""Faults for a simulated cluster with a seed.

    faults = Faults(cluster)
    fault = faults.partition([1], [2, 3])
    time.sleep(60)
    fault.heal()

Nodes are given by their numbers. The methods take no time, and work in the test and in tasks. Faults may overlap, also
on one node. The test's own clients are outside of all partitions.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from tests.support.simulated.cluster import SimulatedCluster, SimulatedNode, current_node
from tests.support.simulated.host import current_host
from tests.support.simulated.network import Link


class Fault:
    """An active fault. Its text says what it is."""

    def __init__(self, text: str, end: Callable[[Fault], None]) -> None:
        self._text = text
        self._end = end

    def __str__(self) -> str:
        return self._text

    def heal(self) -> None:
        """End the fault, unless it has ended already."""
        self._end(self)


class Faults:
    """Begins and heals the faults of one running cluster. Each is noted in its trace."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        if cluster.seed is None:
            raise ValueError("faults need a cluster with a seed")
        self._cluster = cluster
        self._active: dict[Fault, ExitStack] = {}
        self._freezes: list[tuple[int, Fault]] = []
        self._kills = Counter[int]()
        self._killed: set[int] = set()
        """The nodes whose daemons are to start again. One that has left the cluster is not among them."""

    @property
    def active(self) -> list[Fault]:
        return list(self._active)

    def heal_all(self) -> None:
        for fault in self.active:
            fault.heal()

    def can_reach(self, one: int, other: int) -> bool:
        """Return whether packets pass between two machines in both directions."""
        return self._cluster.network.is_open(self._cluster.node(one).address, self._cluster.node(other).address)

    def partition(self, senders: Collection[int], receivers: Collection[int], *, one_way: bool = False) -> Fault:
        """Lose the packets between two groups; with `one_way`, only those of `senders`. Other nodes reach both."""
        text = f"partition {sorted(senders)} {'->' if one_way else '<->'} {sorted(receivers)}"
        links = self._list_links(senders, receivers) + ([] if one_way else self._list_links(receivers, senders))
        return self._begin(text, self._cut(links))

    def isolate(self, number: int) -> Fault:
        """Cut a node off from all others."""
        return self.partition([number], [node.number for node in self._cluster.nodes if node.number != number])

    def kill_daemon(self, number: int) -> Fault:
        """Kill a daemon, whose containers go on. Healing starts it again."""
        return self._begin(f"kill the daemon of node {number}", self._kill(self._cluster.node(number)))

    def power_off(self, number: int) -> Fault:
        """End a machine's daemon and containers, unnoticed by its peers. Healing boots it. No written data is lost."""
        node = self._cluster.node(number)
        return self._begin(f"power off node {number}", self._kill(node), self._switch_off(node))

    def freeze(self, number: int, *, containers: bool = False) -> Fault:
        """Stop a daemon as SIGSTOP does, and with `containers` also these. Killing the daemon heals it."""
        text = f"freeze {'' if containers else 'the daemon of '}node {number}"
        fault = self._begin(text, self._hold(self._cluster.node(number), containers))
        self._freezes.append((number, fault))
        return fault

    def slow_fsync(self, number: int, seconds: float) -> Fault:
        """Prolong each flush of Raft's log, and each `fsync` and btrfs commit in a worker thread."""
        delays_s = self._cluster.node(number).host.fsync_delays_s
        return self._begin(f"fsync takes {seconds:g} s on node {number}", _add(delays_s, seconds))

    def shift_clock(self, number: int, seconds: float) -> Fault:
        """Set the wall clock of a node's daemon and containers ahead, or with negative `seconds` back."""
        shifts_s = self._cluster.node(number).host.clock_shifts_s
        return self._begin(f"shift the clock of node {number} by {seconds:+g} s", _add(shifts_s, seconds))

    def step_clock(self, number: int, seconds: float) -> None:
        """Shift a node's clock as the first time synchronisation does, so that its daemon follows at once."""
        self.shift_clock(number, seconds)
        host = self._cluster.node(number).host

        def adopt() -> None:
            token = current_host.set(host)
            try:
                host.clock.adopt_system_time()
            finally:
                current_host.reset(token)

        self._cluster.loop.call(adopt)

    def block_backup_target(self, *numbers: int) -> Fault:
        """Fail all operations on backup targets that are directories, on some nodes or by default on all."""
        return self._block("the backup target", "backup_target_blocks", numbers)

    def block_registry(self, *numbers: int) -> Fault:
        """Fail look-ups, and the pulls of images that a node lacks, on some nodes or by default on all."""
        return self._block("the registry", "registry_blocks", numbers)

    def _begin(self, text: str, *effects: AbstractContextManager[None]) -> Fault:
        fault, stack = Fault(text, lambda fault: self._cluster.loop.call(self._heal, fault)), ExitStack()

        def begin() -> None:
            self._cluster.note(f"fault: {text}")
            self._active[fault] = stack
            for effect in effects:
                stack.enter_context(effect)

        self._cluster.loop.call(begin)
        return fault

    def _heal(self, fault: Fault) -> None:
        if (stack := self._active.pop(fault, None)) is not None:
            self._cluster.note(f"healed: {fault}")
            stack.close()

    def _list_links(self, senders: Collection[int], receivers: Collection[int]) -> list[Link]:
        node = self._cluster.node
        return [(node(one).address, node(other).address) for one in senders for other in receivers if one != other]

    def _block(self, what: str, counter: str, numbers: Collection[int]) -> Fault:
        numbers = sorted(numbers or (node.number for node in self._cluster.nodes))
        counts = [_count(self._cluster.node(number).host, counter) for number in numbers]
        return self._begin(f"block {what} on nodes {numbers}", *counts)

    # The effects have no `finally`: at the end of a simulation, they are dropped without being healed.

    @contextmanager
    def _cut(self, links: list[Link]) -> Iterator[None]:
        self._cluster.network.cut(links)
        yield
        self._cluster.network.restore(links)

    @contextmanager
    def _hold(self, node: SimulatedNode, containers: bool) -> Iterator[None]:
        thaws = [process.freeze() for process in node.engine.list_running() if containers]
        thaws.append(self._cluster.loop.hold(lambda task: task.context.get(current_node) is node))
        yield
        for thaw in thaws:
            thaw()

    @contextmanager
    def _kill(self, node: SimulatedNode) -> Iterator[None]:
        self._kills[node.number] += 1
        if node.is_running():
            self._killed.add(node.number)
            node.begin_kill()
        for number, freeze in self._freezes:
            if number == node.number:
                self._heal(freeze)
        yield
        self._kills[node.number] -= 1
        if node.number in self._killed and node.is_running():
            self._cluster.loop.start_detached(self._restart_after_end, node)
        else:
            self._restart(node)

    async def _restart_after_end(self, node: SimulatedNode) -> None:
        await node.wait_for_end()
        self._restart(node)

    def _restart(self, node: SimulatedNode) -> None:
        if not self._kills[node.number] and node.number in self._killed and not node.is_running():
            self._killed.remove(node.number)
            node.start_in_loop()

    @contextmanager
    def _switch_off(self, node: SimulatedNode) -> Iterator[None]:
        everyone = [each.number for each in self._cluster.nodes]
        links = self._list_links([node.number], everyone) + self._list_links(everyone, [node.number])
        self._cluster.network.cut(links)
        node.engine.kill_all()
        yield
        node.host.boots, node.host.booted_at_s = node.host.boots + 1, self._cluster.loop.elapsed_s()
        self._cluster.network.break_connections(links)
        self._cluster.network.restore(links)


@contextmanager
def _add(values: list[float], value: float) -> Iterator[None]:
    values.append(value)
    yield
    values.remove(value)


@contextmanager
def _count(owner: object, counter: str) -> Iterator[None]:
    setattr(owner, counter, getattr(owner, counter) + 1)
    yield
    setattr(owner, counter, getattr(owner, counter) - 1)

"""Faults of simulated nodes, several at once, and changes by users in between. The world's generator chooses them."""

from collections.abc import Awaitable, Callable, Sequence

import trio
from msgspec import Struct

from consensus.commands import ChangeNodeLabels, SetMaintenance
from consensus.model.node import Taint
from tests.sim.orchestrator_world import SimulatedMachine, World

KINDS = ("power", "daemon", "restart", "pause", "drain")
TAINTS = [Taint("out", effect=effect) for effect in ("NoSchedule", "NoExecute")]


class RandomFaults(Struct, frozen=True, kw_only=True):
    """A random sequence of faults and changes.

    Attributes:
        times: the number of faults and changes in total.
        per_s: their average number in a second.
        changes: the share of changes, between 0 and 1.
        kinds: the kinds of faults. One that is listed twice is twice as likely.
        at_once: the largest number of nodes with a fault at the same time.
        longest_s: the longest duration of a fault.
        longest_restart_s: the longest duration of a daemon's restart, during which containers may keep running.
    """

    times: int
    per_s: float
    changes: float
    kinds: Sequence[str] = KINDS
    at_once: int
    longest_s: float
    longest_restart_s: float

    async def run(self, world: World, change: Callable[[int], Awaitable[None]]) -> None:
        """Return after the last fault has ended. `change(number)` makes a user's change."""
        rng = world.rng
        async with trio.open_nursery() as troubles:
            busy: set[str] = set()

            async def disturb(node: SimulatedMachine) -> None:
                await self._disturb(world, node)
                busy.discard(node.id)

            for number in range(self.times):
                await trio.sleep(rng.expovariate(self.per_s))
                if rng.random() < self.changes:
                    await change(number)
                    continue
                # n0 is the leader, and has no faults.
                node = world.nodes[rng.choice(sorted(world.nodes)[1:])]
                if node.id not in busy and len(busy) < self.at_once:
                    busy.add(node.id)
                    troubles.start_soon(disturb, node)

    async def _disturb(self, world: World, node: SimulatedMachine) -> None:
        """Cause one fault, and end it some time later."""
        rng = world.rng
        match rng.choice(self.kinds):
            case "power" | "daemon" as kind:
                node.stop(power=kind == "power")
                await trio.sleep(rng.uniform(0.5, self.longest_s))
                await node.start()
            case "restart":
                node.restart()
                await trio.sleep(rng.uniform(0.5, self.longest_restart_s))
                await node.start()
            case "pause":
                node.pause()
                await trio.sleep(rng.uniform(0.5, self.longest_s))
                await node.resume()
            case "taint":
                taint = rng.choice(TAINTS)
                await world.propose(ChangeNodeLabels(node.id, add_taints=[taint]))
                await trio.sleep(rng.uniform(1, self.longest_s))
                await world.propose(ChangeNodeLabels(node.id, remove_taints=[taint]))
            case "drain":
                await world.propose(SetMaintenance(node.id, enable=True, drain=True))
                await trio.sleep(rng.uniform(1, self.longest_s))
                await world.propose(SetMaintenance(node.id, enable=False))

"""The stored decision whether this node leaves its containers open to machines that route to them.

Versions before 0.9 left that to the host's firewall. If such routing works when a node is upgraded, the node keeps it
until an admin sets `overlay.routed_from`. The decision is made once, before the node writes its own rules, and can only
change from open to closed.
"""

from pathlib import Path
from typing import Protocol

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import atomic_files
from runtime.engine.docker.networks import NetworkSpec
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.iptables_rules import convert_plan_to_ipv6
from runtime.network.overlay.kernel import Kernel
from runtime.network.overlay.plan import OverlayPlan
from runtime.network.overlay.routing_detection import may_accept_routed_packets

log = structlog.get_logger()

FILE = "open-routing.json"


class RoutingDecision(Struct, frozen=True):
    """`open_versions` lists the IP versions (4, 6) in which routed connections are left to the host's firewall."""

    open_versions: tuple[int, ...] = ()


_CLOSED = RoutingDecision()


class DecisionStore(Protocol):
    """Stores the decision. All methods raise OverlayError."""

    async def load(self) -> RoutingDecision | None: ...
    async def save(self, decision: RoutingDecision | None) -> None: ...


class FileDecisionStore:
    """Stores the decision in the data directory `folder`."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE

    async def load(self) -> RoutingDecision | None:
        """Return the stored decision, or None if there is none. A damaged file counts as closed."""
        try:
            return msgspec.json.decode(await trio.Path(self._path).read_bytes(), type=RoutingDecision)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            log.warning("routing_decision_damaged", path=str(self._path), reason=str(error))
            return _CLOSED
        except OSError as error:
            raise OverlayError(f"cannot read {self._path}: {error.strerror}") from error

    async def save(self, decision: RoutingDecision | None) -> None:
        """Store the decision, or delete it if it is None."""
        try:
            if decision is None:
                await trio.Path(self._path).unlink(missing_ok=True)
            else:
                await trio.to_thread.run_sync(atomic_files.write, self._path, msgspec.json.encode(decision))
        except OSError as error:
            raise OverlayError(f"cannot write {self._path}: {error.strerror}") from error


class OpenRouting:
    """Makes, stores and ends the decision."""

    def __init__(self, store: DecisionStore) -> None:
        self._store = store
        self._decision: RoutingDecision | None = None
        self._stored: RoutingDecision | None = None

    @property
    def open_versions(self) -> tuple[int, ...]:
        """The IP versions that stay open; empty until the decision is known."""
        return (self._decision or _CLOSED).open_versions

    async def needs_network(self, plan: OverlayPlan) -> bool:
        """Return whether `update` has yet to decide by the engine's network. Raises OverlayError."""
        return plan.routed_from is None and self._decision is None and await self._store.load() is None

    async def update(self, plan: OverlayPlan, network: NetworkSpec | None, kernel: Kernel) -> None:
        """Bring the decision up to date, and store it. Raises OverlayError.

        Call this before creating the engine's network, because a `network` of this node that is older than the decision
        is the mark of an upgrade.
        """
        if plan.routed_from is not None:
            self._decision = _CLOSED
        elif self._decision is None:
            self._stored = await self._store.load()
            self._decision = self._stored or await _decide(plan, network, kernel)
        if self._decision != self._stored:
            await self._store.save(self._decision)
            self._stored = self._decision
            log.info("routing_decision", open_ip_versions=list(self.open_versions))

    async def forget(self) -> None:
        """Delete the decision when the node leaves its cluster. Raises OverlayError."""
        await self._store.save(None)


async def _decide(plan: OverlayPlan, network: NetworkSpec | None, kernel: Kernel) -> RoutingDecision:
    if network is None:
        return _CLOSED
    plans = {4: plan, 6: convert_plan_to_ipv6(plan)} if plan.subnet6 and network.subnet6 else {4: plan}
    saved = {version: await kernel.dump_iptables(ipv6=version == 6) for version in plans}
    return RoutingDecision(tuple(each for each in plans if may_accept_routed_packets(saved[each], plans[each])))

"""The leader's controller that keeps each cloud floating address assigned to a healthy node.

Each address has a task that works in rounds. A round queries the provider and the nodes, records the current holder,
and moves the address if plan.py decides to. The target is committed to the replicated state before the provider is
called, so a new leader continues the same move.

A round starts when a node's suitability for holding the address (its fitness) changes. Rounds also repeat at growing
intervals, because a request whose response was lost may still take effect, and an operator may move the address by
hand.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

import structlog
import trio

from api.interfaces.cloud_types import CloudAway, CloudError, CloudMissing, CloudRefusal
from consensus.commands import AssignAddress, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.cloud_provider import CloudProvider
from consensus.model.floating_address import FloatingAddress
from consensus.model.node import NodeStatus
from consensus.queries.alert_reconciliation import ObservedProblem, make_resolve_alert_commands, reconcile_alert
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cloud.addresses import plan
from hivemind.cloud.addresses.driver import AddressDriver, CandidateHost
from hivemind.cloud.addresses.node_matching import NodeNetworkReport, match_nodes_to_hosts
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.backoff import Backoff
from runtime.container_access import GatewayError
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()

FIRST_PAUSE_S = 2.0
MAX_RETRY_PAUSE_S = 30.0
"""The maximum interval between rounds while an address is not served, or needs to move."""
MAX_PAUSE_S = 300.0
"""The maximum interval between rounds otherwise.

A round makes about three requests; Hetzner allows 3,600 an hour.
"""
MOVE_TIMEOUT_S = 30.0
_POLL_INTERVAL_S = 1.0


class _NotRecorded(Exception):
    """Raised when a proposal was not applied to the replicated state, to restart the round."""


class _AddressHistory:
    """The current leader's in-memory history of one address: its known hosts and failed moves.

    See `plan.decide_address_move`.
    """

    def __init__(self) -> None:
        self.own_hosts: set[str] = set()
        self.failures = Counter[str]()


class FloatingAddressController:
    """Keeps each cloud floating address assigned to a node that can serve it.

    Args:
        driver: returns the address driver for a provider. Raises CloudRefusal.
        ask: takes a node ID and an address, and fetches that node's report. Raises GatewayError.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        driver: Callable[[CloudProvider], Awaitable[AddressDriver]],
        *,
        ask: Callable[[str, str], Awaitable[NodeNetworkReport]],
        now_s: Callable[[], float],
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._driver = driver
        self._ask = ask
        self._now_s = now_s
        self._changed = trio.Event()
        self._deciding = trio.Lock()

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, self._run_as_leader)

    async def check_address_usable(self, row: FloatingAddress) -> None:
        """Raise CloudError unless the account owns the address, no foreign machine uses it, and a node can take it."""
        try:
            survey = await self._inspect_address(row, await self._get_address_driver(row))
        except CloudMissing as error:
            raise CloudRefusal(f"address: {error}") from error
        if reason := plan.explain_unusable_address(self._fsm.state, row, survey):
            raise CloudRefusal(f"address: {reason}")

    async def _run_as_leader(self, _term: int) -> None:
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                # This wait can last months, so hold only the relevant tables in memory rather than a whole State.
                inputs = _select_watched_tables(self._fsm.state)
                await self._sync_address_workers(self._fsm.state, workers)
                await self._fsm.wait_for_change(**inputs)

    async def _sync_address_workers(self, state: State, workers: KeyedTaskSet) -> None:
        """Run a worker for each managed address, and resolve the alerts of all other addresses."""
        rows = list(filter(_is_active_cloud_address, state.addresses.values()))
        workers.update(
            {
                (row.address, row.created_at_s): (
                    f"address {row.address}",
                    partial(self._keep_address_assigned, row.address, _AddressHistory()),
                )
                for row in rows
            }
        )
        self._changed.set()
        self._changed = trio.Event()
        for command in make_resolve_alert_commands(
            state, [AlertKind.ADDRESS_STUCK], kept={row.address for row in rows}
        ):
            await self._try(command)

    async def _keep_address_assigned(self, address: str, memory: _AddressHistory) -> None:
        pauses = Backoff(first_s=FIRST_PAUSE_S, last_s=MAX_PAUSE_S)
        had_problem = False
        while (row := self._fsm.state.addresses.get(address)) is not None:
            seen, least_s = self._snapshot_nodes(row), 0.0
            try:
                decision = await self._reconcile_address_once(row, memory)
            except _NotRecorded:
                await trio.sleep(FIRST_PAUSE_S)
                continue
            except CloudError as error:
                log.warning("floating_address_waits", address=address, reason=str(error))
                decision = plan.AddressMoveDecision(
                    problem=str(error), is_served=self._rate_holder_fitness(address) < plan.NodeFitness.DOWN
                )
                least_s = error.retry_after_s if isinstance(error, CloudAway) else 0.0
            # Alert only on the second problem in a row, because single provider failures are common.
            if had_problem or not decision.problem:
                await self._update_alert(address, decision)
            if had_problem != bool(decision.problem) or decision.target is not None:
                pauses.reset()
            had_problem = bool(decision.problem)
            pause_s = pauses.next_delay_s()
            if had_problem and not (decision.is_served and self._rate_holder_fitness(address) is plan.NodeFitness.FIT):
                pause_s = min(pause_s, MAX_RETRY_PAUSE_S)
            if await self._wait_for_node_change(row, seen, max(pause_s, least_s)):
                pauses.reset()

    async def _reconcile_address_once(self, row: FloatingAddress, memory: _AddressHistory) -> plan.AddressMoveDecision:
        """Inspect one address, move it if needed, and return the decision, updated with the move's result.

        Raises CloudError or _NotRecorded.
        """
        driver = await self._get_address_driver(row)
        survey = await self._inspect_address(row, driver)
        # Decide for one address at a time. On AWS, if two addresses chose the same machine, the second would evict the
        # first.
        async with self._deciding:
            state = self._fsm.state
            if row.address not in state.addresses:
                raise _NotRecorded
            row = state.addresses[row.address]
            decision = plan.decide_address_move(
                state, row, survey, self._now_s(), own_hosts=memory.own_hosts, failures=memory.failures
            )
            if decision.holder is not None:
                memory.own_hosts.add(survey.address.host_id)
            await self._record_assignment(row.address, decision.holder, decision.target)
        if decision.target is None:
            memory.failures.clear()
            return decision
        host = survey.machines[decision.target]
        memory.own_hosts.add(host.id)
        try:
            await driver.assign_address(survey.address, host)
            await _wait_until_assigned(driver, row.address, host)
        except CloudError as error:
            # Even a "retry later" error may be specific to this machine, so the next round prefers another.
            memory.failures[decision.target] += 1
            pause_s = error.retry_after_s if isinstance(error, CloudAway) else 0.0
            raise CloudAway(f"it did not move to {decision.target}: {error}", retry_after_s=pause_s) from error
        await self._record_assignment(row.address, decision.target, None)
        log.info("floating_address_moved", address=row.address, node=decision.target, machine=host.id)
        return plan.AddressMoveDecision(holder=decision.target, target=decision.target, is_served=True)

    async def _get_address_driver(self, row: FloatingAddress) -> AddressDriver:
        provider = self._fsm.state.cloud_providers.get(row.provider or "")
        if provider is None:
            raise CloudRefusal(f"provider: there is no cloud provider {row.provider!r}")
        return await self._driver(provider)

    async def _inspect_address(self, row: FloatingAddress, driver: AddressDriver) -> plan.AddressInventory:
        """Collect the nodes' reports and the provider's view of an address. Raises CloudError.

        The nodes are queried first, so that the provider's data is as fresh as possible.
        """
        reports: dict[str, NodeNetworkReport] = {}

        async def ask(node_id: str) -> None:
            try:
                reports[node_id] = await self._ask(node_id, row.address)
            except GatewayError as error:
                log.info("floating_address_not_reported", address=row.address, node=node_id, reason=str(error))

        async with trio.open_nursery() as nursery:
            for node in self._fsm.state.nodes.values():
                if node.status is NodeStatus.READY:
                    nursery.start_soon(ask, node.id)
        address = await driver.find_address(row.address)
        hosts = await driver.list_hosts(address)
        return plan.AddressInventory(
            address=address,
            machines=match_nodes_to_hosts(self._fsm.state, row.provider or "", hosts, reports),
            reports=reports,
            holder=next((host for host in hosts if host.id == address.host_id), None),
        )

    # -- waiting

    async def _wait_for_node_change(self, row: FloatingAddress, seen: object, pause_s: float) -> bool:
        """Wait for `pause_s`, or until the nodes' state differs from `seen`. Return whether it changed."""
        with trio.move_on_after(pause_s):
            while self._snapshot_nodes(row) == seen:
                ends_s = (
                    plan.compute_restart_deadline_s(node) - self._now_s() for node in self._fsm.state.nodes.values()
                )
                with trio.move_on_after(min((left_s for left_s in ends_s if left_s > 0), default=math.inf)):
                    await self._changed.wait()
            return True
        return False

    def _snapshot_nodes(self, row: FloatingAddress) -> object:
        """Return a snapshot of the state that affects a decision, for detecting changes."""
        state, wall_s = self._fsm.state, self._now_s()
        nodes = {
            node.id: (node.status is NodeStatus.READY, node.boot_id, plan.rate_node_fitness(row, node, wall_s))
            for node in state.nodes.values()
        }
        return nodes, state.cloud_providers.get(row.provider or "")

    def _rate_holder_fitness(self, address: str) -> plan.NodeFitness:
        state = self._fsm.state
        row = state.addresses.get(address)
        if row is None or row.assigned_to is None:
            return plan.NodeFitness.DOWN
        return plan.rate_node_fitness(row, state.nodes[row.assigned_to], self._now_s())

    # -- proposals

    async def _record_assignment(self, address: str, assigned_to: str | None, wanted_at: str | None) -> None:
        """Commit the address's holder and target, if they changed. Raises _NotRecorded if the proposal fails."""
        row = self._fsm.state.addresses.get(address)
        if row is not None and (row.assigned_to, row.wanted_at) == (assigned_to, wanted_at):
            return
        if not (await self._try(AssignAddress(address, assigned_to, wanted_at))).is_accepted:
            raise _NotRecorded

    async def _update_alert(self, address: str, decision: plan.AddressMoveDecision) -> None:
        severity = Severity.WARNING if decision.is_served else Severity.CRITICAL
        problem = ObservedProblem(severity, f"address/{address}", f"floating address {address}: {decision.problem}")
        wanted = problem if decision.problem and address in self._fsm.state.addresses else None
        raised = self._fsm.state.alerts.get(AlertKind.ADDRESS_STUCK.get_lifecycle_id(address))
        if wanted and raised and raised.severity is not severity:
            # `reconcile_alert` would leave the alert critical although the outage is over.
            await self._try(ResolveAlert(raised.id))
        for command in reconcile_alert(self._fsm.state, AlertKind.ADDRESS_STUCK, address, wanted, self._now_s()):
            await self._try(command)


async def _wait_until_assigned(driver: AddressDriver, address: str, host: CandidateHost) -> None:
    """Poll until the provider shows the address assigned to `host`. Raises CloudError on timeout or failure."""
    deadline = trio.current_time() + MOVE_TIMEOUT_S
    while (found := await driver.find_address(address)).host_id != host.id or found.is_moving:
        if trio.current_time() >= deadline:
            raise CloudRefusal(f"the provider accepted the request, but has not completed it in {MOVE_TIMEOUT_S:.0f} s")
        await trio.sleep(_POLL_INTERVAL_S)


def _is_active_cloud_address(row: FloatingAddress) -> bool:
    return row.provider is not None and not row.suspended


def _select_watched_tables(state: State) -> dict[str, object]:
    """Return the state tables whose changes affect floating addresses, by table name."""
    return state.select_fields("addresses", "alerts", *(("nodes", "cloud_providers") if state.addresses else ()))

"""Run a rolling cluster upgrade, switching one node at a time to the new version (a "swap").

A swap may keep a daemon down for minutes, so a node starts its swap only once it writes no volume that can fail over.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import structlog
import trio
from msgspec.structs import replace

from api.interfaces.upgrade import NodeUpgradeStatus, Upgrade, UpgradeStatus
from consensus import clock
from consensus.encoding.timestamp import format_utc
from consensus.model.node import format_node_ids
from consensus.model.operation import OperationStep
from consensus.model.volume_group import VolumeGroup
from consensus.queries.operations.operation_conflicts import list_node_conflicts
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.installation.services import BEGIN_SWAP, INSTALLATION, MAX_SWAP_DURATION_S, Swap, SwapRequest, SwapState
from hivemind.lifecycle.writer_handover import (
    WriterHandover,
    describe_refused_upgrade,
    describe_volume,
    list_groups_that_fail_over,
)
from hivemind.upgrade import plan, volume_reports
from hivemind.upgrade.plan import ClusterInventory
from runtime.container_access import GatewayError, NodeUnreachable
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

SETTLE_S = 120.0
"""How long the cluster may take to become healthy again before the next node is upgraded."""
MAX_HANDOVER_S = 900.0
"""How long a node's volumes may take to move, as for a reboot. A move waits for the jobs that use its volumes."""
_SWAP_START_TIMEOUT_S = 60.0
"""How long to wait for a node to report a new swap, after a request whose response was lost."""
_POLL_INTERVAL_S = 1.0


class _Stopped(Exception):
    """The upgrade cannot continue. The message gives the reason."""


class _Cancelled(Exception):
    """A user cancelled the upgrade, and no node is in the middle of its swap."""


def mark_upgrade_ended(upgrade: Upgrade, status: UpgradeStatus, message: str) -> Upgrade:
    """Return `upgrade` marked as ended.

    A node that is still upgrading counts as failed, since its outcome is unknown.
    """
    nodes = [
        replace(each, status=NodeUpgradeStatus.FAILED, message="the result of its upgrade is unknown")
        if each.status is NodeUpgradeStatus.UPGRADING
        else each
        for each in upgrade.nodes
    ]
    return replace(upgrade, status=status, message=message, finished_at=format_utc(clock.now_s()), nodes=nodes)


def mark_completed_or_incomplete(upgrade: Upgrade) -> Upgrade:
    """Return `upgrade` marked as completed, or as incomplete if some nodes need a manual upgrade."""
    if manual := [each.node_id for each in upgrade.nodes if each.status is NodeUpgradeStatus.MANUAL]:
        return mark_upgrade_ended(
            upgrade, UpgradeStatus.INCOMPLETE, f"{format_node_ids(manual)} must be upgraded manually"
        )
    return mark_upgrade_ended(upgrade, UpgradeStatus.COMPLETED, f"all nodes run the version of {upgrade.source}")


class RollingUpgrade:
    """Executes one rolling upgrade. `upgrade` holds its current state.

    Args:
        survey: queries all nodes for their installed versions.
        store: persists the upgrade across daemon restarts.
        make_handover: returns the object that moves a node's volumes.
    """

    def __init__(
        self,
        upgrade: Upgrade,
        nodes: NodeRpc,
        fsm: StateMachine,
        *,
        survey: Callable[[], Awaitable[ClusterInventory]],
        store: Callable[[Upgrade], Awaitable[None]],
        make_handover: Callable[[str], WriterHandover],
    ) -> None:
        self.upgrade = upgrade
        self._nodes = nodes
        self._survey = survey
        self._store = store
        self._fsm = fsm
        self._make_handover = make_handover
        self._is_cancelled = False
        self._handover_limit = trio.CancelScope()
        self._last_handover: tuple[State, list[VolumeGroup]] | None = None
        """The state before the last handover, and the groups that it moved, until their apps are ready again."""
        self._troubles_before: dict[str, set[str]] = {}
        """For each node whose swap has started, the problems that it had before."""

    def cancel(self) -> None:
        """Cancel the upgrade: no further node starts its swap."""
        self._is_cancelled = True
        self._handover_limit.cancel()
        self.upgrade = replace(self.upgrade, message="cancelled: no further node is upgraded")

    async def run(self) -> None:
        """Run the upgrade until it ends for any reason. An unexpected error marks it as failed and is re-raised."""
        before = self._fsm.state
        try:
            await self._upgrade_nodes()
            self.upgrade = mark_completed_or_incomplete(self.upgrade)
        except _Stopped as error:
            self.upgrade = mark_upgrade_ended(self.upgrade, UpgradeStatus.FAILED, str(error))
        except _Cancelled:
            self.upgrade = mark_upgrade_ended(self.upgrade, UpgradeStatus.CANCELLED, "the upgrade was cancelled")
        except Exception:
            # Otherwise the upgrade would appear to be running forever, and block new ones.
            message = f"an internal error: see the log of node {self.upgrade.source}"
            self.upgrade = mark_upgrade_ended(self.upgrade, UpgradeStatus.FAILED, message)
            await self._store(self.upgrade)
            raise
        failovers = volume_reports.list_failovers(before, self._fsm.state)
        self.upgrade = replace(self.upgrade, message="; ".join([self.upgrade.message, *failovers]))
        report = log.warning if self.upgrade.status is UpgradeStatus.FAILED else log.info
        report("upgrade_ended", status=self.upgrade.status.value, reason=self.upgrade.message)
        await self._store(self.upgrade)

    async def _upgrade_nodes(self) -> None:
        while True:
            survey = await self._wait_until_healthy()
            self._drop_former_members(survey)
            if (node_id := self._find_next_node(survey)) is None:
                break
            if self._is_cancelled:
                raise _Cancelled
            if self._is_current(node_id, survey):
                await self._set_node_status(node_id, NodeUpgradeStatus.CURRENT)
            elif groups := list_groups_that_fail_over(survey.state, node_id):
                await self._hand_over(node_id, groups, survey.state)
            else:
                await self._upgrade_node(node_id, survey)
        # Since the plan was made, a node may have joined with the old version, or rolled back to it.
        manual = {each.node_id for each in self.upgrade.nodes if each.status is NodeUpgradeStatus.MANUAL}
        current = {node_id for node_id, each in survey.list_known_installations() if each.digest == self.upgrade.digest}
        if behind := survey.installations.keys() - current - manual:
            raise _Stopped(f"the version of {format_node_ids(behind)} changed during the upgrade")

    async def _wait_until_healthy(self) -> ClusterInventory:
        """Wait until it is safe to restart the next daemon. Raises _Stopped or _Cancelled."""
        began_at_s = trio.current_time()
        while True:
            survey = await self._survey()
            swaps = list(plan.list_unconfirmed_upgrades(survey))
            reasons = [*plan.list_restart_blockers(survey), *self._list_errors_new_since_upgrade(survey), *swaps]
            reasons = reasons or self._list_volume_blockers(survey)
            claims = [] if reasons else self._list_conflicting_operations(survey)
            if not reasons and not claims:
                self._last_handover = None
                self._set_message("")
                return survey
            if self._is_cancelled:
                raise _Cancelled
            if claims:
                # Restart the timeout: these operations have their own time limits, and may take hours.
                began_at_s, reasons = trio.current_time(), claims
            if trio.current_time() - began_at_s > SETTLE_S + (MAX_SWAP_DURATION_S if swaps else 0.0):
                raise _Stopped("; ".join(reasons))
            self._set_message(f"waiting: {'; '.join(reasons)}")
            await trio.sleep(_POLL_INTERVAL_S)

    def _find_next_node(self, survey: ClusterInventory) -> str | None:
        members = {node.id for node in survey.list_members()}
        waiting = {each.node_id for each in self.upgrade.nodes if each.status is NodeUpgradeStatus.WAITING}
        return next(iter(plan.order_nodes_for_upgrade(waiting & members, survey)), None)

    def _is_current(self, node_id: str, survey: ClusterInventory) -> bool:
        installed = survey.installations[node_id]
        return installed is not None and installed.digest == self.upgrade.digest

    def _list_volume_blockers(self, survey: ClusterInventory) -> list[str]:
        """Describe the apps that the last handover left unready, or else the next node's volumes that cannot move."""
        if self._last_handover is not None:
            before, groups = self._last_handover
            if unready := list(volume_reports.list_apps_not_back(before, survey.state, groups)):
                return unready
        if (node_id := self._find_next_node(survey)) is None or self._is_current(node_id, survey):
            return []
        return list(volume_reports.list_handover_blockers(survey.state, node_id))

    def _list_conflicting_operations(self, survey: ClusterInventory) -> list[str]:
        """Describe the operations that restarting the next node's daemon would interrupt."""
        if (node_id := self._find_next_node(survey)) is None:
            return []
        return [
            f"node {node_id} is needed for {claim.describe()}"
            for claim in list_node_conflicts(survey.state, OperationStep.DAEMON_RESTART, node_id)
        ]

    def _list_errors_new_since_upgrade(self, survey: ClusterInventory) -> list[str]:
        return [
            f"since the upgrade of node {node_id}, {trouble}"
            for node_id, before in self._troubles_before.items()
            for trouble in sorted(plan.list_node_errors(survey.state, node_id) - before)
        ]

    def _drop_former_members(self, survey: ClusterInventory) -> None:
        members = {node.id for node in survey.list_members()}
        self.upgrade = replace(self.upgrade, nodes=[each for each in self.upgrade.nodes if each.node_id in members])

    async def _hand_over(self, node_id: str, groups: list[VolumeGroup], before: State) -> None:
        """Move at least one of the groups off the node. Raises _Stopped or _Cancelled."""
        self._set_message(f"moving {', '.join(map(describe_volume, groups))} off node {node_id}")
        self._handover_limit = trio.move_on_after(MAX_HANDOVER_S)
        problems = await self._make_handover(node_id).hand_over(groups, self._handover_limit)
        if self._is_cancelled:
            raise _Cancelled
        if not (moved := [group for group in groups if group.volumes[0] not in problems]):
            raise _Stopped(
                "; ".join(describe_refused_upgrade(before, group, problems[group.volumes[0]]) for group in groups)
            )
        self._last_handover = before, moved

    async def _upgrade_node(self, node_id: str, survey: ClusterInventory) -> None:
        """Upgrade one node, and wait until its new version is confirmed. Raises _Stopped."""
        before = survey.installations[node_id]
        self._troubles_before[node_id] = plan.list_node_errors(survey.state, node_id)
        await self._set_node_status(node_id, NodeUpgradeStatus.UPGRADING, "downloading the new version")
        try:
            swap = await self._switch_node_version(node_id, before.swap if before is not None else None)
        except _Stopped as error:
            await self._set_node_status(node_id, NodeUpgradeStatus.FAILED, str(error))
            raise _Stopped(f"node {node_id} was not upgraded: {error}") from error
        if swap.state is SwapState.ROLLED_BACK:
            await self._set_node_status(node_id, NodeUpgradeStatus.ROLLED_BACK, swap.reason, log=list(swap.log))
            raise _Stopped(f"node {node_id} was rolled back to its previous version: {swap.reason}")
        await self._set_node_status(node_id, NodeUpgradeStatus.UPGRADED)

    async def _switch_node_version(self, node_id: str, earlier: Swap | None) -> Swap:
        """Start a node's swap, and return it once it is confirmed or rolled back. Raises _Stopped.

        `earlier` is the node's previous swap, if any.
        """
        request = SwapRequest(source=self.upgrade.source, digest=self.upgrade.digest)
        problem = "it reports no upgrade"
        try:
            await self._nodes.call(node_id, BEGIN_SWAP, request)
        except NodeUnreachable as error:
            # The daemon may have been restarted before it could respond.
            problem = str(error)
        except GatewayError as error:
            raise _Stopped(str(error)) from error
        await self._set_node_status(node_id, NodeUpgradeStatus.UPGRADING, "restarting")
        began_at_s = trio.current_time()
        with trio.move_on_after(MAX_SWAP_DURATION_S + SETTLE_S):
            while True:
                await trio.sleep(_POLL_INTERVAL_S)
                try:
                    installed = await self._nodes.call(node_id, INSTALLATION, None)
                except GatewayError:
                    # This is expected while the daemon restarts. The timeout ends the wait.
                    continue
                swap = installed.swap
                if swap is None or swap == earlier or swap.digest != request.digest:
                    if trio.current_time() - began_at_s > _SWAP_START_TIMEOUT_S:
                        raise _Stopped(problem)
                elif swap.state.is_final:
                    return swap
                elif swap.state is SwapState.ROLLING_BACK:
                    await self._set_node_status(
                        node_id, NodeUpgradeStatus.UPGRADING, "rolling back to its previous version"
                    )
                elif installed.digest == request.digest:
                    await self._set_node_status(node_id, NodeUpgradeStatus.UPGRADING, "checking that it keeps running")
        raise _Stopped(
            f"it has not come back within {MAX_SWAP_DURATION_S + SETTLE_S:g} s; see"
            " `journalctl -u hivemind` on its machine"
        )

    def _set_message(self, message: str) -> None:
        if not self._is_cancelled:
            self.upgrade = replace(self.upgrade, message=message)

    async def _set_node_status(self, node_id: str, status: NodeUpgradeStatus, message: str = "", **fields: Any) -> None:
        nodes = [
            replace(each, status=status, message=message, **fields) if each.node_id == node_id else each
            for each in self.upgrade.nodes
        ]
        if nodes != self.upgrade.nodes:
            self.upgrade = replace(self.upgrade, nodes=nodes)
            log.info("upgrade_step", node=node_id, status=status.value, step=message)
            await self._store(self.upgrade)

"""Start, report and cancel the cluster upgrades that this node drives as their source."""

import math
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from api.containers.cluster_upgrades import find_running_upgrade
from api.interfaces.upgrade import (
    CANCEL_UPGRADE,
    READ_UPGRADE,
    START_UPGRADE,
    LastUpgrade,
    NodeUpgrade,
    NodeUpgradeStatus,
    Upgrade,
    UpgradeRefused,
    UpgradeRequest,
    UpgradeStatus,
)
from consensus import clock
from consensus.encoding.timestamp import format_utc
from consensus.log.errors import ConsensusError, Unavailable
from consensus.model.operation import OperationStage, OperationStep
from consensus.queries.volumes.copy_records import is_member
from consensus.raft import RaftNode
from consensus.replica.operation_lock import TurnRefused, hold_operation_lock, make_operation_row
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.installation.services import INSTALLATION
from hivemind.lifecycle.writer_handover import WriterHandover
from hivemind.upgrade import plan, volume_reports
from hivemind.upgrade.inventory import fetch_cluster_inventory
from hivemind.upgrade.manual_upgrade_commands import make_install_command
from hivemind.upgrade.plan import ClusterInventory
from hivemind.upgrade.rollout import SETTLE_S, RollingUpgrade, mark_completed_or_incomplete, mark_upgrade_ended
from hivemind.upgrade.upgrade_store import UpgradeStore
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()


class Upgrader:
    """Handles the peer services in `api.interfaces.upgrade`.

    Upgrades make progress only while `run` is running.

    Args:
        read_barrier: waits until this node's state is up to date. Raises Unavailable.
        get_public_key_pin: returns the public key pin of this node's API, or None without TLS.
    """

    def __init__(
        self,
        fsm: StateMachine,
        raft: RaftNode,
        nodes: NodeRpc,
        data_dir: Path,
        *,
        proposer: Proposer,
        read_barrier: Callable[[], Awaitable[None]],
        get_public_key_pin: Callable[[], str | None],
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._nodes = nodes
        self._record = UpgradeStore(data_dir)
        self._read_barrier = read_barrier
        self._get_public_key_pin = get_public_key_pin
        self._survey = partial(fetch_cluster_inventory, fsm, raft, nodes)
        self._rollout: RollingUpgrade | None = None
        self._begin, self._begun = trio.open_memory_channel[RollingUpgrade](math.inf)
        nodes.serve(START_UPGRADE, self._handle_start_upgrade)
        nodes.serve(READ_UPGRADE, self._handle_read_upgrade)
        nodes.serve(CANCEL_UPGRADE, self._handle_cancel_upgrade)

    async def run(self) -> None:
        """Execute upgrades as they are started, until cancelled."""
        async with trio.open_nursery() as nursery:
            async for rollout in self._begun:
                with catch_and_report("upgrade"):
                    await self._run_as_registered_operation(rollout, nursery)

    async def _run_as_registered_operation(self, rollout: RollingUpgrade, nursery: trio.Nursery) -> None:
        """Run an upgrade while it is registered as a cluster operation, so that the state machine rejects reboots."""
        title, own = "an upgrade of the cluster", self._nodes.node_id
        row = make_operation_row(
            self._fsm.state, own, OperationStep.CLUSTER_MAINTENANCE, OperationStage.CLUSTER_UPGRADE, title
        )
        try:
            async with hold_operation_lock(self._fsm, self._proposer, row, nursery.start_soon):
                await rollout.run()
        except (TurnRefused, ConsensusError) as error:
            rollout.upgrade = mark_upgrade_ended(rollout.upgrade, UpgradeStatus.FAILED, str(error))
            await self._record.write(rollout.upgrade)

    @cached_property
    def _last_recorded_upgrade(self) -> Upgrade | None:
        """The last upgrade recorded before this daemon started. If it was still running, it is reported as failed."""
        upgrade = self._record.read()
        if upgrade is None or upgrade.status is not UpgradeStatus.RUNNING:
            return upgrade
        ended = mark_upgrade_ended(
            upgrade, UpgradeStatus.FAILED, f"the daemon of its source {upgrade.source} was restarted"
        )
        return replace(ended, finished_at=None)

    def _get_last_upgrade(self) -> Upgrade | None:
        return self._last_recorded_upgrade if self._rollout is None else self._rollout.upgrade

    async def _handle_read_upgrade(self, request: None) -> LastUpgrade:
        upgrade = self._get_last_upgrade()
        if upgrade is None or upgrade.status is not UpgradeStatus.INCOMPLETE:
            return LastUpgrade(upgrade)
        updated = await self._update_manual_nodes(upgrade)
        # Store the result, so that it outlasts later outages of those nodes, unless another upgrade has started since.
        if updated != upgrade and self._get_last_upgrade() is upgrade:
            self._rollout, self._last_recorded_upgrade = None, updated
            await self._record.write(updated)
        return LastUpgrade(updated)

    async def _update_manual_nodes(self, upgrade: Upgrade) -> Upgrade:
        """Return an incomplete upgrade updated with the nodes that were since upgraded manually, or removed."""
        nodes = {each.node_id: each for each in upgrade.nodes if is_member(self._fsm.state, each.node_id)}

        async def update(node: NodeUpgrade) -> None:
            # A node that does not respond is not known to be upgraded.
            with suppress(GatewayError):
                installed = await self._nodes.call(node.node_id, INSTALLATION, None)
                if installed.digest == upgrade.digest and (installed.swap is None or installed.swap.state.is_final):
                    nodes[node.node_id] = replace(node, status=NodeUpgradeStatus.UPGRADED, message="", command="")

        with trio.move_on_after(READ_UPGRADE.timeout_s / 2):
            async with trio.open_nursery() as nursery:
                for node in nodes.values():
                    if node.status is NodeUpgradeStatus.MANUAL:
                        nursery.start_soon(update, node)
        updated = replace(upgrade, nodes=list(nodes.values()))
        return upgrade if updated == upgrade else mark_completed_or_incomplete(updated)

    def _get_running_rollout(self) -> RollingUpgrade | None:
        rollout = self._rollout
        return rollout if rollout is not None and rollout.upgrade.status is UpgradeStatus.RUNNING else None

    async def _handle_cancel_upgrade(self, request: None) -> Upgrade:
        if (rollout := self._get_running_rollout()) is None:
            raise UpgradeRefused("no upgrade runs")
        rollout.cancel()
        return rollout.upgrade

    async def _handle_start_upgrade(self, request: UpgradeRequest) -> Upgrade:
        own = self._nodes.node_id
        await self._refuse_concurrent_upgrade()
        survey = await self._survey()
        _refuse_if_blocked(list(plan.list_restart_blockers(survey)))
        source = request.source or plan.choose_newest_version_node(survey, own)
        if survey.installations.get(source) is None:
            raise UpgradeRefused(f"the version of node {source} cannot upgrade other nodes")
        if source != own:
            return await self._nodes.call(source, START_UPGRADE, replace(request, source=source))
        planned = self._plan_upgrade(survey)
        if request.dry_run:
            return planned
        upgrade = replace(planned, id=secrets.token_hex(4), status=UpgradeStatus.RUNNING)
        is_current = all(each.status is NodeUpgradeStatus.CURRENT for each in upgrade.nodes)
        if is_current and not any(plan.list_unconfirmed_upgrades(survey)):
            # Do not record a no-op upgrade, because the record of the last real one has the path of its backup.
            return mark_completed_or_incomplete(upgrade)
        return await self._back_up_and_start_rollout(upgrade)

    def _plan_upgrade(self, survey: ClusterInventory) -> Upgrade:
        """Plan an upgrade of the cluster to this node's version. Raises UpgradeRefused."""
        own = self._nodes.node_id
        program = survey.installations[own]
        assert program is not None
        _refuse_if_blocked(list(plan.list_downgrade_blockers(survey, own, program)))
        command = make_install_command(survey.state.nodes[own].facts, self._get_public_key_pin())
        nodes = plan.plan_node_upgrades(survey, program, command)
        return Upgrade(
            id="",
            status=UpgradeStatus.PLANNED,
            source=own,
            version=program.version,
            digest=program.digest,
            started_at=format_utc(clock.now_s()),
            warnings=[
                *plan.list_leader_outage_warnings(survey, nodes),
                *volume_reports.list_handover_warnings(survey, nodes),
            ],
            nodes=nodes,
        )

    async def _back_up_and_start_rollout(self, upgrade: Upgrade) -> Upgrade:
        """Back up the state, and pass the upgrade to `run`. Raises UpgradeRefused."""
        if (running := self._get_running_rollout()) is not None:
            raise _make_concurrent_upgrade_error(running.upgrade)
        previous = self._rollout
        rollout = self._rollout = RollingUpgrade(
            upgrade,
            self._nodes,
            self._fsm,
            survey=self._survey,
            store=self._record.write,
            make_handover=self._make_handover,
        )
        try:
            # Check again now that this upgrade is visible to others, so that if two start at once, at least one sees
            # the other.
            await self._refuse_concurrent_upgrade(besides=upgrade.id)
            backup = await self._record.back_up(self._raft, upgrade)
            rollout.upgrade = replace(rollout.upgrade, backup=str(backup))
            await self._record.write(rollout.upgrade)
        except BaseException:
            self._rollout = previous
            raise
        log.info("upgrade_started", digest=upgrade.digest, backup=str(backup))
        self._begin.send_nowait(rollout)
        return rollout.upgrade

    def _make_handover(self, node_id: str) -> WriterHandover:
        return WriterHandover(
            node_id,
            self._fsm,
            self._proposer,
            reason="move",
            has_leader=lambda: self._raft.leader_id is not None,
            leaderless_s=SETTLE_S,
        )

    async def _refuse_concurrent_upgrade(self, *, besides: str | None = None) -> None:
        """Catch up with the leader, and raise UpgradeRefused if another upgrade is running."""
        try:
            await self._read_barrier()
        except Unavailable as error:
            raise UpgradeRefused(f"the cluster has no leader: {error}") from error
        if (running := await find_running_upgrade(self._fsm.state, self._nodes, besides=besides)) is not None:
            raise _make_concurrent_upgrade_error(running)


def _make_concurrent_upgrade_error(running: Upgrade) -> UpgradeRefused:
    return UpgradeRefused(f"an upgrade to the version of node {running.source} is running")


def _refuse_if_blocked(reasons: list[str]) -> None:
    if reasons:
        raise UpgradeRefused(f"the cluster cannot be upgraded now: {'; '.join(reasons)}")

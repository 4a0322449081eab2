"""Starts, shows and cancels the upgrades whose source is this node."""

from __future__ import annotations

import math
import secrets
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from api.containers.upgrades import find_running_upgrade
from api.interfaces.upgrade import (
    CANCEL_UPGRADE,
    READ_UPGRADE,
    START_UPGRADE,
    LastUpgrade,
    NodeUpgradeStatus,
    Upgrade,
    UpgradeRefused,
    UpgradeRequest,
    UpgradeStatus,
)
from consensus import clock
from consensus.encoding.timestamp import format_utc
from consensus.log.errors import ConsensusError, Unavailable
from consensus.model.operation import Activity, Step
from consensus.raft import RaftNode
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.replica.turns import TurnRefused, make_operation, taking_turn
from hivemind.upgrade import plan
from hivemind.upgrade.commands import make_install_command
from hivemind.upgrade.plan import Survey
from hivemind.upgrade.record import Record
from hivemind.upgrade.rollout import Rollout, conclude_upgrade, end_upgrade
from hivemind.upgrade.survey import survey_cluster
from runtime.peers.nodes import Nodes
from runtime.supervision.containment import contained

log = structlog.get_logger()


class Upgrader:
    """Serves `api.interfaces.upgrade`. Upgrades proceed while `run` runs.

    Args:
        read_barrier: returns when this replica is current; raises Unavailable.
        get_public_key_pin: returns the pin of this node's API; None without TLS.
    """

    def __init__(
        self,
        fsm: StateMachine,
        raft: RaftNode,
        nodes: Nodes,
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
        self._record = Record(data_dir)
        self._read_barrier = read_barrier
        self._get_public_key_pin = get_public_key_pin
        self._survey = partial(survey_cluster, fsm, raft, nodes)
        self._rollout: Rollout | None = None
        self._begin, self._begun = trio.open_memory_channel[Rollout](math.inf)
        nodes.serve(START_UPGRADE, self._start)
        nodes.serve(READ_UPGRADE, self._read)
        nodes.serve(CANCEL_UPGRADE, self._cancel)

    async def run(self) -> None:
        """Carry out the upgrades that are started, forever."""
        async with trio.open_nursery() as nursery:
            async for rollout in self._begun:
                with contained("upgrade"):
                    await self._run_visibly(rollout, nursery)

    async def _run_visibly(self, rollout: Rollout, nursery: trio.Nursery) -> None:
        """Publish the upgrade in the state, so that the state machine refuses reboots meanwhile."""
        title, own = "an upgrade of the cluster", self._nodes.node_id
        row = make_operation(self._fsm.state, own, Step.CLUSTER_MAINTENANCE, Activity.CLUSTER_UPGRADE, title)
        try:
            async with taking_turn(self._fsm, self._proposer, row, nursery.start_soon):
                await rollout.run()
        except (TurnRefused, ConsensusError) as error:
            rollout.upgrade = end_upgrade(rollout.upgrade, UpgradeStatus.FAILED, str(error))
            await self._record.write(rollout.upgrade)

    @cached_property
    def _recorded(self) -> Upgrade | None:
        """The last upgrade of this daemon's earlier runs."""
        upgrade = self._record.read()
        if upgrade is None or upgrade.status is not UpgradeStatus.RUNNING:
            return upgrade
        ended = end_upgrade(upgrade, UpgradeStatus.FAILED, f"the daemon of its source {upgrade.source} was restarted")
        return replace(ended, finished_at=None)

    async def _read(self, request: None) -> LastUpgrade:
        return LastUpgrade(self._recorded if self._rollout is None else self._rollout.upgrade)

    def _get_running(self) -> Rollout | None:
        rollout = self._rollout
        return rollout if rollout is not None and rollout.upgrade.status is UpgradeStatus.RUNNING else None

    async def _cancel(self, request: None) -> Upgrade:
        if (rollout := self._get_running()) is None:
            raise UpgradeRefused("no upgrade runs")
        rollout.cancel()
        return rollout.upgrade

    async def _start(self, request: UpgradeRequest) -> Upgrade:
        own = self._nodes.node_id
        await self._refuse_rivals()
        survey = await self._survey()
        _refuse(list(plan.list_absences(survey)))
        source = request.source or plan.choose_source(survey, own)
        if survey.installations.get(source) is None:
            raise UpgradeRefused(f"the version of node {source} cannot upgrade other nodes")
        if source != own:
            return await self._nodes.call(source, START_UPGRADE, replace(request, source=source))
        planned = self._plan(survey)
        if request.dry_run:
            return planned
        upgrade = replace(planned, id=secrets.token_hex(4), status=UpgradeStatus.RUNNING)
        is_current = all(each.status is NodeUpgradeStatus.CURRENT for each in upgrade.nodes)
        if is_current and not any(plan.list_open_swaps(survey)):
            # Not recorded: the last upgrade that did something has the path of its backup.
            return conclude_upgrade(upgrade)
        return await self._begin_rollout(upgrade)

    def _plan(self, survey: Survey) -> Upgrade:
        """Return the upgrade to this node's program. Raises UpgradeRefused."""
        own = self._nodes.node_id
        program = survey.installations[own]
        assert program is not None
        _refuse(list(plan.list_downgrades(survey, own, program)))
        command = make_install_command(survey.state.nodes[own].facts, self._get_public_key_pin())
        nodes = plan.plan_nodes(survey, program, command)
        return Upgrade(
            id="",
            status=UpgradeStatus.PLANNED,
            source=own,
            version=program.version,
            digest=program.digest,
            started_at=format_utc(clock.now_s()),
            warnings=list(plan.list_warnings(survey, nodes)),
            nodes=nodes,
        )

    async def _begin_rollout(self, upgrade: Upgrade) -> Upgrade:
        """Back up the state, and pass the upgrade to `run`. Raises UpgradeRefused."""
        if (running := self._get_running()) is not None:
            raise _make_rival_error(running.upgrade)
        previous = self._rollout
        rollout = self._rollout = Rollout(upgrade, self._nodes, survey=self._survey, store=self._record.write)
        try:
            # Only now that others see this upgrade: of two that start at once, at least one then sees its rival.
            await self._refuse_rivals(besides=upgrade.id)
            backup = await self._record.back_up(self._raft, upgrade)
            rollout.upgrade = replace(rollout.upgrade, backup=str(backup))
            await self._record.write(rollout.upgrade)
        except BaseException:
            self._rollout = previous
            raise
        log.info("upgrade_started", digest=upgrade.digest, backup=str(backup))
        self._begin.send_nowait(rollout)
        return rollout.upgrade

    async def _refuse_rivals(self, *, besides: str | None = None) -> None:
        """Bring this replica up to date. Raises UpgradeRefused while something else restarts nodes."""
        try:
            await self._read_barrier()
        except Unavailable as error:
            raise UpgradeRefused(f"the cluster has no leader: {error}") from error
        if (running := await find_running_upgrade(self._fsm.state, self._nodes, besides=besides)) is not None:
            raise _make_rival_error(running)


def _make_rival_error(running: Upgrade) -> UpgradeRefused:
    return UpgradeRefused(f"an upgrade to the version of node {running.source} is running")


def _refuse(reasons: list[str]) -> None:
    if reasons:
        raise UpgradeRefused(f"the cluster cannot be upgraded now: {'; '.join(reasons)}")

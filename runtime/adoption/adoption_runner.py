"""Runs this node's side of an adoption, in which a stack takes over a running Docker Compose project.

The project's data is copied while it runs. The project is then stopped, and the remaining changes are copied. If the
adoption fails, the project is started again.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from consensus.commands import (
    AbortAdoption,
    AdvanceStackDeploy,
    Batch,
    BindAdoptedVolumes,
    ReportAdoptionProgress,
    RevertAdoption,
    StopAdoptedProject,
)
from consensus.model.compose_adoption import AdoptedContainer, AdoptedProject, Adoption, AdoptionStage
from consensus.model.image import pinned
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.volume_copies import is_pooled
from consensus.outcomes import Refusal
from consensus.queries.backups.restores import find_volume_key
from consensus.queries.volumes.adoptions import (
    is_deploy_over_or_rolling_back,
    list_adopting_deploys,
    may_restart_compose_project,
)
from consensus.replica.background_proposals import RETRY_S, retry_until_committed, try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.adoption.inventory import ProjectContainer, list_project_containers
from runtime.adoption.sqlite_journals import advise_database_move, find_unmounted_journal
from runtime.adoption.stop_and_restore import restore_project, stop_project
from runtime.adoption.volume_copy import AdoptedVolumeCopy, require_disk_space
from runtime.engine.base import Engine, PullPolicy
from runtime.engine.errors import EngineError, EngineUnavailable
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.supervision.error_boundary import explain_unexpected_error, report_error
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.copying.tree_copy import QUIET_S
from runtime.volumes.data import VolumeData
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import PoolUnavailable, StoragePool
from runtime.volumes.pool_moves import is_worth_another_pass
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

SHORT_PASS_S = 0.5
"""Once a copy pass is this short, the project is stopped for the final pass."""
PROGRESS_S = 5.0
_WATCH_S = 0.25
_MAX_REASON = 1000


class _Failed(Exception):
    """The adoption cannot continue. The message is meant for users."""


class AdoptionRunner:
    """Runs or reverts each adoption on this node.

    `report_ports` returns once the cluster knows which of this node's ports are now free.
    """

    def __init__(
        self,
        node_id: str,
        *,
        fsm: StateMachine,
        proposer: Proposer,
        engine: Engine,
        data: VolumeData,
        pool: StoragePool,
        pulls: ImagePuller,
        report_ports: Callable[[], Awaitable[None]],
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._engine = engine
        self._data = data
        self._pool = pool
        self._pulls = pulls
        self._report_ports = report_ports
        self._caught_up = caught_up

    async def run(self) -> None:
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                wanted: dict[tuple[str, float, bool], tuple[str, Work]] = {}
                for row in list_adopting_deploys(self._fsm.state, self._node_id):
                    work = partial(
                        self._revert_adoption if is_deploy_over_or_rolling_back(row) else self._run_adoption, row.id
                    )
                    wanted[row.id, row.created_at_s, is_deploy_over_or_rolling_back(row)] = (
                        f"adoption of project {row.stack}",
                        work,
                    )
                workers.update(wanted)
                await self._fsm.wait_for_change(stack_deploys=self._fsm.state.stack_deploys)

    async def _run_adoption(self, deploy: str) -> None:
        row = self._fsm.state.stack_deploys.get(deploy)
        if row is None or row.adoption is None:
            return
        if not row.adoption.is_copying:
            await self._roll_back_if_restarted(row, row.adoption)
            return
        if row.adoption.stage is AdoptionStage.STOPPING:
            # The daemon restarted while the project was stopped. The state of the earlier copy passes is lost, and the
            # site must not stay down while all files are compared again, so abort. The previous daemon's command to
            # bind the volumes may still commit, so only the cluster can allow the project to restart.
            await retry_until_committed(
                self._proposer, AbortAdoption(deploy, f"the daemon of node {self._node_id} was restarted")
            )
            return
        stopped: list[AdoptedContainer] = []
        if not (reason := await self._try_to_copy_project_data(row, row.adoption, stopped)):
            await retry_until_committed(self._proposer, BindAdoptedVolumes(deploy))
            await self._roll_back_if_restarted(row, row.adoption)
            return
        log.warning("adoption_failed", stack=row.stack, reason=reason)
        abort = AbortAdoption(deploy, reason[:_MAX_REASON])
        if stopped:
            # The stack cannot start without our report, so the project can be restored without waiting for the Raft
            # log, whose disk may be full.
            await retry_until_committed(
                self._proposer, Batch([abort, RevertAdoption(deploy, await self._restart_project(stopped))])
            )
        else:
            await retry_until_committed(self._proposer, abort)

    async def _roll_back_if_restarted(self, row: StackDeploy, adoption: Adoption) -> None:
        """Roll the deploy back if the compose project is restarted before traffic has switched to the stack.

        The copied data would lack the restarted project's writes.

        `run` cancels this when the adoption has ended.
        """
        reason = ""
        while True:
            try:
                running = [each.name for each in await self._list_project_containers(row, adoption) if each.is_running]
            except EngineError as error:
                log.debug("project_not_listed", stack=row.stack, reason=str(error))
                running = []
            if running:
                reason = f"container {running[0]} was started again: disable the job that runs `docker compose up`"
            now = self._fsm.state.stack_deploys.get(row.id)
            if reason and now is not None and now.status is StackDeployStatus.APPLYING:
                status = StackDeployStatus.ROLLING_BACK
                await try_propose(
                    self._proposer,
                    AdvanceStackDeploy(
                        stack=now.stack, number=now.number, version=now.version, status=status, message=reason
                    ),
                )
            await trio.sleep(_WATCH_S)

    async def _try_to_copy_project_data(
        self, row: StackDeploy, adoption: Adoption, stopped: list[AdoptedContainer]
    ) -> str:
        """Copy the project's data, and return the reason for a failure, or "" on success.

        The project's containers are appended to `stopped` before they are changed.
        """
        try:
            await self._pull_images(row)
            # After an error, this removes the incomplete copies.
            async with AsyncExitStack() as staging:
                copies = []
                for each in adoption.volumes:
                    key = find_volume_key(self._fsm.state, row.stack, each.name)
                    created, _ = await staging.enter_async_context(
                        self._data.open_staging_copy(key, each.engine_name, "")
                    )
                    copies.append(AdoptedVolumeCopy(each, Path(created.path), trio.from_thread.check_cancelled))
                await self._copy_while_running(row, copies)
                stopped += await self._record_containers_before_stop(row, adoption)
                await stop_project(self._engine, stopped)
                await self._copy_final_changes(row, adoption, copies)
            await self._report_ports()
        except (_Failed, VolumeError, EngineError, PoolUnavailable) as error:
            return str(error)
        except OSError as error:
            return f"the data cannot be copied: {error if error.filename else error.strerror or error}"
        except Exception as error:
            report_error(f"adoption of project {row.stack}", error)
            return explain_unexpected_error(error)
        return ""

    async def _pull_images(self, row: StackDeploy) -> None:
        """Pull the stack's images before the project is stopped.

        Pulling later would prolong the downtime, and if the pull failed, the project would have been stopped for
        nothing.
        """
        for spec in filter(None, row.objects.apps.values()):
            for _, each in spec.containers:
                policy: PullPolicy = "never" if each.pull_policy == "never" else "missing"
                request = ImageRequest(pinned(each.image, each.image_digest), row.stack, policy)
                await self._pulls.ensure(request, lambda _: None)

    async def _copy_while_running(self, row: StackDeploy, copies: Sequence[AdoptedVolumeCopy]) -> None:
        needs = [
            (copy, await trio.to_thread.run_sync(copy.check_and_measure_bytes, abandon_on_cancel=True))
            for copy in copies
        ]
        await trio.to_thread.run_sync(require_disk_space, needs)
        if pooled_bytes := sum(size for copy, size in needs if is_pooled(copy.volume.engine_name)):
            await self._pool.ensure_free_space(pooled_bytes)
        total_bytes = sum(size for _, size in needs)

        async def report_progress() -> None:
            reported_bytes = 0
            while True:
                await trio.sleep(PROGRESS_S)
                if (copied_bytes := sum(copy.tree.copied_bytes for copy in copies)) != reported_bytes:
                    progress = ReportAdoptionProgress(row.id, copied_bytes, max(copied_bytes, total_bytes))
                    await try_propose(self._proposer, progress)
                    reported_bytes = copied_bytes

        failure: OSError | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_progress)
            try:
                await _run_copy_passes(copies)
            except OSError as error:
                # Raised below, because the nursery would wrap it in an exception group.
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _record_containers_before_stop(
        self, row: StackDeploy, adoption: Adoption
    ) -> tuple[AdoptedContainer, ...]:
        # A reboot during the copy may have stopped containers, which a rollback should still restart.
        planned = {each.engine_id for each in adoption.containers if each.is_running}
        containers = tuple(
            replace(each.as_adopted(), is_running=each.is_running or each.engine_id in planned)
            for each in await self._list_and_verify_containers(row, adoption)
        )
        if isinstance(
            outcome := await retry_until_committed(self._proposer, StopAdoptedProject(row.id, containers)), Refusal
        ):
            raise _Failed(outcome.message)
        return containers

    async def _copy_final_changes(
        self, row: StackDeploy, adoption: Adoption, copies: Sequence[AdoptedVolumeCopy]
    ) -> None:
        for copy in copies:
            if not await trio.to_thread.run_sync(copy.run_copy_pass):
                raise _Failed(f"another program writes to {copy.volume.directory}: stop it first")
            await trio.to_thread.run_sync(copy.record_baseline)
        containers = await self._list_and_verify_containers(row, adoption)
        if running := [each.name for each in containers if each.is_running]:
            raise _Failed(f"container {running[0]} was started again while its data was copied")
        for container in containers:
            if path := await find_unmounted_journal(self._engine, container):
                advice = advise_database_move(container.name, path.rpartition("-")[0])
                raise _Failed(
                    f"{container.name} did not close its SQLite database, so it needs {path}, which is outside its"
                    f" mounts. Do not remove the container yet. {advice}"
                )

    async def _list_and_verify_containers(self, row: StackDeploy, adoption: Adoption) -> list[ProjectContainer]:
        """Return the project's current containers. Fails if they differ from the plan, as their data may differ too."""
        found = await self._list_project_containers(row, adoption)
        if {each.engine_id for each in found} != {each.engine_id for each in adoption.containers}:
            raise _Failed("the containers of the compose project changed after the plan was made")
        return found

    async def _list_project_containers(self, row: StackDeploy, adoption: Adoption) -> list[ProjectContainer]:
        project = adoption.project or AdoptedProject(name=row.stack, node_id=self._node_id)
        found = await list_project_containers(self._engine, project.name)
        return [each for each in found if each.directory not in project.namesakes]

    async def _revert_adoption(self, deploy: str) -> None:
        row = self._fsm.state.stack_deploys.get(deploy)
        if row is None or row.adoption is None:
            return
        await self._fsm.watch.wait_until(lambda: may_restart_compose_project(self._fsm.state, row.stack, self._node_id))
        await retry_until_committed(
            self._proposer, RevertAdoption(deploy, await self._restart_project(row.adoption.containers))
        )

    async def _restart_project(self, containers: Sequence[AdoptedContainer]) -> str:
        while True:
            try:
                return (await restore_project(self._engine, containers))[:_MAX_REASON]
            except EngineUnavailable as error:
                log.warning("project_not_restored", reason=str(error))
                await trio.sleep(RETRY_S)


async def _run_copy_passes(copies: Sequence[AdoptedVolumeCopy]) -> None:
    """Run copy passes until another one would not shorten the final pass. Raises OSError."""
    began_s, durations_s = trio.current_time(), list[float]()
    while is_worth_another_pass(durations_s, SHORT_PASS_S):
        if len(durations_s) == 2:
            await trio.sleep_until(began_s + QUIET_S)
        before_s = trio.current_time()
        for copy in copies:
            await trio.to_thread.run_sync(copy.run_copy_pass)
            # Flush now, so that little is left to write during the downtime.
            await trio.to_thread.run_sync(btrfs.sync, copy.target)
        durations_s.append(trio.current_time() - before_s)

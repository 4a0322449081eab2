"""Execute the steps of stack restores on the leader, with one task per restore."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import structlog
import trio
from msgspec.structs import replace

from api.dispatch.call import SharedApiServices
from api.http.errors import Conflict, Timeout, Unavailable, to_api_error, translate_refusal
from api.restores.request_identity import make_author_call
from consensus import clock
from consensus.commands import AdvanceRestore, AnyCommand, PlaceRestore, PushImage, ReleaseRestore
from consensus.model.cluster_image import ImageVersion
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.restore import Restore, RestoreStatus
from consensus.outcomes import Refusal
from consensus.queries.backups.backup_images import list_external_images
from consensus.queries.backups.restores import map_missing_images
from consensus.queries.operations.operation_claims import CLAIM_TABLES
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.stacks.restore_forecast import predict_restore
from hivemind.orchestrator.stacks.restores import (
    STOP_LIMIT_S,
    Decision,
    RestoreStep,
    decide_restore_step,
    make_failure_command,
    postpone_or_fail_restore,
)
from hivemind.orchestrator.stacks.stack_deploys import Wait
from hivemind.stack_drivers.deploys import RETRY_S, run_decision_loop
from runtime.container_access import GatewayError
from runtime.images.image_pulls import ImageRequest
from runtime.images.rpc_services import ENSURE
from runtime.preloading import preloaded
from runtime.registry.maintenance_plan import COPIES
from runtime.stores.store import StoreError
from runtime.supervision.workers import KeyedTaskSet
lazy from api.restores.stack_replacement import commit_swap, dry_run_swap
lazy from runtime.backups.registry_images import restore_lost_images

log = structlog.get_logger()

LoadImages = Callable[[RepositoryAccess | None, Sequence[ImageVersion]], Awaitable[None]]
"""A function that copies images from a backup repository to this node. Raises StoreError."""
_WATCHED_TABLES = (
    "restores",
    "apps",
    "tasks",
    "deployments",
    "nodes",
    "tenants",
    "storage_pools",
    "volume_groups",
    *CLAIM_TABLES,
)
_MIN_APPS_FOR_THREAD = 20
_PULL_RETRY_S = 10.0


class RestoreDriver:
    """Drives stack restores to completion while this node is the leader.

    `proposer` must submit only to this node's own Raft instance. The swap, which replaces the stack with the restored
    version, goes through the API's `services`. `sync_proxies` waits until the proxies of all nodes have applied the
    current state.
    """

    def __init__(
        self,
        node_id: str,
        services: SharedApiServices,
        proposer: Proposer,
        raft: RaftView,
        load_images: LoadImages,
        sync_proxies: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._services = services
        self._deps = services.deps
        self._fsm = services.deps.replica
        self._proposer = proposer
        self._raft = raft
        self._load_images = load_images
        self._sync_proxies = sync_proxies

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._run_as_leader())

    async def _run_as_leader(self) -> None:
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                workers.update(
                    {
                        (key, trait): (
                            f"restore {key}",
                            partial(run_decision_loop, self._deps, inputs, partial(self._advance_restore, key)),
                        )
                        for trait, inputs in (("open", _WATCHED_TABLES), ("undoable", ("restores", "settings")))
                        for key in self._fsm.state.get_indexed_keys(secondary_indexes.RESTORES_BY_TRAIT, trait)
                    }
                )
                await self._fsm.wait_for_change(restores=self._fsm.state.restores)

    @preloaded
    async def _advance_restore(self, key: str) -> Wait | None:
        """Try the restore's next step. Return a Wait if no step is due."""
        if (row := self._fsm.state.restores.get(key)) is None:
            return Wait()
        decision = await self._decide_next_step(self._fsm.state, row)
        if isinstance(decision, Wait):
            return decision
        if isinstance(decision, ReleaseRestore) and clock.CLOCK.has_unconfirmed_jump:
            return Wait(self._deps.now_s() + clock.UNTRUSTED_CLOCK_POLL_S)
        if isinstance(decision, PlaceRestore) or decision is RestoreStep.STOP:
            # After a cluster restore, no node has the stack's images, so reload them. An image that stays lost must not
            # block the data restore.
            images = list_keys(self._fsm.state, "cluster_images", row.stack)
            await restore_lost_images(
                self._fsm,
                self._proposer,
                self._node_id,
                images,
                lambda lost: self._load_images(row.source.access, lost),
            )
        if isinstance(decision, AdvanceRestore) and decision.status is RestoreStatus.SUCCEEDED:
            await self._sync_proxies()
        await (
            self._run_step_handling_errors(row, decision)
            if isinstance(decision, RestoreStep)
            else self._propose_or_back_off(decision)
        )
        return None

    async def _decide_next_step(self, state: State, row: Restore) -> Decision:
        return await self._run_in_thread_if_large(
            row, partial(decide_restore_step, state, row, self._deps.now_s(), clock.get_steps())
        )

    async def _run_in_thread_if_large[T](self, row: Restore, make: Callable[[], T]) -> T:
        state = self._fsm.state
        apps = (
            row.contents.objects.apps
            if row.contents
            else state.get_indexed_keys(secondary_indexes.IN_NAMESPACE["apps"], row.stack)
        )
        return make() if len(apps) < _MIN_APPS_FOR_THREAD else await trio.to_thread.run_sync(make)

    async def _run_step_handling_errors(self, row: Restore, step: RestoreStep) -> None:
        seen = _list_stack_object_keys(self._fsm.state, row.stack)
        try:
            await self._execute_step(row, step)
        except Exception as raised:
            error = to_api_error(raised)
            log.info("restore_step_failed", restore=row.id, step=step.name, reason=error.message)
            # Retry only temporary errors. Any other error ends the restore, so that a stopped stack runs again.
            is_late = step is RestoreStep.SWAP and self._deps.now_s() > row.step_at_s + STOP_LIMIT_S
            # Until the stack is stopped, a concurrent deploy may delete one of its objects between this step's planning
            # and its validation.
            is_outdated = (
                step is not RestoreStep.LOAD_IMAGES and _list_stack_object_keys(self._fsm.state, row.stack) != seen
            )
            if (isinstance(error, Unavailable | Timeout) or is_outdated) and not is_late:
                await trio.sleep(RETRY_S)
            elif await self._decide_next_step(self._fsm.state, row) is step:
                await self._propose_or_back_off(
                    make_failure_command(row, error.message.removesuffix("; nothing was done"))
                )

    async def _execute_step(self, row: Restore, step: RestoreStep) -> None:
        if step is RestoreStep.LOAD_IMAGES:
            for name, version in map_missing_images(self._fsm.state, row).items():
                await self._load_image_by_digest(row, name, version)
        elif step is RestoreStep.STOP:
            # Fetching may have taken hours, so dry-run the swap again. The stack must not be stopped for a swap that
            # would now be rejected.
            await dry_run_swap(make_author_call(self._services, row), row)
            await self._pull_images_to_two_nodes(row)
            if obstacle := await self._pull_images(row):
                waiting = postpone_or_fail_restore(row, obstacle, self._deps.now_s())
                if isinstance(waiting, Wait):
                    await trio.sleep(_PULL_RETRY_S)
                else:
                    await self._propose_or_back_off(waiting)
            elif await self._decide_next_step(self._fsm.state, row) is step:
                await self._propose_or_back_off(AdvanceRestore(row.id, row.version, RestoreStatus.STOPPING))
        else:
            await commit_swap(make_author_call(self._services, row), row)

    async def _pull_images(self, row: Restore) -> str:
        """Pull the images on the nodes where the stack will start. Return an error message if one fails, or ""."""
        found = await self._run_in_thread_if_large(row, partial(predict_restore, self._fsm.state, row))
        problems = []

        async def pull(node_id: str, request: ImageRequest) -> None:
            try:
                await self._deps.nodes.call(node_id, ENSURE, request)
            except GatewayError as error:
                problems.append(f"node {node_id} cannot get image {request.image}: {error}")

        async with trio.open_nursery() as nursery:
            for node_id, request in found.pulls:
                nursery.start_soon(pull, node_id, request)
        return min(problems, default="")

    async def _pull_images_to_two_nodes(self, row: Restore) -> None:
        """Pull all images onto two nodes, for later jobs and failovers.

        This is needed when restoring from another repository, which is no longer accessible after the restore.
        """
        if row.source.access is None or row.contents is None:
            return
        state, homes = self._fsm.state, {each.node_id for each in row.volumes}
        tenants = (None, state.tenant_by_namespace.get(row.stack))
        usable = (key for key, node in state.nodes.items() if node.schedulable and node.tenant in tenants)
        specs = row.contents.objects.workloads
        local = {spec.pinned_image for spec in specs if spec.pull_policy == "never"}
        images = list_external_images(row.contents.objects)

        async def pull(node_id: str) -> None:
            for image in images:
                request = ImageRequest(image, row.stack, "never" if image in local else "missing")
                try:
                    await self._deps.nodes.call(node_id, ENSURE, request)
                except GatewayError as error:
                    # Only log the error: the restore reports missing images that it really needs.
                    log.info("image_not_spread", restore=row.id, image=image, node=node_id, reason=str(error))

        async with trio.open_nursery() as nursery:
            for node_id in sorted(usable, key=lambda each: (each not in homes, each))[:COPIES]:
                nursery.start_soon(pull, node_id)

    async def _load_image_by_digest(self, row: Restore, name: str, version: ImageVersion) -> None:
        """Load an image and store it by digest only.

        Its tag is updated later, when the restored version replaces the stack.
        """
        held = self._fsm.state.find_registry_image(name, row.source.stack)
        if held is None or not held.holders:
            try:
                await self._load_images(row.source.access, [version])
            except StoreError as error:
                raise Conflict(f"image {name} cannot be restored: {error}") from error
            held = replace(version, holders=[self._node_id])
        outcome = (await self._proposer.propose(PushImage(row.stack, name, held))).outcome
        if isinstance(outcome, Refusal):
            raise translate_refusal(outcome)
        if self._fsm.state.find_registry_image(name, row.stack) is None:
            raise Conflict(f"the recovery point has an invalid image name: {name!r:.200}")

    async def _propose_or_back_off(self, command: AnyCommand) -> None:
        if not (await try_propose(self._proposer, command)).is_accepted:
            await trio.sleep(RETRY_S)


def _list_stack_object_keys(state: State, stack: str) -> list[list[str]]:
    return [list_keys(state, table, stack) for table in ("apps", "jobs", "secrets", "config_files", "services")]

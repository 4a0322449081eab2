"""Background maintenance of the image registry: keeps each image on two nodes, and collects garbage."""

from collections.abc import Awaitable, Callable, Iterable

import structlog
import trio
from msgspec.structs import replace

from consensus import clock
from consensus.apply.cluster_image import list_used_digests
from consensus.commands import ForgetImages, Holders, ReportImageHolders
from consensus.log.errors import ConsensusError
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.container_access import GatewayError
from runtime.registry import maintenance_plan
from runtime.registry.blob_store import GRACE_PERIOD_S, DiskTooFull
from runtime.registry.cluster_store import Content
from runtime.registry.maintenance_plan import COPIES, REPLACED_RETENTION_S, UnderReplicatedImage
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

INTERVAL_S = 10.0
COLLECT_INTERVAL_S = 900.0
RETRY_S = 1.0
HAND_OVER_TIMEOUT_S = 300.0
"""How long a departing node keeps retrying images that no other node accepts. Copies in progress are completed."""
RETRY_COPY_S = 300.0
"""Backoff before a rejected image is offered to the same nodes again. There may be thousands of such images."""


class RegistryMaintenance:
    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        content: Content,
        caught_up: Callable[[], Awaitable[None]],
        *,
        now_s: Callable[[], float] = clock.now_s,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._content = content
        self._caught_up = caught_up
        self._now_s = now_s
        self._collected_at_s = 0.0
        self._refused_at_s: dict[tuple[str, ...], float] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        while True:
            await self.check_once()
            await trio.sleep(INTERVAL_S)

    async def check_once(self) -> None:
        """Run each maintenance step. A failed step is logged and retried next time, without stopping the others."""
        # Delete first, to free space for the copies.
        for part in (self._forget, self._collect_in_time, self._look_at_disk, self._replace_copies):
            try:
                await part()
            except (ConsensusError, GatewayError, OSError) as error:
                log.info("registry_upkeep_failed", part=part.__name__.strip("_"), reason=str(error))

    async def hand_over_images(self) -> None:
        """Copy this node's images to other nodes before it leaves the cluster.

        Retries for up to HAND_OVER_TIMEOUT_S, until every image that is complete here is also on another node. Images
        that no node accepted remain in this node's data directory.
        """
        end_s = trio.current_time() + HAND_OVER_TIMEOUT_S
        while True:
            try:
                await self._copy_images(maintenance_plan.plan_copies_before_node_leaves(self._fsm.state, self._node_id))
                if not await self._has_images_to_hand_over():
                    return
            except (ConsensusError, OSError) as error:
                log.warning("images_not_handed_over", reason=str(error))
            if trio.current_time() >= end_s:
                return
            await trio.sleep(RETRY_S)

    async def _has_images_to_hand_over(self) -> bool:
        """Return whether an image exists only on this node while another node could accept it. Raises OSError."""
        stored, state = await self._list_stored_digests(), self._fsm.state
        if all(node.draining for node in state.nodes.values() if node.id != self._node_id):
            return False
        return any(
            stored.issuperset(version.blobs)
            for _, version in maintenance_plan.list_images_only_on_node(state, self._node_id)
        )

    async def _forget(self) -> None:
        """Delete unused images from the cluster state, if this node is responsible for that."""
        state, now_s, steps = self._fsm.state, clock.expiry_s(self._now_s()), clock.get_steps()
        if not (
            maintenance_plan.is_garbage_collector(state, self._node_id)
            and maintenance_plan.may_have_unused_images(state, now_s, steps)
        ):
            return
        images = list(state.cluster_images.values())

        def find() -> dict[str, list[str]]:
            return maintenance_plan.find_unused_images(
                images, list_used_digests(state, {row.namespace for row in images}), now_s, steps
            )

        unused = await trio.to_thread.run_sync(find)
        if unused:
            await self._proposer.propose(ForgetImages(digests=unused))

    async def _replace_copies(self) -> None:
        """Copy under-replicated images to more nodes."""
        state, now_s = self._fsm.state, self._now_s()
        waiting = {key: at_s for key, at_s in self._refused_at_s.items() if now_s - at_s < RETRY_COPY_S}
        copies = await trio.to_thread.run_sync(
            lambda: list(maintenance_plan.plan_image_replication(state, self._node_id, now_s))
        )
        refused = await self._copy_images(copy for copy in copies if _backoff_key(copy) not in waiting)
        self._refused_at_s = {**waiting, **{_backoff_key(copy): now_s for copy in refused}}

    async def _copy_images(self, copies: Iterable[UnderReplicatedImage]) -> list[UnderReplicatedImage]:
        """Copy each image to as many targets as it needs, and return the images that remain under-replicated.

        A full node or a lost blob does not affect the other copies. Raises ConsensusError.
        """
        refused, reasons = list[UnderReplicatedImage](), dict[str, str]()
        for copy in copies:
            holders = copy.holders
            # Nodes that refused an image are probably full.
            for target in sorted(copy.targets, key=reasons.__contains__):
                try:
                    await self._content.store_blobs_on_node(target, copy.blobs)
                except GatewayError as error:
                    reasons[target] = str(error)
                    continue
                log.info("image_copied", image=copy.image, digest=copy.digest, target=target)
                holders = sorted((*holders, target))
                await self._report_image_holders([Holders(copy.image, copy.digest, holders)])
                if len(holders) >= COPIES:
                    break
            if len(holders) < min(COPIES, len(copy.holders) + len(copy.targets)):
                refused.append(replace(copy, holders=holders))
        if refused:
            log.warning("images_not_copied", count=len(refused), reasons=reasons)
            if reasons:
                causes = "; ".join(f"node {node_id}: {reason}" for node_id, reason in sorted(reasons.items()))
                record_problem("images_not_copied", causes, again_s=RETRY_COPY_S)
        return refused

    async def _report_image_holders(self, holders: list[Holders]) -> None:
        await self._proposer.propose(ReportImageHolders(holders=holders))

    async def _list_stored_digests(self) -> set[str]:
        """Return the digests of the blobs on this node."""
        blobs = self._content.blobs
        return {digest for digest, _ in await trio.to_thread.run_sync(lambda: list(blobs.list_blobs()))}

    async def _look_at_disk(self) -> None:
        """Re-fetch blobs that this node has lost, and correct the cluster's record of which images it holds."""
        if not self._fsm.state.cluster_images:
            return
        stored, state = await self._list_stored_digests(), self._fsm.state
        found = await trio.to_thread.run_sync(
            lambda: list(maintenance_plan.plan_orphan_adoption(state, self._node_id, stored))
        )
        if found:
            log.info("images_found_again", count=len(found))
            await self._report_image_holders(found)
        missing = await trio.to_thread.run_sync(maintenance_plan.list_blobs_held_by_node, state, self._node_id) - stored
        if missing:
            log.warning("blobs_missing", count=len(missing))
            try:
                await self._content.hold(sorted(missing), self._node_id)
            except GatewayError:
                stored, state = await self._list_stored_digests(), self._fsm.state
                # Images pushed since the first disk scan may have arrived after the second one.
                gone = maintenance_plan.plan_stale_holder_removal(state, self._node_id, stored)
                if corrected := [each for each in gone if each.digest in missing]:
                    await self._report_image_holders(corrected)
                raise

    async def _collect_in_time(self) -> None:
        if self._now_s() - self._collected_at_s >= COLLECT_INTERVAL_S:
            self._collected_at_s = self._now_s()
            await self.remove_unneeded_blobs()

    async def remove_unneeded_blobs(self) -> None:
        """Remove the blobs that no image on this node needs. Raises OSError."""
        blobs, now_s = self._content.blobs, self._now_s()
        before_s = now_s - GRACE_PERIOD_S
        try:
            await trio.to_thread.run_sync(blobs.require_free_space, 0)
        except DiskTooFull:
            # The disk is too full for new images, so shorten the grace period. Pushes rarely take longer than this.
            before_s = now_s - min(GRACE_PERIOD_S, REPLACED_RETENTION_S)
        old = [
            digest
            for digest, kept_at_s in await trio.to_thread.run_sync(lambda: list(blobs.list_blobs()))
            if kept_at_s + clock.get_steps().delay_s(kept_at_s) < before_s
        ]
        # Read the state only now, so that images pushed in the meantime are included.
        needed = await trio.to_thread.run_sync(maintenance_plan.blobs_to_keep, self._fsm.state, self._node_id)
        unneeded = set(old) - needed
        if unneeded:
            log.info("blobs_removed", count=len(unneeded))
        await trio.to_thread.run_sync(blobs.remove, unneeded)
        await trio.to_thread.run_sync(blobs.remove_uploads, before_s)


def _backoff_key(copy: UnderReplicatedImage) -> tuple[str, ...]:
    """Return the backoff key for a copy. It includes the targets, so a newly joined node is tried immediately."""
    return (copy.image, copy.digest, *copy.targets)

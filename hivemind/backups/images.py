"""Directs nodes to store a stack's registry images and local images in the backup repository."""

from collections.abc import Sequence

from consensus.model.image import get_digest_from_reference
from consensus.model.image_pin import iter_pinned_images
from consensus.model.node import Node, NodeStatus
from consensus.model.recovery_point import SavedImage
from consensus.model.stack_backup_contents import StackContents
from consensus.queries.backups.backup_images import list_external_images, make_uncovered_image_key
from consensus.queries.backups.stack_backups import list_workloads
from consensus.queries.namespace_ownership import belongs_to_current_owner
from consensus.store.state import State
from runtime.backups.engine_images import STORE_IMAGE, ImageBackupRequest
from runtime.backups.repository.image_blobs import BlobFolder
from runtime.backups.repository.repository import Repository
from runtime.container_access import GatewayError
from runtime.images.image_pulls import ImageRequest
from runtime.peers.rpc import NodeRpc
from runtime.stores.store import StoreError

_MAX_REASON_CHARACTERS = 500


class StackImageBackup:
    """Stores the images of a stack for one recovery point. Failing to get an image does not fail the backup.

    Attributes:
        saved: the images that are in the repository.
        gaps: why each other image is missing, in the format of `RecoveryPoint.uncovered`.
    """

    def __init__(self, nodes: NodeRpc, state: State, contents: StackContents) -> None:
        self._nodes, self._state, self._contents = nodes, state, contents
        self._ready = [node for _, node in sorted(state.nodes.items()) if node.status is NodeStatus.READY]
        self._users: dict[str, set[str | None]] = {}
        for row in list_workloads(state, contents.namespace):
            node_ids = {task.node_id for task in state.list_app_tasks(row.name)}
            for image in iter_pinned_images(row.spec):
                self._users.setdefault(image, set()).update(node_ids)
        self.saved: list[SavedImage] = []
        self.gaps: dict[str, str] = {}

    async def store(self, repository: Repository) -> None:
        """Upload the stack's images to the backup repository. Does nothing below feature level 7."""
        names = list_external_images(self._contents)
        if self._contents.backup_settings.images is False:
            self.gaps = dict.fromkeys(map(make_uncovered_image_key, names), "excluded")
        elif names and repository.writes_restic:
            try:
                await self._store_all(repository, names)
            except StoreError as error:
                self.gaps = dict.fromkeys(map(make_uncovered_image_key, names), str(error)[:_MAX_REASON_CHARACTERS])

    async def _store_all(self, repository: Repository, names: Sequence[str]) -> None:
        contents = self._contents
        points = (await repository.list_points(contents.namespace, repository.incarnation)).points
        # Order the images from oldest to newest, so that the newest wins for each name and architecture.
        earlier = (
            each
            for point in points[::-1]
            if belongs_to_current_owner(self._state, contents.namespace, point.provenance)
            for each in point.images_outside_cluster_registry
        )
        known = {(each.name, each.architecture): each for each in earlier if each.name in names}.values()
        folder = await BlobFolder.open(repository) if known else None
        intact = [each for each in known if folder is not None and await _has_all_image_blobs(folder, each)]
        for name in names:
            self.saved += await self._store_image(name, tuple(each for each in intact if each.name == name))

    async def _store_image(self, name: str, known: tuple[SavedImage, ...]) -> Sequence[SavedImage]:
        """Store an image once for each architecture on which it runs.

        `known` has copies from earlier backups. They are trusted only if `name` has a digest, because a tag may have
        moved.
        """
        saved, problems = list(known if get_digest_from_reference(name) else ()), list[str]()
        stack_nodes = {node_id for each in self._users.values() for node_id in each}
        nodes = sorted(self._ready, key=lambda node: (node.id not in stack_nodes, node.id != self._nodes.node_id))
        users = [node for node in nodes if node.id in self._users.get(name, ())]

        async def ask(node: Node, *, pulls: bool = False) -> bool:
            """Ask a node to store the image. Return False if the node's engine does not use images."""
            request = ImageRequest(name, self._contents.namespace, "missing" if pulls else "never")
            try:
                result = await self._nodes.call(node.id, STORE_IMAGE, ImageBackupRequest(request, known))
            except GatewayError as error:
                problems.append(f"node {node.id}: {error}")
                return True
            saved.extend(filter(None, [result.image]))
            return result.has_images

        without_images = set()
        for node in (*users, *(each for each in nodes if each not in users)):
            is_covered = any(node.facts.runs(each.architecture) for each in saved) if node in users else saved
            if not is_covered and not await ask(node):
                without_images.add(node.id)
        if not (able := [node for node in users or nodes if node.id not in without_images]) and without_images:
            return saved
        if able and not (saved or known or problems or self._is_never_pulled(name)):
            await ask(able[0], pulls=True)
        if not saved and (problems or not known):
            self.gaps[make_uncovered_image_key(name)] = next(iter(problems), "no node has it")[:_MAX_REASON_CHARACTERS]
            return ()
        return saved or known

    def _is_never_pulled(self, name: str) -> bool:
        return all(spec.pull_policy == "never" for spec in self._contents.workloads if name in iter_pinned_images(spec))


async def _has_all_image_blobs(folder: BlobFolder, image: SavedImage) -> bool:
    for digest in image.blobs:
        if not await folder.can_reuse(digest):
            return False
    return True

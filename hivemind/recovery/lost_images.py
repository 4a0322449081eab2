"""On the leader: reloads images that no node holds from the backup repository, as after a cluster restore."""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from consensus.commands import Holders, ReportImageHolders
from consensus.model.cluster_image import ImageVersion
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.backups.images import load_images
from runtime.backups.repository.repository import Repository
from runtime.registry.collection import is_orphaned, is_ready
from runtime.registry.content import Content
from runtime.volumes.backups.store import StoreError

log = structlog.get_logger()

_CHECK_S = 60.0


def _list_lost(state: State) -> list[tuple[str, ImageVersion]]:
    """The current versions come first, because apps wait for them."""
    versions = ((row.id, each) for row in state.cluster_images.values() for each in row.versions)
    return sorted((pair for pair in versions if is_orphaned(state, pair[1])), key=lambda pair: pair[1].replaced_at_s)


class LostImages:
    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        open_repository: Callable[[], Repository],
        content: Content,
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._open = open_repository
        self._content = content
        self.is_loading = False

    async def lead(self, _term: int) -> None:
        """Run until cancelled."""
        fsm, pauses = self._fsm, Backoff(first_s=10.0, last_s=3600.0)
        while True:
            await fsm.watch.wait_until(lambda: fsm.state.backup_policy and is_ready(fsm.state, self._node_id))
            if all([await self._load(key, version) for key, version in _list_lost(fsm.state)]):
                pauses.reset()
                await trio.sleep(_CHECK_S)
            else:
                await trio.sleep(pauses.next_s())

    async def _load(self, key: str, version: ImageVersion) -> bool:
        self.is_loading = True
        try:
            await load_images(self._open(), self._content, [version])
        except StoreError as error:
            # `image held` keeps showing it as lost.
            log.warning("image_not_restored", image=key, digest=version.digest, reason=str(error))
            return False
        finally:
            self.is_loading = False
        log.info("image_restored", image=key, digest=version.digest)
        await insist(self._proposer, ReportImageHolders([Holders(key, version.digest, [self._node_id])]))
        return True

"""On the leader, reload lost images from the backup repository, as after a cluster restore."""

from collections.abc import Callable, Sequence

import trio

from consensus.model.cluster_image import ImageVersion
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.backoff import Backoff
from runtime.backups.repository.repository import Repository
from runtime.registry.cluster_store import Content
from runtime.registry.maintenance_plan import is_ready
lazy from runtime.backups.registry_images import download_image_blobs, restore_lost_images

_POLL_INTERVAL_S = 60.0


class LostImageReloader:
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

    async def run_as_leader(self, _term: int) -> None:
        """Run until cancelled."""
        fsm, pauses = self._fsm, Backoff(first_s=10.0, last_s=3600.0)
        while True:
            await fsm.watch.wait_until(lambda: fsm.state.backup_policy and is_ready(fsm.state, self._node_id))
            self.is_loading = True
            try:
                keys = list(fsm.state.cluster_images)
                is_complete = await restore_lost_images(
                    fsm, self._proposer, self._node_id, keys, self._load_images_from_repository
                )
            finally:
                self.is_loading = False
            if is_complete:
                pauses.reset()
            await trio.sleep(_POLL_INTERVAL_S if is_complete else pauses.next_delay_s())

    async def _load_images_from_repository(self, versions: Sequence[ImageVersion]) -> None:
        await download_image_blobs(self._open(), self._content, versions)

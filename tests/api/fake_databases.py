"""The nodes' answers about their database servers and the archives of these."""

from consensus.model.database import ServerImage
from consensus.model.migration_record import MigrationRecords
from consensus.model.volume_copies import make_unique_engine_name
from runtime.databases.peer_calls import Ranges, Restored, RestoreRequest, ServerStatus, TimeRange
from runtime.volumes.results import VolumeError


class FakeDatabases:
    """Restores any time.

    Attributes:
        statuses: by the key of the app. `problems` is by that of the schedule.
        image: what a restored database needs.
        until_s: the latest time.
        fault: raised by all calls.
        restores: the requests, each with the node that has got it.
    """

    def __init__(self) -> None:
        self.statuses: dict[str, ServerStatus] = {}
        self.ranges: list[TimeRange] = []
        self.problems: dict[str, str] = {}
        self.latest_gap = ""
        self.image: ServerImage | None = None
        self.until_s = 0.0
        self.migrations: MigrationRecords = ()
        self.fault: VolumeError | None = None
        self.restores: list[tuple[str, RestoreRequest]] = []

    def _fail_if_told(self) -> None:
        if self.fault is not None:
            raise self.fault

    async def read_status(self, node_id: str, apps: list[str]) -> dict[str, ServerStatus]:
        self._fail_if_told()
        return {app: self.statuses[app] for app in apps if app in self.statuses}

    async def list_ranges(self, node_id: str, app: str) -> Ranges:
        self._fail_if_told()
        return Ranges(self.ranges, self.problems, self.latest_gap)

    async def restore(self, node_id: str, request: RestoreRequest) -> Restored:
        self._fail_if_told()
        self.restores.append((node_id, request))
        name = make_unique_engine_name("c1", node_id, request.into, f"restore {len(self.restores)}", pooled=True)
        return Restored(
            engine_name="" if request.dry_run else name,
            schedule=request.schedule or "nightly",
            backup="base.tar.zst",
            directory="",
            major=15,
            image=self.image,
            until_s=self.until_s,
            migrations=self.migrations,
            history=request.history or "3f9a1c07",
        )

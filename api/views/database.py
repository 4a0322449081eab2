"""API views of managed databases: synchronous replication status, WAL archives and major upgrades."""

from collections.abc import Callable

from msgspec import Struct

from api.views.container import format_optional_time
from consensus.encoding.timestamp import format_utc
from consensus.model.database import ARCHIVE_PERIOD_S, Database, MajorUpgrade
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.task import TaskState
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.queries.backups.wal_archives import list_wal_archive_destinations
from consensus.queries.operations.waiting_operations import describe_upgrade_blocker
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.databases import find_current_data_facts, find_synchronous_standby_node, find_wal_stream
from consensus.queries.volumes.volume_groups import get_desired_copy_count
from consensus.store.state import State
from runtime.databases.peer_calls import ArchiveStatus, ServerStatus

ReadServer = Callable[[str, str], ServerStatus | None]
"""A function from (node ID, app) to the database server status that the node reports, or None if unknown."""


class WalArchiveView(Struct, frozen=True, kw_only=True):
    """A database's WAL archive, which is stored in the target of a backup schedule.

    Attributes:
        state: normally `current`. It is `starting` until there is a base backup, `late` if the archive is missing a
            commit that is over a minute old, `failing` after an error, and `unknown` while the server is not running.
        archived_until: the time up to which all commits are archived.
        pending_bytes: the amount of WAL that is not archived yet.
        lag_s: the age in seconds of the oldest commit that may not be archived yet.
    """

    schedule: str
    state: str
    archived_until: str | None
    pending_bytes: int | None
    problem: str
    lag_s: float | None = None


class MajorUpgradeView(Struct, frozen=True, kw_only=True):
    """The current or most recent major version upgrade of a database.

    Attributes:
        stage: `checking` while the app still runs, `converting` while it is stopped, and `starting` until the new
            version is serving. The final stage is `completed`, `failed`, or `checked` if only the check was requested.
        warnings: what the upgrade drops or could not check. Empty until the check has passed.
    """

    id: str
    image: str
    stage: str
    message: str
    warnings: list[str] = []
    started_at: str
    finished_at: str | None


class DatabaseItem(Struct, frozen=True, kw_only=True):
    """A managed database, which is an app whose spec has the `database` field set.

    Attributes:
        version: the major version of its data. Null until the server has run.
        volume: the volume that holds the data. Null until the server has run.
        node_id: the node of that volume.
        protection: `synchronous` if the node `confirmed_by` has every acknowledged commit. `alone` (degraded) if
            commits are acknowledged without being replicated. `waiting` if commits are not being acknowledged at all.
            `none` if the volume is not configured for replication. `stopped` if the app is stopped. `unknown` if the
            server is not running or its node did not respond.
        confirmed_by: the synchronous standby, which is the only node that takes over automatically.
        lag_bytes: the amount of WAL that the standby has not received. None of it belongs to acknowledged commits.
        message: why the protection is not `synchronous`.
    """

    name: str
    namespace: str
    kind: str
    version: int | None
    volume: str | None
    node_id: str | None
    protection: str
    confirmed_by: str | None
    without_copy: str
    lag_bytes: int | None
    message: str
    archives: list[WalArchiveView]
    upgrade: MajorUpgradeView | None


def make_database_item(state: State, database: Database, read_server: ReadServer) -> DatabaseItem:
    spec, data, present = state.apps[database.app].spec, database.data, find_current_data_facts(state, database)
    tasks = (task for task in state.list_app_tasks(database.app) if task.wanted and not task.run)
    awaited = describe_upgrade_blocker(state, database)
    host = next((task.node_id for task in tasks if task.status.state is TaskState.RUNNING), None)
    status = None if host is None or is_node_lost_or_removed(state, host) else read_server(host, database.app)
    protection, message = _evaluate_sync_replication(state, database, status)
    return DatabaseItem(
        name=strip_namespace(database.app),
        namespace=database.namespace,
        kind=spec.database or "postgres",
        version=None if present is None else present.major,
        volume=None if data is None else strip_namespace(data.volume),
        node_id=None if data is None else state.volumes[data.volume].node_id,
        protection=protection,
        confirmed_by=None
        if protection in ("alone", "none")
        else find_synchronous_standby_node(state, database) or None,
        without_copy=spec.without_copy,
        lag_bytes=None if status is None else status.lag_bytes,
        message=message,
        archives=[
            _make_wal_archive_view(schedule, None if status is None else status.archives.get(schedule))
            for schedule in ([] if data is None else list_wal_archive_destinations(state, data))
        ],
        upgrade=None if database.upgrade is None else _make_major_upgrade_view(database.upgrade, awaited),
    )


def _evaluate_sync_replication(state: State, database: Database, status: ServerStatus | None) -> tuple[str, str]:
    """Return the `protection` and `message` fields of a database's view."""
    app, data = state.apps[database.app], database.data
    if app.spec.database is None:
        return "none", "the app is no longer a database; its settings are removed from the data when it next runs"
    if is_app_stopped(state, app):
        return "stopped", "the app is stopped"
    if status is None or status.commits == "unknown" or data is None:
        return "unknown", "the server does not run, or its node did not respond" if status is None else status.problem
    if get_desired_copy_count(state, data.volume) == 1 and status.commits == "alone":
        command = f"hivemind volume update {format_for_command(data.volume, database.namespace)} --copies 2"
        return "none", f"its volume has no replica on another node; `{command}` adds one"
    stream = find_wal_stream(state, database)
    if status.commits != "confirmed":
        return status.commits, status.problem
    if stream is not None and stream.id == status.stream and find_synchronous_standby_node(state, database):
        return "synchronous", ""
    return "alone", "a synchronous standby is starting"


def _make_wal_archive_view(schedule: str, status: ArchiveStatus | None) -> WalArchiveView:
    if status is None:
        return WalArchiveView(
            schedule=strip_namespace(schedule), state="unknown", archived_until=None, pending_bytes=None, problem=""
        )
    state = "starting" if status.until_s is None else "current"
    if status.lag_s is not None and status.lag_s > 2 * ARCHIVE_PERIOD_S:
        state = "late"
    return WalArchiveView(
        schedule=strip_namespace(schedule),
        state="failing" if status.problem else state,
        lag_s=None if status.lag_s is None else round(status.lag_s, 1),
        archived_until=format_optional_time(status.until_s),
        pending_bytes=status.pending_bytes,
        problem=status.problem,
    )


def _make_major_upgrade_view(upgrade: MajorUpgrade, awaited: str) -> MajorUpgradeView:
    return MajorUpgradeView(
        id=upgrade.id,
        image=upgrade.to.image,
        stage=upgrade.stage,
        message=f"waiting for {awaited}" if awaited else upgrade.message,
        warnings=list(upgrade.warnings),
        started_at=format_utc(upgrade.started_at_s),
        finished_at=format_optional_time(upgrade.ended_at_s),
    )

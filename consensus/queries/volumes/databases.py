"""Queries about managed PostgreSQL databases: WAL streaming and major versions.

A database streams its WAL to a node with a mirror of its volume. The stream is "confirmed" while that node is known to
have every acknowledged commit. See `consensus.model.database`.
"""

from msgspec.structs import replace

from consensus.log.feature_levels import ANNOUNCED_SERVERS
from consensus.model.app_spec import AppSpec
from consensus.model.database import Database, DataFacts, ServerImage, WalStream, guess_postgres_major
from consensus.model.image import image_fields
from consensus.model.migration_record import MigrationRecords
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.task import Task, TaskState, TaskStatus
from consensus.model.volume_group import Mirror, VolumeGroup
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import find_volume_group, list_group_tasks
from consensus.store import secondary_indexes
from consensus.store.state import State


def find_database_volume_group(state: State, database: Database) -> VolumeGroup | None:
    return None if database.data is None else find_volume_group(state, database.data.volume)


def find_wal_stream(state: State, database: Database) -> WalStream | None:
    """Return the database's WAL stream, or None if the volumes' writer, data or mirrors changed after it began."""
    stream, group = database.stream, find_database_volume_group(state, database)
    if stream is None or group is None or (stream.group, stream.epoch) != (group.id, group.epoch):
        return None
    return stream if stream.node_id in group.mirror_ids else None


def find_synchronous_standby_node(state: State, database: Database) -> str:
    """Return the node other than the writer that has every acknowledged commit, or "" if none is known to."""
    stream, group = find_wal_stream(state, database), find_database_volume_group(state, database)
    if stream is None or group is None or not stream.is_confirmed:
        return ""
    return stream.node_id if Mirror(stream.node_id, current=True) in group.mirrors else ""


def may_commit_unreplicated(state: State, database: Database, task: Task) -> bool:
    """Return whether the task may run the server without the spec's `database` setting, as during a rollout.

    Such a server could acknowledge commits that no mirror has.
    """
    return _is_on_data_node(state, database, task) and state.specs[task.app, task.revision].database is None


def may_run_unverified_server(state: State, database: Database, task: Task) -> bool:
    """Return whether the task may be running a different server than the one that sends the WAL stream.

    That server's arguments, mounts and files are unknown until the node's daemon has connected to it, and by then
    clients can already connect and commit.
    """
    is_other = database.stream is not None and database.stream.task_id not in ("", task.id)
    return is_other and _is_on_data_node(state, database, task)


def invalidates_wal_stream(state: State, database: Database, task: Task) -> bool:
    """Return whether the task is starting an unverified server, so that the mirror may no longer have all commits.

    The result is false until the container is about to start, so that automatic failover stays possible. Pulling the
    image may take minutes, and the node may already have been dead when the task was placed.
    """
    is_starting = state.feature_level < ANNOUNCED_SERVERS or task.status.state >= TaskState.STARTING
    return is_starting and may_run_unverified_server(state, database, task)


def must_report_before_starting(state: State, task: Task) -> bool:
    """Return whether the node must report the task's start before it starts the container.

    The report marks the previous server's WAL stream as no longer known to have all commits.
    """
    database = state.databases.get(task.app)
    if database is None or database.stream is None or not database.stream.is_confirmed:
        return False
    # The replicated state may still show the failure of an earlier attempt.
    return may_run_unverified_server(state, database, replace(task, status=TaskStatus(state=TaskState.STARTING)))


def may_confirm_wal_stream(state: State, database: Database) -> bool:
    """Return whether the stream may be confirmed, because no replica could acknowledge commits that bypass it."""
    tasks = state.list_app_tasks(database.app)
    return not any(
        may_commit_unreplicated(state, database, task) or may_run_unverified_server(state, database, task)
        for task in tasks
    )


def find_server_task(state: State, database: Database) -> Task | None:
    """Return the database's running replica on the node that holds its data, or None."""
    running = (task for task in state.list_app_tasks(database.app) if task.status.state is TaskState.RUNNING)
    found = (task for task in running if _is_on_data_node(state, database, task))
    return max(found, key=lambda task: (task.wanted, task.id), default=None)


def _is_on_data_node(state: State, database: Database, task: Task) -> bool:
    if database.data is None or task.run or task.status.state.terminal:
        return False
    return task.node_id == state.volumes[database.data.volume].node_id


def list_volume_databases(state: State, volume: str) -> list[Database]:
    return [state.databases[key] for key in state.find(secondary_indexes.DATABASES_BY_VOLUME, volume)]


def find_line_migrations(state: State, volume: str, line: str) -> MigrationRecords:
    """Return the last migration records of a database's current or earlier data, which has the lineage `line`."""
    row = state.volumes.get(volume)
    if row is not None and (live := find_live_copy(state, volume, row.node_id)) is not None and live.line == line:
        return row.migrations
    known = (dict(each.line_migrations) for each in list_volume_databases(state, volume))
    return next((each[line] for each in known if line in each), ())


def map_synchronous_standby_nodes(state: State, group: VolumeGroup) -> dict[str, str]:
    """Map each database app that uses the group's volumes to the mirror node with all its acknowledged commits.

    An app maps to "" if no such node is known.
    """
    tasks = (task for task in list_group_tasks(state, group) if not task.run and task.app in state.apps)
    names = {task.app for task in tasks if state.specs[task.app, task.revision].database}
    rows = (row for name in group.volumes for row in list_volume_databases(state, name))
    names.update(row.app for row in rows if state.apps[row.app].spec.database)
    return {
        name: find_synchronous_standby_node(state, state.databases[name]) if name in state.databases else ""
        for name in sorted(names)
    }


def explain_missing_commits(state: State, group: VolumeGroup, node_id: str) -> str:
    """Return why the mirror on `node_id` may lack acknowledged database commits, or "" if it has them all."""
    for name, confirmer in map_synchronous_standby_nodes(state, group).items():
        if not confirmer:
            return f"no copy is known to have all commits of database {strip_namespace(name)}"
        if confirmer != node_id:
            return f"only node {confirmer} is known to have all commits of database {strip_namespace(name)}"
    return ""


def list_databases_synced_to_mirror(state: State, group: VolumeGroup, node_id: str) -> list[str]:
    """Return the databases for which the mirror on `node_id` has received every acknowledged commit.

    The list is empty if the writer is not fenced, because it may have kept committing while it was partitioned.
    """
    confirmers = map_synchronous_standby_nodes(state, group) if group.fence == "armed" else {}
    return [name for name, confirmer in confirmers.items() if confirmer == node_id]


def find_current_data_facts(state: State, database: Database) -> DataFacts | None:
    """Return the recorded facts about the database's data, or None if the volume's data was replaced since."""
    data = database.data
    volume = None if data is None else state.volumes.get(data.volume)
    copy = None if volume is None else find_live_copy(state, volume.name, volume.node_id)
    return data if data is not None and copy is not None and copy.line == data.line else None


def find_data_mount(spec: AppSpec, volume: str) -> VolumeMount | None:
    """Return the spec's mount of the database's volume, or None for an anonymous or per-replica volume."""
    return next((mount for mount in spec.volumes if mount.name == volume and not mount.read_only), None)


def read_server_image(spec: AppSpec, volume: str) -> ServerImage:
    mount = find_data_mount(spec, volume)
    return ServerImage(**image_fields(spec), mount_path="" if mount is None else mount.mount_path)


def apply_server_image(spec: AppSpec, volume: str, image: ServerImage) -> AppSpec:
    """Return the spec with `image`, and with `volume` mounted where that image expects it."""
    own = find_data_mount(spec, volume) if image.mount_path else None
    mounts = [replace(mount, mount_path=image.mount_path) if mount is own else mount for mount in spec.volumes]
    return replace(spec, **image_fields(image), volumes=mounts)


def explain_major_version_mismatch(state: State, spec: AppSpec) -> str:
    """Return an error if the image's tag names a different major version than the app's data, otherwise ""."""
    database = state.databases.get(spec.name)
    data = None if database is None or spec.database is None else find_current_data_facts(state, database)
    major = guess_postgres_major(spec.image)
    if data is None or major in (None, data.major) or spec.image == state.apps[spec.name].spec.image:
        return ""
    is_mounted = any(mount.may_refer_to(data.volume) for mount in spec.volumes)
    was_named = any(mount.may_refer_to(data.volume) for mount in state.apps[spec.name].spec.volumes)
    return format_major_version_mismatch(spec, major or 0, data.major) if is_mounted or not was_named else ""


def format_major_version_mismatch(spec: AppSpec, of_image: int, of_data: int) -> str:
    """Return the error for an image whose major version differs from the data's, with advice on how to proceed."""
    argument = format_for_command(spec.name, spec.namespace)
    problem = (
        f"{spec.image} is PostgreSQL {of_image}, and the data of {strip_namespace(spec.name)} is of version {of_data}"
    )
    if of_image > of_data:
        return f"{problem}: convert it first, with `hivemind database upgrade {argument} --image {spec.image}`"
    way_back = f"take an upgrade back with `hivemind database undo {argument}`"
    return f"{problem}: name an image of version {of_data}, or {way_back}"

"""Applies the reports of a managed database's node: where its data is, and the state of its WAL stream.

The WAL stream replicates commits to a standby node. Restores and upgrades are in `database_restore_upgrade`.
"""

from msgspec.structs import replace

from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.commands import (
    ConfirmWalStream,
    ForgetDatabase,
    OpenWalStream,
    ReportArchives,
    ReportDatabase,
    UnconfirmWalStream,
)
from consensus.log.feature_levels import OBSERVED_DATABASES, RECORDED_DATA_IMAGES
from consensus.model.added_database import IMAGE_LABEL, find_added_database_volume
from consensus.model.alert import AlertKind
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.database import Database, WalStream
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, not_found
from consensus.queries.backups.restores import is_swapping_in_restored_data
from consensus.queries.deploys.stack_deploys import is_app_down
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.databases import (
    find_current_data_facts,
    find_database_volume_group,
    find_server_task,
    find_wal_stream,
    list_volume_databases,
    may_commit_unreplicated,
    may_confirm_wal_stream,
)
from consensus.queries.volumes.volume_groups import count_pool_capable_nodes, find_missing_database_policy


def set_default_volume_policies(draft: Draft, spec: AppSpec) -> None:
    """Give a database's volumes a default policy, if they have none.

    The policy puts the volumes in the storage pool, and adds a mirror (a copy on another node) if automatic failover to
    it is possible.
    """
    state = draft.state
    hosts = count_pool_capable_nodes(state, spec.namespace)
    for mount in spec.volumes:
        volume = None if mount.read_only else state.volumes.get(mount.name)
        if volume is not None and (policy := find_missing_database_policy(state, mount.name, volume, hosts)):
            draft.put(policy)


def report(draft: Draft, command: ReportDatabase) -> AnyOutcome:
    state, data = draft.state, command.data
    app, volume = state.apps.get(command.app), state.volumes.get(data.volume)
    if app is None:
        return not_found("app", command.app)
    copy = find_live_copy(state, data.volume, command.node_id)
    if volume is None or volume.node_id != command.node_id or copy is None or copy.line != data.line:
        return conflict(f"volume {data.volume!r} has got other data meanwhile")
    known = state.databases.get(app.name) or Database(app=app.name, namespace=app.spec.namespace)
    if known.data is not None and (known.data.volume, known.data.directory) != (data.volume, data.directory):
        known = replace(known, stream=None)
    draft.put(replace(known, data=data))
    return Done()


def record_lagging_wal_archives(draft: Draft, command: ReportArchives) -> AnyOutcome:
    if (database := draft.state.databases.get(command.app)) is None:
        return not_found("database", command.app)
    draft.put(replace(database, late_archives=command.late))
    return Done()


def delete_stale_database_record(draft: Draft, command: ForgetDatabase) -> AnyOutcome:
    app = draft.state.apps.get(command.app)
    if app is not None and app.spec.database is not None:
        return conflict(f"app {command.app!r} is a database again")
    delete_database_record(draft, command.app)
    return Done()


def label_volume_with_image(draft: Draft, app: App) -> None:
    """Label a database's volume with the server image that its data needs, before the server is deleted.

    This applies only to a database that was added to a stack.
    """
    state, key = draft.state, find_added_database_volume(app.spec)
    if state.feature_level < RECORDED_DATA_IMAGES or key is None or (volume := state.volumes.get(key)) is None:
        return
    known = state.databases.get(app.name)
    # A server that has never opened the data may have the wrong image for it.
    if (known is not None and find_current_data_facts(state, known) is not None) or not is_app_down(state, app):
        draft.put(replace(volume, labels={**volume.labels, IMAGE_LABEL: app.spec.image}))


def delete_database_record(draft: Draft, name: str) -> None:
    """Delete the row and the alerts of an app that is deleted, or is no longer a database."""
    if name in draft.state.databases:
        _resolve_database_alerts(draft, name)
        draft.delete(Database, name)


def reset_for_deleted_volume(draft: Draft, volume: str) -> None:
    """Reset the database records that describe the data of a deleted volume."""
    for database in list_volume_databases(draft.state, volume):
        delete_database_record(draft, database.app)
        if draft.state.apps[database.app].spec.database is not None:
            # An upgrade that waits for a restore applies to the restored data.
            is_queued = database.upgrade is not None and database.upgrade.waits == "check"
            upgrade = (
                database.upgrade
                if is_queued and is_swapping_in_restored_data(draft.state, database.namespace)
                else None
            )
            draft.put(Database(app=database.app, namespace=database.namespace, upgrade=upgrade))


def _resolve_database_alerts(draft: Draft, name: str) -> None:
    for kind in (
        AlertKind.COMMITS_UNCONFIRMED,
        AlertKind.DATABASE_AT_RISK,
        AlertKind.ARCHIVE_LATE,
        AlertKind.ARCHIVE_GAP,
    ):
        alert.resolve_alert_of_kind(draft, kind, name)


def _find_database_for_writer(draft: Draft, app: str, writer: str) -> Database | Refusal:
    database = draft.state.databases.get(app)
    if database is None or database.data is None:
        return not_found("database", app)
    group = find_database_volume_group(draft.state, database)
    if draft.state.volumes[database.data.volume].node_id != writer or (group and group.failover):
        # Reject the change: the failover relies on the stream's state from when the writer was lost.
        return conflict(f"node {writer!r} counts as lost, or no longer writes the database")
    return database


def open_stream(draft: Draft, command: OpenWalStream) -> AnyOutcome:
    database = _find_database_for_writer(draft, command.app, command.writer)
    if isinstance(database, Refusal):
        return database
    group, stream = find_database_volume_group(draft.state, database), None
    if command.node_id:
        if group is None or command.node_id not in group.mirror_ids:
            return conflict(f"node {command.node_id!r} is no longer to have a copy")
        stream = WalStream(id=draft.generate_id(), node_id=command.node_id, group=group.id, epoch=group.epoch)
        if draft.state.feature_level >= OBSERVED_DATABASES:
            # Tie the stream to its server's task, so that a late command of a stopped server does not count for the
            # next one.
            task = find_server_task(draft.state, database)
            stream = replace(stream, task_id="none" if task is None else task.id)
    draft.put(replace(database, stream=stream))
    return Done()


def mark_wal_stream_unconfirmed(draft: Draft, command: UnconfirmWalStream) -> AnyOutcome:
    database = _find_database_for_writer(draft, command.app, command.writer)
    if isinstance(database, Refusal):
        return database
    if database.stream is not None:
        draft.put(replace(database, stream=replace(database.stream, is_confirmed=False)))
    return Done()


def confirm_wal_stream(draft: Draft, command: ConfirmWalStream) -> AnyOutcome:
    database = draft.state.databases.get(command.app)
    stream = None if database is None else find_wal_stream(draft.state, database)
    if database is None or stream is None or stream.id != command.stream:
        return conflict("the stream has ended meanwhile")
    if any(may_commit_unreplicated(draft.state, database, task) for task in draft.state.list_app_tasks(database.app)):
        return conflict("a replica without `database` may commit without the stream")
    if not may_confirm_wal_stream(draft.state, database):
        return conflict("another replica, whose settings were not checked, may commit without the stream")
    draft.put(replace(database, stream=replace(stream, is_confirmed=True)))
    alert.resolve_alert_of_kind(draft, AlertKind.COMMITS_UNCONFIRMED, database.app)
    return Done()

"""Applies database restores, major version upgrades and their undo.

Each replaces a managed database's data, and switches the app to the server image that can open the new data.
"""

from msgspec.structs import replace

from consensus.apply import app as apps
from consensus.apply import legacy_conflicts, rollout, volume_data_replacement
from consensus.apply.draft import Draft
from consensus.apply.migration_records import set_volume_records
from consensus.apply.security_policy import check_image_policies
from consensus.commands import (
    AbortMajorUpgrade,
    BeginMajorUpgrade,
    CompleteMajorUpgrade,
    FinishMajorUpgrade,
    PassUpgradeCheck,
    RestartApp,
    RestoreDatabase,
    StartApp,
    StopApp,
    UndoVolume,
)
from consensus.log.feature_levels import REHEARSED_UPGRADES
from consensus.model.database import Database, MajorUpgrade, PostUpgradeStartInfo, ServerImage, UpgradeStage
from consensus.model.deployment import DeploymentStatus
from consensus.model.event import EventType
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.volume_copies import Undo, copy_id
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, not_found
from consensus.queries.apps.dependency_restarts import has_restart_dependents
from consensus.queries.backups.undo_copies import describe_retention
from consensus.queries.nodes.restart_during_drain import explain_restart_blocker
from consensus.queries.operations.operation_conflicts import explain_database_change_refusal, find_upgrade_conflict
from consensus.queries.operations.waiting_operations import describe_upgrade_blocker
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed, list_kept_copies
from consensus.queries.volumes.databases import (
    apply_server_image,
    find_current_data_facts,
    list_volume_databases,
    read_server_image,
)
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.store import secondary_indexes
from consensus.store.state import State

_DRY_RUN_VALIDITY_S = 3600.0
"""How long a successful upgrade dry run stays valid. Within this time, the real upgrade skips its trial load of all
rows.
"""


def restore(draft: Draft, command: RestoreDatabase) -> AnyOutcome:
    database = draft.state.databases.get(command.app)
    if database is None or database.data is None or database.data.volume != command.volume:
        return conflict(f"app {command.app!r} is no longer a database with that volume")
    if upgrading := legacy_conflicts.explain_upgrade_conflict(draft.state, command.app):
        return conflict(upgrading)
    if refusal := volume_data_replacement.check_no_other_operation(draft, OperationStep.UNDO, command.volume):
        return refusal
    order = Undo(cause=command.cause, index=draft.index)
    refusal = _switch_server_image(draft, database, command.image, command.cause)
    refusal = refusal or volume_data_replacement.replace_data_and_restart(
        draft, command.volume, command.node_id, command.engine_name, order
    )
    if refusal is None:
        set_volume_records(draft, command.volume, command.migrations)
        _trigger_dependent_restarts(draft, database)
    return refusal or Done()


def undo(draft: Draft, command: UndoVolume) -> AnyOutcome:
    """Undo the last replacement of a volume's data.

    A database also gets back the image that it had before the replacement.
    """
    if refusal := volume_data_replacement.check_no_other_operation(draft, OperationStep.UNDO, command.name):
        return refusal
    databases = list_volume_databases(draft.state, command.name)
    for database in databases:
        if upgrading := legacy_conflicts.explain_upgrade_conflict(draft.state, database.app):
            return conflict(upgrading)
        if refusal := _switch_server_image(draft, database, database.earlier_images.get(command.copy_id), "an undo"):
            return refusal
    outcome = volume_data_replacement.undo(draft, command)
    for database in () if isinstance(outcome, Refusal) else databases:
        _trigger_dependent_restarts(draft, database)
    return outcome


def _trigger_dependent_restarts(draft: Draft, database: Database) -> None:
    """Record the data change as a restart, so that dependent apps restart too: they may have cached old rows.

    This affects the apps that have `restart` in `depends_on`.
    """
    if draft.state.feature_level >= REHEARSED_UPGRADES and has_restart_dependents(draft.state, database.app):
        apps.restart(draft, RestartApp(database.app))


def _switch_server_image(draft: Draft, database: Database, image: ServerImage | None, cause: str) -> Refusal | None:
    """Switch the app to `image`, if given, just before its data is replaced, and record the old data's image."""
    if image is None or database.data is None:
        return None
    if refusal := _end_monitored_rollout(draft, database.app):
        return refusal
    state, volume = draft.state, database.data.volume
    app, live = state.apps[database.app], find_live_copy(state, volume, state.volumes[volume].node_id)
    present = read_server_image(app.spec, volume)
    # Earlier kept copies without a recorded image were also written by the current image.
    kept = [copy.id for copy in list_kept_copies(state, state.volumes[volume]) if copy.undo is not None]
    earlier = {key: database.earlier_images.get(key, present) for key in sorted(kept)}
    if live is not None:
        earlier[copy_id(live.engine_name)] = present
    draft.put(replace(database, earlier_images={key: each for key, each in earlier.items() if each != image}))
    spec = apply_server_image(app.spec, volume, image)
    rollout.set_app_spec_with_history(draft, app, spec, draft.put_spec(spec), f"{cause}: {image.image}")
    return None


def _end_monitored_rollout(draft: Draft, name: str) -> Refusal | None:
    """End a deployment that is only being monitored, since its rollback would restore an incompatible image.

    Return a refusal if the deployment is still rolling out.
    """
    app = draft.state.apps[name]
    deployment = draft.state.find_active_deployment(app)
    if deployment is None:
        return None
    if not rollout.is_in_monitoring_phase(draft.state, deployment):
        return conflict(f"deployment {app.rollout!r} of app {name!r} goes on; wait for it or roll it back")
    ended = rollout.finish(draft, app, deployment, DeploymentStatus.COMPLETED, "its watch ended early")
    rollout.emit_deployment_event(draft, EventType.DEPLOYMENT_COMPLETED, ended)
    return None


def begin_upgrade(draft: Draft, command: BeginMajorUpgrade) -> AnyOutcome:
    state, name = draft.state, strip_namespace(command.app)
    database = state.databases.get(command.app)
    if database is None or state.apps[command.app].spec.database is None:
        return not_found("database", command.app)
    if upgrading := explain_database_change_refusal(state, command.app) or legacy_conflicts.explain_upgrade_conflict(
        state, command.app
    ):
        return conflict(upgrading)
    if database.upgrade is not None and database.upgrade.is_active:
        cancel = f"hivemind database upgrade {format_for_command(command.app, database.namespace)} --cancel"
        return conflict(f"an upgrade of database {name} is already waiting for its turn: `{cancel}` cancels it")
    if (data := find_current_data_facts(state, database)) is None:
        return conflict(f"database {name!r} has not run with its present data yet: start it first")
    if not is_in_pool(state, data.volume):
        return conflict(
            f"an upgrade works on a snapshot, and volume {strip_namespace(data.volume)!r} is not in the storage pool"
        )
    if not command.is_trial and (problem := _explain_restart_blocker(state, data.volume)):
        return conflict(problem)
    spec = apply_server_image(state.apps[command.app].spec, data.volume, command.to)
    if refusal := check_image_policies(draft, spec) or _end_monitored_rollout(draft, command.app):
        return refusal
    upgrade = MajorUpgrade(id=draft.generate_id(), to=command.to, is_trial=command.is_trial, started_at_s=draft.time_s)
    if state.feature_level >= REHEARSED_UPGRADES:
        upgrade = replace(upgrade, revision=state.apps[command.app].revision)
        upgrade = replace(upgrade, is_rehearsed=_has_recent_dry_run(upgrade, database.upgrade))
    if find_upgrade_conflict(draft.state, database, OperationStep.UPGRADE) is not None:
        upgrade = replace(upgrade, waits="check", is_rehearsed=False)
    draft.put(replace(database, upgrade=upgrade))
    return Done()


def _explain_restart_blocker(state: State, volume: str) -> str:
    return explain_restart_blocker(state, volume, state.volumes[volume].node_id or "")


def resume_queued_upgrades(draft: Draft, stack: str) -> None:
    """Resume the stack's queued upgrades that no longer conflict with another operation."""
    for key in draft.state.find(secondary_indexes.ACTIVE_UPGRADES, stack):
        database = draft.state.databases[key]
        upgrade = database.upgrade
        if upgrade is None or not upgrade.waits or describe_upgrade_blocker(draft.state, database):
            continue
        if upgrade.waits == "conversion":
            _convert(draft, database, upgrade)
        elif database.data is not None and is_in_pool(draft.state, database.data.volume):
            draft.put(replace(database, upgrade=replace(upgrade, waits="", revision=draft.state.apps[key].revision)))
        else:
            _end_upgrade(draft, key, upgrade, "failed", "The volume is no longer in the storage pool")


def _has_recent_dry_run(upgrade: MajorUpgrade, last: MajorUpgrade | None) -> bool:
    if upgrade.is_trial or last is None or last.stage != "checked" or last.ended_at_s is None:
        return False
    is_same = (last.to, last.revision) == (upgrade.to, upgrade.revision)
    return is_same and upgrade.started_at_s - last.ended_at_s < _DRY_RUN_VALIDITY_S


def _find_upgrade_or_refuse(draft: Draft, app: str, upgrade_id: str) -> tuple[Database, MajorUpgrade] | Refusal:
    database = draft.state.databases.get(app)
    if database is None or database.upgrade is None or database.upgrade.id != upgrade_id:
        return conflict("there is no such upgrade")
    return (database, database.upgrade) if database.upgrade.is_active else conflict("the upgrade has ended meanwhile")


def record_upgrade_check_passed(draft: Draft, command: PassUpgradeCheck) -> AnyOutcome:
    found = _find_upgrade_or_refuse(draft, command.app, command.upgrade)
    if isinstance(found, Refusal):
        return found
    database, upgrade = found
    if upgrade.stage != "checking" or upgrade.waits:
        return Done()
    upgrade = replace(upgrade, warnings=command.warnings)
    if upgrade.is_trial:
        return _end_upgrade(draft, database.app, upgrade, "checked", command.message)
    if find_upgrade_conflict(draft.state, database, OperationStep.UPGRADE_CONVERSION) is None:
        _convert(draft, database, upgrade)
    else:
        draft.put(replace(database, upgrade=replace(upgrade, waits="conversion")))
    return Done()


def _convert(draft: Draft, database: Database, upgrade: MajorUpgrade) -> None:
    if database.data is not None and (problem := _explain_restart_blocker(draft.state, database.data.volume)):
        _end_upgrade(draft, database.app, upgrade, "failed", problem)
        return
    was_running = draft.state.apps[database.app].spec.replicas > 0
    draft.put(replace(database, upgrade=replace(upgrade, stage="converting", was_running=was_running, waits="")))
    apps.stop(draft, StopApp(database.app))


def abort_upgrade(draft: Draft, command: AbortMajorUpgrade) -> AnyOutcome:
    found = _find_upgrade_or_refuse(draft, command.app, command.upgrade)
    if isinstance(found, Refusal):
        return found
    (database, upgrade), message = found, command.problem
    if upgrade.start is not None and database.data is not None:
        if isinstance(result := _roll_back_upgrade(draft, database, database.data.volume, upgrade.start), Refusal):
            return result
        message = f"{message}. {result}"
    return _end_upgrade(draft, command.app, upgrade, "failed", message)


def _roll_back_upgrade(draft: Draft, database: Database, volume: str, start: PostUpgradeStartInfo) -> str | Refusal:
    """Roll back to the data and image from before the upgrade, if that data is available. Return a message."""
    copy = draft.state.kept_copies.get(start.kept_copy)
    if copy is None:
        return f"The data of version {start.major} was deleted, so the upgrade was not rolled back"
    if is_node_lost_or_removed(draft.state, copy.node_id):
        command = f"hivemind database undo {format_for_command(database.app, database.namespace)}"
        return f"Node {copy.node_id} is away, so the upgrade was not rolled back: run `{command}` when it is back"
    # Record no index, so that a later undo cannot return to the data that failed to start.
    order = Undo(cause="the rollback of an upgrade")
    refusal = _switch_server_image(draft, database, database.earlier_images.get(copy.id), order.cause)
    refusal = refusal or volume_data_replacement.revert_to_kept_copy(draft, draft.state.volumes[volume], copy, order)
    return refusal or f"Rolled back to version {start.major} and its data"


def complete_upgrade(draft: Draft, command: CompleteMajorUpgrade) -> AnyOutcome:
    found = _find_upgrade_or_refuse(draft, command.app, command.upgrade)
    if isinstance(found, Refusal):
        return found
    database, upgrade = found
    if upgrade.start is None or database.data is None:
        return conflict("the data has not been converted")
    warned = replace(upgrade, warnings=(*upgrade.warnings, *filter(None, [command.warning])))
    return _end_upgrade_as_completed(draft, database.app, warned, database.data.volume, upgrade.start.major)


def _end_upgrade_as_completed(draft: Draft, app: str, upgrade: MajorUpgrade, volume: str, old_major: int) -> Done:
    message = f"The data of version {old_major} is kept {describe_retention(draft.state, draft.state.volumes[volume])}"
    return _end_upgrade(draft, app, upgrade, "completed", message)


def switch_to_converted_data(draft: Draft, command: FinishMajorUpgrade) -> AnyOutcome:
    found = _find_upgrade_or_refuse(draft, command.app, command.upgrade)
    if isinstance(found, Refusal):
        return found
    (database, upgrade), data = found, found[0].data
    if upgrade.stage == "starting":
        # The node is retrying a command whose response it did not get.
        return Done()
    volume = None if data is None else draft.state.volumes[data.volume]
    live = None if volume is None else find_live_copy(draft.state, volume.name, volume.node_id)
    if data is None or volume is None or live is None or live.engine_name != command.source:
        return conflict("the volume has got other data meanwhile")
    if upgrade.stage != "converting":
        return conflict("the app has not been stopped")
    cause = f"the upgrade to PostgreSQL {command.major}"
    refusal = _switch_server_image(draft, database, replace(upgrade.to, mount_path=command.mount_path), cause)
    order = Undo(cause=cause, index=draft.index)
    if refusal := refusal or volume_data_replacement.replace_data_and_restart(
        draft, volume.name, command.node_id, command.engine_name, order
    ):
        return refusal
    converted = find_live_copy(draft.state, volume.name, command.node_id)
    assert converted is not None
    facts = replace(data, directory=command.directory, major=command.major, line=converted.line)
    draft.put(replace(draft.state.databases[database.app], data=facts, stream=None))
    upgrade = replace(upgrade, warnings=command.warnings)
    _end_upgrade_as_completed(draft, database.app, upgrade, volume.name, data.major)
    if command.control_digest and upgrade.was_running:
        # Become active again only after `_end_upgrade_as_completed` has started the app, which an active upgrade would
        # prevent.
        start = PostUpgradeStartInfo(
            control_digest=command.control_digest, kept_copy=copy_id(command.source), major=data.major
        )
        starting = replace(upgrade, stage="starting", start=start)
        draft.put(replace(draft.state.databases[database.app], upgrade=starting))
    return Done()


def _end_upgrade(draft: Draft, app: str, upgrade: MajorUpgrade, stage: UpgradeStage, message: str) -> Done:
    ended = replace(upgrade, stage=stage, message=message, ended_at_s=draft.time_s, start=None, waits="")
    draft.put(replace(draft.state.databases[app], upgrade=ended))
    if upgrade.stage == "converting" and upgrade.was_running:
        apps.start(draft, StartApp(app))
    return Done()

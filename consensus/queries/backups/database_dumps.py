"""Queries for database dumps: which container runs a backup schedule's commands, and whether it is allowed."""

from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.backup import BackupSpec, Dump, DumpApproval
from consensus.model.host_access import (
    TRUST_LABEL,
    accepts_namespace_users,
    is_delegated_to_ordinary_users,
)
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.task import Task
from consensus.queries.security.delegates import list_node_privileges
from consensus.store.state import State


def map_apps_mounting_volume(state: State, volume: str) -> dict[str, App]:
    """Return the apps in the volume's namespace that mount it, keyed by name without the namespace."""
    users = {task.app for task in state.list_tasks_mounting_volume(volume)}
    return {
        strip_namespace(key): app
        for key in sorted(users.union(state.find_rows_mounting("apps", [volume])))
        if (app := state.apps.get(key)) is not None
        and app.spec.namespace == state.volumes[volume].namespace
        and (key in users or any(mount.may_refer_to(volume) for mount in app.spec.all_volume_mounts))
    }


def add_dump_loader(state: State, spec: BackupSpec, kind: str) -> BackupSpec:
    """Return the backup schedule's spec with the command settings for loading a dump added.

    They are added only if the volume belongs to a managed database of `kind`.

    This lets the schedule restore dumps that were made before the database became managed.
    """
    apps = map_apps_mounting_volume(state, spec.volume) if spec.dump is None and spec.volume in state.volumes else {}
    name = next((name for name, app in apps.items() if app.spec.database == kind), None)
    return spec if name is None else replace(spec, dump=Dump(app=name, preset=apps[name].spec.database))


def list_replicas_mounting_volume(state: State, volume: str, app: str | None) -> list[Task]:
    """Return the replicas of `app` that mount the volume and should be running. `app` has no namespace."""
    owner = map_apps_mounting_volume(state, volume).get(app or "") if volume in state.volumes else None
    if owner is None:
        return []
    return [
        task
        for task in state.list_tasks_mounting_volume(volume)
        if task.app == owner.name and task.wanted and not task.run
    ]


def explain_unapproved_dump(state: State, schedule: BackupSpec, task: Task) -> str:
    """Return why a schedule's dump commands must not run in `task`, or "" if they may.

    The author's permissions were checked against the app as it was when the schedule was written. The app may since
    have changed, or been replaced by another with the same name.
    """
    if task.id not in state.tasks or schedule.volume not in state.volumes:
        return f"container {task.id} is gone"
    spec, node = state.resolve_task_spec(task), state.nodes.get(task.node_id or "")
    approval = schedule.approval or DumpApproval()
    argument = format_for_command(schedule.name, state.volumes[schedule.volume].namespace)
    advice = f"an admin can allow that with `hivemind volume backup-schedule update {argument} --approve`"
    if not is_delegated_to_ordinary_users(spec) and (added := list_node_privileges(state, spec) - set(approval.powers)):
        return (
            f"app {strip_namespace(spec.name)!r} has more access to its node than the schedule was written for"
            f" ({', '.join(sorted(added)[:5])}): {advice}"
        )
    if approval.confined and (node is None or not accepts_namespace_users(node, spec.namespace)):
        return f"node {task.node_id} has the process engine, and no label {TRUST_LABEL}={spec.namespace}: {advice}"
    return ""

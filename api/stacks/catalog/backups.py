"""Plans the backup schedules for the volumes of an app catalog template, and describes them. Does no I/O."""

from collections.abc import Collection, Iterator, Mapping

import msgspec
from msgspec import Struct

from api.dispatch.batch import Operation
from api.stacks.catalog.data_mount_checks import ServiceStorage
from api.stacks.catalog.data_protection import PlannedVolume
from api.stacks.catalog.model import DEFAULT_KEEP, TemplateBackups
from api.views.backup_schedule import ScheduleBody, warn_of_missing_retention
from consensus.log.feature_levels import ADAPTED_TEMPLATES
from consensus.model.backup import BackupSpec, DirectoryTarget, Dump
from consensus.model.backup_policy import OFF
from consensus.model.namespace import format_for_command, make_valid_name, qualify_name
from consensus.queries.backups.stack_backups import explain_suspended_backups, get_schedule, get_stack_backup_state
from consensus.store.state import State


class BackupPlan(Struct):
    """The planned backups of a template's volumes.

    `operations` holds the API requests that create the missing schedules, each keyed by a description of the request.
    """

    operations: dict[str, Operation] = {}
    sentences: list[str] = []
    warnings: list[str] = []


def plan_backup_schedules(
    state: State,
    stack: str,
    volumes: Mapping[str, PlannedVolume],
    storage: Mapping[str, ServiceStorage],
    backups: TemplateBackups | None,
) -> BackupPlan:
    """Plan a backup schedule for each volume that has none, leaving existing schedules unchanged.

    A schedule's retention policy deletes only the backups that the schedule made.
    """
    plan, has_schedules = BackupPlan(), False
    for name, volume in volumes.items():
        schedules: list[BackupSpec | ScheduleBody]
        schedules = [each.spec for each in state.list_backup_schedules(volume.policy.volume)]
        if backups is not None and schedules:
            plan.sentences.append(f"Volume {name} keeps the backup schedule that it has.")
            plan.warnings += [
                f"volume {name}: an install does not change the retention of its schedule; use `hivemind volume"
                f" backup-schedule update {format_for_command(each.name, stack)}`"
                for each in schedules
                if backups.keep not in (None, each.keep)
            ]
        elif backups is not None:
            body = ScheduleBody(
                name=qualify_name(stack, make_valid_name(f"{stack}-{name}")),
                volume=qualify_name(stack, name),
                schedule=backups.schedule,
                target=backups.target,
                passphrase=backups.passphrase,
                keep=backups.keep or DEFAULT_KEEP,
                dump=_choose_database_dump_settings(name, volume, storage),
                # A WAL archive requests its own first backup.
                run_now=state.feature_level >= ADAPTED_TEMPLATES and not (volume.database and volume.is_pooled),
            )
            operation = Operation("POST", "/backup-schedules", msgspec.to_builtins(body))
            plan.operations[f"backups of volume {name}"], schedules = operation, [body]
            plan.warnings += [
                f"{app}: it is not dumped, but backed up as files, because {each.server.why_no_dump}"
                for app, each in storage.items()
                if each.volume == name and each.server and each.server.why_no_dump
            ]
        has_schedules |= bool(schedules)
        for each in schedules:
            plan.sentences.append(_describe_schedule(name, volume, each))
            plan.warnings += [
                *warn_of_missing_retention(each, stack),
                *_warn_of_inconsistent_backup(stack, name, volume, each),
            ]
    if backups is not None and not volumes:
        plan.sentences.append("No backup schedule is created, because the template has no local volume.")
    elif backups is not None and plan.operations:
        if state.feature_level >= ADAPTED_TEMPLATES:
            plan.sentences.append("The first backups start as soon as the services run.")
        plan.sentences.append(
            "Backups in a directory are lost with their node, unless the directory is mounted from another machine."
            if isinstance(backups.target, DirectoryTarget)
            else "A versioned bucket keeps deleted backups until a lifecycle rule removes noncurrent versions."
        )
    if sentence := _describe_backup_policy(state, stack, volumes, has_schedules=has_schedules):
        plan.sentences.append(sentence)
    return plan


def _describe_backup_policy(state: State, stack: str, volumes: Collection[str], *, has_schedules: bool) -> str:
    """Describe whether the cluster's backup policy covers the application.

    Returns "" during an upgrade, when the cluster cannot have a policy yet.
    """
    if state.feature_level < ADAPTED_TEMPLATES:
        return ""
    schedule, reason = get_schedule(state, stack), explain_suspended_backups(state)
    if reason or schedule == OFF:
        reason = reason or "its schedule is off: `hivemind backup set` changes that"
        lack = " The volumes' own backups are taken separately, and lack the generated passwords and keys."
        return f"No backup policy covers this application, because {reason}.{lack if has_schedules else ''}"
    excluded = sorted(set(volumes).intersection(get_stack_backup_state(state, stack).settings.exclude))
    return (
        f"The cluster's backup policy covers this application ({schedule}): its settings, secrets and local volumes"
        f"{' except ' + ', '.join(excluded) if excluded else ''}. `hivemind backup run {stack}` backs it up now."
    )


def _choose_database_dump_settings(
    name: str, volume: PlannedVolume, storage: Mapping[str, ServiceStorage]
) -> Dump | None:
    """Return the dump settings for the volume's database, or None if a file backup is the right choice."""
    if volume.database and volume.is_pooled:
        return None
    # Check long-running apps first: a one-time job may also mount the data, but has no server to dump from.
    for app in sorted(volume.users, key=lambda app: volume.users[app].restart.policy != "always"):
        found = storage[app]
        # A dump also captures data that a wrong mount has left outside the volume.
        if found.server and found.server.preset and name == (found.stray.name if found.stray else found.volume):
            return Dump(app=app, preset=found.server.preset)
    return None


def _describe_schedule(name: str, volume: PlannedVolume, spec: BackupSpec | ScheduleBody) -> str:
    if spec.suspended:
        return f"A backup schedule of volume {name} is suspended."
    if spec.dump is not None:
        how = f"a dump of {spec.dump.app}"
    elif volume.database and volume.is_pooled:
        how = "base backups and the WAL, from which any second since the oldest backup can be restored"
    else:
        how = "its files, read from a snapshot" if volume.is_pooled else "its files"
    limits = [f"beyond the newest {spec.keep.count}"] if spec.keep.count else []
    limits += [f"older than {spec.keep.age} (except the newest 3)"] if spec.keep.age is not None else []
    kept = f"Backups {' or '.join(limits)} are deleted." if limits else "All backups are kept."
    return f"Volume {name} is backed up {spec.schedule}, as {how}. {kept}"


def _warn_of_inconsistent_backup(
    stack: str, name: str, volume: PlannedVolume, spec: BackupSpec | ScheduleBody
) -> Iterator[str]:
    if spec.dump is None and not volume.is_pooled:
        advice = (
            f"`hivemind volume update {format_for_command(name, stack)} --pooled` moves it there, with one restart"
            if volume.can_be_pooled
            else "`hivemind doctor` on its node says why there is no pool"
        )
        yield (
            f"volume {name}: its backups may be inconsistent, because only volumes in the storage pool are read from a"
            f" snapshot; {advice}"
        )

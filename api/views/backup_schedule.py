"""API views of volume backup schedules, with their settings and latest results."""

from msgspec import Struct

from api.views.automation_owner import find_owner_name
from api.views.container import format_optional_time
from api.views.struct_fields import extract_struct_fields
from consensus.encoding.timestamp import format_utc
from consensus.model.backup import (
    BackupResult,
    BackupRun,
    BackupSchedule,
    BackupScheduleOptions,
    BackupSpec,
    DirectoryTarget,
    Dump,
    Retention,
    S3Location,
    S3Target,
    Target,
)
from consensus.model.cron_schedule import next_due_s
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.store.state import State


class S3Body(S3Location, frozen=True, kw_only=True, omit_defaults=True, tag_field="type", tag="s3"):
    """An S3 bucket as a backup target.

    Attributes:
        secret_access_key: never returned. If an update omits it, the stored key is kept, provided that the access key
            ID is unchanged.
    """

    secret_access_key: str | None = None


class ScheduleBody(BackupScheduleOptions, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The request to create or replace a backup schedule.

    Attributes:
        passphrase: encrypts the backups, and is never returned. If an update omits it, the stored passphrase is kept.
            An empty string turns encryption off.
        dump: if set, each backup is the output of a command instead of an archive of the volume's files.
        approve: whether to grant the dump commands the app's current host privileges, even if the commands are
            unchanged. New commands always get these privileges. The user must be allowed to grant them.
        run_now: for a new schedule, whether to make the first backup as soon as the volume's apps are serving.
    """

    target: DirectoryTarget | S3Body
    passphrase: str | None = None
    dump: Dump | None = None
    approve: bool = False
    run_now: bool = False


class BackupResultItem(Struct, frozen=True, kw_only=True):
    """The result of a backup, or of a verification.

    Attributes:
        stored: the name of the stored backup.
        deleted: the number of old backups that it deleted.
        message: the error of a failed backup, or a warning.
    """

    number: int
    node_id: str
    started_at: str
    finished_at: str
    status: str
    stored: str
    bytes: int
    deleted: int
    message: str


class BackupScheduleItem(Struct, frozen=True, kw_only=True):
    """A backup schedule of a volume.

    Attributes:
        namespace: the volume's namespace.
        contents: ``files``, or the kind of dump: ``postgres``, ``mysql``, ``redis`` or ``custom``.
        status: the status of the last backup: ``running``, ``succeeded`` or ``failed``. It is ``waiting`` before the
            first backup.
        failures: the number of failed backups since the last successful one.
        skipped: the last backup that was skipped, and why.
        verification: the status of the last verification, with the same values as `status`. Null before the first.
        verified_at: when the last verification finished.
        owner: the user on whose behalf the schedule runs, or null.
        warnings: problems with the settings, such as a missing retention policy.
    """

    name: str
    namespace: str
    volume: str
    schedule: str
    time_zone: str
    contents: str
    target: str
    encrypted: bool
    suspended: bool
    status: str
    running_since: str | None
    last_success_at: str | None
    last_stored: str | None
    last_error: str | None
    failures: int
    skipped: str
    next_backup_at: str | None
    created_at: str
    updated_at: str
    verification: str | None = None
    verified_at: str | None = None
    owner: str | None = None
    warnings: list[str] = []


class BackupScheduleDetail(BackupScheduleItem, frozen=True, kw_only=True):
    """A backup schedule with its full settings and latest results.

    `spec` is a valid body for ``PUT /backup-schedules/{name}``, with the secrets omitted.
    """

    last: BackupResultItem | None
    spec: ScheduleBody
    last_verification: BackupResultItem | None = None


def warn_of_missing_retention(spec: BackupScheduleOptions, namespace: str) -> list[str]:
    if spec.keep != Retention():
        return []
    command = f"hivemind volume backup-schedule update {format_for_command(spec.name, namespace)} --keep-count N"
    return [
        f"backup schedule {strip_namespace(spec.name)} has no retention, so its target fills up; `{command}` sets one"
    ]


def redact_s3_secret_key(target: Target) -> DirectoryTarget | S3Body:
    return S3Body(**extract_struct_fields(S3Location, target)) if isinstance(target, S3Target) else target


def format_backup_target(target: Target) -> str:
    if isinstance(target, S3Target):
        return f"s3://{target.bucket}/{target.prefix}" + ("" if target.endpoint is None else f" at {target.endpoint}")
    return target.path


def _compute_backup_status(running: BackupRun | None, last: BackupResult | None) -> str | None:
    if running is not None:
        return "running"
    return None if last is None else "failed" if last.error else "succeeded"


def _next_backup_s(schedule: BackupSchedule) -> float | None:
    if schedule.spec.suspended:
        return None
    due_s = next_due_s(schedule.spec.schedule, schedule.spec.time_zone, schedule.scheduled_until_s)
    return None if due_s == float("inf") else due_s


def make_backup_schedule_item(state: State, schedule: BackupSchedule) -> BackupScheduleItem:
    spec, last, good = schedule.spec, schedule.last, schedule.last_good
    return BackupScheduleItem(
        name=strip_namespace(spec.name),
        namespace=state.volumes[spec.volume].namespace,
        volume=strip_namespace(spec.volume),
        schedule=spec.schedule,
        time_zone=spec.time_zone,
        contents="files" if spec.dump is None else spec.dump.kind,
        target=format_backup_target(spec.target),
        encrypted=spec.passphrase_sealed is not None,
        suspended=spec.suspended,
        status=_compute_backup_status(schedule.running, last) or "waiting",
        running_since=None if schedule.running is None else format_utc(schedule.running.started_at_s),
        last_success_at=None if good is None else format_utc(good.started_at_s),
        last_stored=None if good is None else good.stored,
        last_error=None if last is None else last.error or last.warning or None,
        failures=schedule.failures,
        skipped=schedule.skipped,
        next_backup_at=format_optional_time(_next_backup_s(schedule)),
        created_at=format_utc(schedule.created_at_s),
        updated_at=format_utc(schedule.updated_at_s),
        verification=_compute_backup_status(schedule.verifying, schedule.last_verification),
        verified_at=None if schedule.last_verification is None else format_utc(schedule.last_verification.ended_at_s),
        warnings=warn_of_missing_retention(spec, state.volumes[spec.volume].namespace),
        owner=find_owner_name(state, "backup-schedule", spec.name),
    )


def make_backup_schedule_detail(state: State, schedule: BackupSchedule) -> BackupScheduleDetail:
    item, verified = make_backup_schedule_item(state, schedule), schedule.last_verification
    last = None if schedule.last is None else _make_result_item(schedule.last)
    return BackupScheduleDetail(
        **extract_struct_fields(BackupScheduleItem, item),
        last=last,
        spec=_make_redacted_body(schedule.spec),
        last_verification=None if verified is None else _make_result_item(verified),
    )


def _make_redacted_body(spec: BackupSpec) -> ScheduleBody:
    fields = {
        **extract_struct_fields(BackupScheduleOptions, spec),
        "name": strip_namespace(spec.name),
        "volume": strip_namespace(spec.volume),
    }
    return ScheduleBody(**fields, target=redact_s3_secret_key(spec.target), dump=spec.dump)


def _make_result_item(result: BackupResult) -> BackupResultItem:
    return BackupResultItem(
        number=result.number,
        node_id=result.node_id,
        started_at=format_utc(result.started_at_s),
        finished_at=format_utc(result.ended_at_s),
        status="failed" if result.error else "succeeded",
        stored=result.stored,
        bytes=result.size_bytes,
        deleted=result.deleted,
        message=result.error or result.warning,
    )

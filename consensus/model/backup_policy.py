"""The cluster-wide backup policy, and the backup settings and status of each stack.

Backups are made per namespace. This module calls every namespace a stack, even if it contains only standalone apps,
jobs and volumes. Each backup writes a recovery point (a restorable snapshot of the stack) to the backup repository.
"""

from collections.abc import Collection, Iterator
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from consensus.model.backup_selection import (
    HostPathChoices,
    list_exclusion_patterns,
    list_host_path_problems,
    make_exclusion_filter,
    split_node_and_path,
)
from consensus.model.clone import StackRestoreTestState
from consensus.model.cron_schedule import schedule_problems
from consensus.model.moment import Moment
from consensus.model.ownership import Person
from consensus.model.path_patterns import PatternError
from consensus.model.recovery_point import Consistency, PointRetention, RepositoryAccess
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

POLICY_ID = "cluster"
POLICY_ARCHIVE = "@policy"
"""The name of the backup policy's WAL archive. It cannot collide with the name of a backup schedule."""
OFF = "off"
"""The schedule value that disables automatic backups."""
NEW_KEEP_HOURS = 48
"""The `keep_hours` of a new policy."""
NEW_VERIFY_BUDGET_BYTES = 50 << 30
"""The default monthly download budget for restore tests: half of AWS's free monthly traffic."""
FREEZE_LIMIT_S = 60.0
"""The highest `max_freeze`. No freeze of a container lasts longer."""
_MAX_EXCLUDE_CHARS = 256 * 1024

Hours = Annotated[int, Meta(ge=0, le=100_000)]
Schedule = Annotated[str, Meta(min_length=1, max_length=200)]
TimeZone = Annotated[str, Meta(min_length=1, max_length=64)]
Exclusions = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=4096)], ...], Meta(max_length=1000)]


class PolicySettings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The schedules of backups and restore tests, and the retention of recovery points.

    Attributes:
        keep_hours: the number of hours for which every recovery point is kept.
        verify_budget_bytes: the maximum that scheduled restore tests download per month; 0 for no limit.
    """

    schedule: Schedule = "0 3 * * *"
    time_zone: TimeZone = "UTC"
    keep: PointRetention = PointRetention()
    verify_schedule: Schedule = "0 5 * * 0"
    keep_hours: Hours = 0
    verify_budget_bytes: int = 0

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from schedule_problems("@daily" if self.schedule == OFF else self.schedule, self.time_zone)
        if self.verify_schedule != OFF:
            yield from (("verify_schedule", text) for _, text in schedule_problems(self.verify_schedule, "UTC"))


class ClusterStateUploadStatus(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The status of uploading the cluster state to the backup repository.

    An upload is due while the counter `requested` is greater than `handled`. `error` is the error of the last attempt,
    and `stored_at_s` is the time of the last success.
    """

    requested: int = 0
    handled: int = 0
    stored_at_s: float | None = None
    error: str = ""


class BackupPolicy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The cluster's backup policy: its repository and settings. The table has only this one row.

    Attributes:
        created_at_s: when the cluster began to use this repository.
        exposed_to: a node that was locked out of the cluster but knows the repository's key, or "". While it is set,
            the cluster's keys are not uploaded.
    """

    id: str = POLICY_ID
    access: RepositoryAccess
    repository_id: str
    settings: PolicySettings = PolicySettings()
    created_at_s: float
    uploads: ClusterStateUploadStatus = ClusterStateUploadStatus()
    exposed_to: str = ""


class StackBackupSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A stack's overrides of the cluster's backup policy.

    Attributes:
        schedule: a cron expression, or ``off``; by default the policy's schedule.
        exclude: the names of volumes, and the host paths, that need no backup. ``NAME:PATTERN`` excludes only the
            matching files of a volume or host path, as ``uploads:*.tmp`` does.
        include: the host paths to back up, as ``/PATH`` or ``NODE:/PATH``. Adding a path needs permission
            ``nodes:update``. A request without this field keeps the current paths.
        images: false leaves out registry images and local images. A request without this field keeps its value.
        max_freeze: how long the stack's containers may be frozen, so that all volumes are captured at one instant.
        from_file: whether the compose file declares these settings, so that a deploy without them resets them.
    """

    schedule: Schedule | None = None
    exclude: Exclusions = ()
    max_freeze: Duration = "2s"
    from_file: bool = False
    include: HostPathChoices | UnsetType = UNSET
    images: bool | UnsetType = UNSET

    @property
    def included_host_paths(self) -> frozenset[str]:
        return frozenset(split_node_and_path(each)[1] for each in self.include or ())

    @property
    def excluded_volume_names(self) -> list[str]:
        return [each.partition(":")[0] for each in self.exclude if not each.startswith("/")]

    def list_exclusion_size_problems(self, present: StackBackupSettings) -> Iterator[tuple[str, str]]:
        """Yield an error if the exclusions exceed the total size limit.

        Stored exclusions (`present`) that are already over the limit stay valid, but cannot grow.
        """
        size, before = (sum(map(len, each.exclude)) for each in (self, present))
        if size > max(_MAX_EXCLUDE_CHARS, before):
            yield "exclude", f"expected at most {_MAX_EXCLUDE_CHARS:,} characters in all, got {size:,}"

    def list_problems(self, volumes: Collection[str]) -> Iterator[tuple[str, str]]:
        """Yield the validation errors, as (field path, message).

        `volumes` lists the unqualified names of the volumes that may be excluded.
        """
        if unknown := [name for name in self.excluded_volume_names if name not in volumes]:
            names = ", ".join(sorted(volumes)[:10]) or "it has none"
            yield "exclude", f"expected a host path or a volume of the stack ({names}), got {unknown[0][:80]!r}"
        yield from (("include", text) for text in list_host_path_problems(self.include or ()))
        if both := sorted(self.included_host_paths.intersection(self.exclude)):
            yield "include", f"expected a host path that is not also excluded, got {both[0][:80]!r}"
        for name in sorted({*self.excluded_volume_names, *self.included_host_paths}):
            try:
                make_exclusion_filter(list_exclusion_patterns(self.exclude, name))
            except PatternError as error:
                yield "exclude", f"{name[:80]}: {error}"
        if self.schedule is not None and self.schedule != OFF:
            yield from schedule_problems(self.schedule, "UTC")
        if found := list(duration_problems(self, ("max_freeze",), positive=("max_freeze",))):
            yield from found
        elif duration_s(self.max_freeze) > FREEZE_LIMIT_S:
            yield "max_freeze", f"expected at most {FREEZE_LIMIT_S:g}s, got {self.max_freeze}"


class PointRun(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A running backup. `point` is the id of the recovery point that it will write.

    Attributes:
        started_index: see `Moment`.
    """

    number: int
    point: str
    started_at_s: float
    started_index: int = 0

    @property
    def start(self) -> Moment:
        return Moment(self.started_at_s, self.started_index)


class PointReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a stack backup.

    Attributes:
        error: why there is no complete recovery point; "" if there is one.
        omission: which files of a PHP site the point lacks, and how to add them. The backup is reported as failed, but
            is the last good one of the volumes, and is not retried.
        is_interrupted: whether the error is probably transient, such as a leader change.
        is_stored: whether a recovery point was written. If `error` is set too, the point is incomplete.
        volumes: how each volume was captured, by its unqualified name.
        has_workloads: whether the stack had apps or jobs.
        host_paths: the node on which each host path was read.
        uncovered: the data that the backup does not cover, as listed in the recovery point.
        images: the stored images that are not from the cluster's own registry.
    """

    error: str = ""
    is_interrupted: bool = False
    is_stored: bool = False
    warning: str = ""
    volumes: dict[str, Consistency] = {}
    has_workloads: bool = False
    host_paths: dict[str, str] = {}
    uncovered: dict[str, str] = {}
    images: tuple[str, ...] = ()
    size_bytes: int = 0
    added_bytes: int = 0
    omission: str = ""

    @property
    def failure(self) -> str:
        """Why the backup is reported as failed, or ""."""
        return "; ".join(filter(None, (self.error, self.omission)))


class PointResult(PointRun, frozen=True, kw_only=True, omit_defaults=True):
    """A finished stack backup.

    `postdated_s` is for volumes that, because of a wrong clock, appear to have been created after the backup ended. It
    lists their creation times.

    Attributes:
        ended_index: see `Moment`.
    """

    ended_at_s: float
    report: PointReport
    postdated_s: tuple[float, ...] = ()
    ended_index: int = 0


class LostBackup(Struct, frozen=True):
    """A successful backup that is missing from the repository. It may reappear, as when a disk is remounted."""

    result: PointResult
    reason: str


class CheckReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of checking a stack's recovery points in the repository.

    Attributes:
        points: the IDs of the checked points, including the damaged ones.
        damaged: why a point cannot be restored completely, by its ID.
        orphans: the IDs of the points that have data but no manifest, newest first.
    """

    points: tuple[str, ...] = ()
    damaged: dict[str, str] = {}
    orphans: tuple[str, ...] = ()


class BackupCheck(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The last completed check of a stack's recovery points.

    `error` explains why the result is no longer confirmed, or is "".
    """

    report: CheckReport = CheckReport()
    checked_at_s: float | None = None
    error: str = ""


class StackBackup(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The backup settings and status of one stack. A stack without a row uses the defaults.

    Attributes:
        is_requested: whether backup `next_number` should begin as soon as possible.
        last_good: the latest successful result, unless that backup has gone missing (see `lost`).
        failures: the number of consecutive failures.
        unstored: the recovery point IDs of the backups that failed since a point was last stored. Their leftover data
            may be deleted.
        included_by: the user whose permissions apply when the included host paths are read.
    """

    stack: str
    settings: StackBackupSettings = StackBackupSettings()
    next_number: int = 1
    is_requested: bool = False
    running: PointRun | None = None
    last: PointResult | None = None
    last_good: PointResult | None = None
    failures: int = 0
    included_by: Person | None = None
    tests: StackRestoreTestState = StackRestoreTestState()
    lost: LostBackup | None = None
    unstored: tuple[str, ...] = ()
    last_check: BackupCheck | None = None

    @property
    def failed_recovery_point_ids(self) -> set[str]:
        """The recovery point IDs of the recorded failed backups. Below feature level 8, only the last is known."""
        return {*self.unstored, *([self.last.point] if self.last and not self.last.report.is_stored else ())}

    @property
    def check(self) -> BackupCheck:
        return self.last_check or BackupCheck()

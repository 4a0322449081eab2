"""The cluster's backup policy, and the backups of each stack under it.

The unit of a backup is a namespace. It is called a stack here, also if it has only loose apps, jobs and volumes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from consensus.model.backup_selection import (
    HostPathChoices,
    list_choice_problems,
    list_patterns,
    make_filter,
    split_choice,
)
from consensus.model.clone import RestoreTests
from consensus.model.ownership import Person
from consensus.model.path_patterns import PatternError
from consensus.model.quantity import Duration, duration_problems, duration_s
from consensus.model.recovery_point import Consistency, PointRetention, RepositoryAccess
from consensus.model.schedule import schedule_problems

POLICY_ID = "cluster"
POLICY_ARCHIVE = "@policy"
"""Names the WAL archive in the repository among those of backup schedules, which cannot have such a name."""
OFF = "off"
"""In place of a schedule: no automatic backups."""
NEW_KEEP_HOURS = 48
"""The `keep_hours` of a new policy."""
NEW_VERIFY_BUDGET_BYTES = 50 << 30
"""Half of the traffic that AWS includes each month."""
_LONGEST_FREEZE_S = 60.0
_MAX_EXCLUDE_CHARS = 256 * 1024

Hours = Annotated[int, Meta(ge=0, le=100_000)]
Schedule = Annotated[str, Meta(min_length=1, max_length=200)]
TimeZone = Annotated[str, Meta(min_length=1, max_length=64)]
Exclusions = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=4096)], ...], Meta(max_length=1000)]


class PolicySettings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """When backups are made and tested, and which are kept.

    Attributes:
        keep_hours: for how long all points are kept.
        verify_budget_bytes: how much scheduled restore tests download in a month; 0 for no limit.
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


class StateUploads(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The uploads of the cluster state. One is due while `requested`, a counter, is above `handled`.

    `error` is that of the last attempt, and `stored_at_s` the time of the last success.
    """

    requested: int = 0
    handled: int = 0
    stored_at_s: float | None = None
    error: str = ""


class BackupPolicy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The only row of its table.

    Attributes:
        created_at_s: when the cluster began to use this repository.
        exposed_to: a locked-out node that knows the repository's key, or "". The cluster's keys are then not uploaded.
    """

    id: str = POLICY_ID
    access: RepositoryAccess
    repository_id: str
    settings: PolicySettings = PolicySettings()
    created_at_s: float
    uploads: StateUploads = StateUploads()
    exposed_to: str = ""


class StackBackupSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How the backups of one stack differ from the policy.

    Attributes:
        schedule: a cron expression, or ``off``; by default the policy's schedule.
        exclude: the names of volumes, and the host paths, that need no backup. ``NAME:PATTERN`` excludes only the
            matching files of one, as ``uploads:*.tmp`` does.
        include: the host paths to back up, as ``/PATH`` or ``NODE:/PATH``. Adding one needs permission
            ``nodes:update``. A request without this field keeps them.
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
    def included(self) -> frozenset[str]:
        return frozenset(split_choice(each)[1] for each in self.include or ())

    @property
    def named_volumes(self) -> list[str]:
        return [each.partition(":")[0] for each in self.exclude if not each.startswith("/")]

    def list_size_problems(self, present: StackBackupSettings) -> Iterator[tuple[str, str]]:
        """Limit the total size of the exclusions. Larger ones that are stored stay valid, but cannot grow."""
        size, before = (sum(map(len, each.exclude)) for each in (self, present))
        if size > max(_MAX_EXCLUDE_CHARS, before):
            yield "exclude", f"expected at most {_MAX_EXCLUDE_CHARS:,} characters in all, got {size:,}"

    def list_problems(self, volumes: Collection[str]) -> Iterator[tuple[str, str]]:
        """`volumes` are the bare names that may be excluded."""
        if unknown := [name for name in self.named_volumes if name not in volumes]:
            names = ", ".join(sorted(volumes)[:10]) or "it has none"
            yield "exclude", f"expected a host path or a volume of the stack ({names}), got {unknown[0][:80]!r}"
        yield from (("include", text) for text in list_choice_problems(self.include or ()))
        if both := sorted(self.included.intersection(self.exclude)):
            yield "include", f"expected a host path that is not also excluded, got {both[0][:80]!r}"
        for name in sorted({*self.named_volumes, *self.included}):
            try:
                make_filter(list_patterns(self.exclude, name))
            except PatternError as error:
                yield "exclude", f"{name[:80]}: {error}"
        if self.schedule is not None and self.schedule != OFF:
            yield from schedule_problems(self.schedule, "UTC")
        if found := list(duration_problems(self, ("max_freeze",), positive=("max_freeze",))):
            yield from found
        elif duration_s(self.max_freeze) > _LONGEST_FREEZE_S:
            yield "max_freeze", f"expected at most {_LONGEST_FREEZE_S:g}s, got {self.max_freeze}"


class PointRun(Struct, frozen=True, kw_only=True):
    """A running backup. `point` is the id of the recovery point that it will write."""

    number: int
    point: str
    started_at_s: float


class PointReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a backup.

    Attributes:
        error: why there is no complete recovery point; "" if there is one.
        is_interrupted: whether the cause of the error is likely to pass, such as a change of the leader.
        is_stored: whether a recovery point was written. With an error it is incomplete.
        volumes: how each volume was captured, by its bare name.
        has_workloads: whether the stack had apps or jobs.
        host_paths: the node on which each host path was read.
        uncovered: as in the recovery point.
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


class PointResult(PointRun, frozen=True, kw_only=True, omit_defaults=True):
    """A backup that has ended. `postdated_s`: its volumes' creation times that a wrong clock has put after its end."""

    ended_at_s: float
    report: PointReport
    postdated_s: tuple[float, ...] = ()


class LostBackup(Struct, frozen=True):
    """A good backup that the repository no longer has. It may return, as when a disk is mounted again."""

    result: PointResult
    reason: str


class CheckReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a check of a stack's recovery points has found in the repository.

    Attributes:
        points: the IDs of the checked points, including the damaged ones.
        damaged: why a point cannot be restored completely, by its ID.
        orphans: the IDs of the points that have data but no manifest, newest first.
    """

    points: tuple[str, ...] = ()
    damaged: dict[str, str] = {}
    orphans: tuple[str, ...] = ()


class BackupCheck(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The last completed check of a stack. `error` says why its result is no longer confirmed, or is ""."""

    report: CheckReport = CheckReport()
    checked_at_s: float | None = None
    error: str = ""


class StackBackup(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The backups of one stack. A stack without a row has these defaults.

    Attributes:
        is_requested: whether backup `next_number` should begin as soon as possible.
        last_good: the latest result without an error, unless that is `lost`.
        failures: the number of consecutive failures.
        unstored: the point IDs of the backups that failed since a point was last stored. Their remains may be deleted.
        included_by: the user with whose permissions the included host paths are read.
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
    tests: RestoreTests = RestoreTests()
    lost: LostBackup | None = None
    unstored: tuple[str, ...] = ()
    last_check: BackupCheck | None = None

    @property
    def failed_points(self) -> set[str]:
        """The point IDs of the recorded failures. Below feature level 8, only the last one is known."""
        return {*self.unstored, *([self.last.point] if self.last and not self.last.report.is_stored else ())}

    @property
    def check(self) -> BackupCheck:
        return self.last_check or BackupCheck()

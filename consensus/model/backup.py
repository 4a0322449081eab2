"""Scheduled backups of volumes: their schedule, target, retention and latest results."""

import hashlib
import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.address_validation import url_problems
from consensus.model.cron_schedule import schedule_problems
from consensus.model.namespace import Name, Reference
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

_ENDPOINT = re.compile(r"(?i:https?)://[^/?#@]+/?")
_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{1,61}[A-Za-z0-9]")
_MAX_PREFIX = 512
MIN_KEPT = 3
"""The minimum number of backups kept despite `Retention.age`, in case it is mistyped or a clock is wrong."""
_Script = Annotated[str, Meta(max_length=16_384)]


class DirectoryTarget(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, tag_field="type", tag="directory"):
    """An existing directory on the volume's node, such as a mounted disk."""

    path: Annotated[str, Meta(max_length=4096)]

    def problems(self) -> Iterator[tuple[str, str]]:
        if not self.path.startswith("/") or ".." in self.path.split("/") or "\0" in self.path:
            yield "path", f"expected an absolute path without '..', got {self.path!r}"


class S3Location(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A location in an S3-compatible object store.

    Attributes:
        prefix: the key prefix of all backups.
        endpoint: the URL of the store; by default the AWS endpoint for `region`.
        access_key_id: by default the node's own credentials are used, from its environment, files or instance role.
        addressing_style: whether URLs have the bucket in their `path` or in their host name (`virtual`). With `auto`, a
            custom endpoint uses the path style, unless the store responds that it requires the virtual style.
    """

    bucket: Annotated[str, Meta(max_length=63)]
    prefix: Annotated[str, Meta(max_length=_MAX_PREFIX)] = ""
    endpoint: Annotated[str, Meta(max_length=1024)] | None = None
    region: Annotated[str, Meta(pattern=r"^[A-Za-z0-9-]{1,64}$")] = "us-east-1"
    access_key_id: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    addressing_style: Literal["auto", "path", "virtual"] = "auto"

    def problems(self) -> Iterator[tuple[str, str]]:
        if _BUCKET.fullmatch(self.bucket) is None:
            yield "bucket", f"expected the name of a bucket, got {self.bucket!r}"
        if self.prefix.startswith("/") or not self.prefix.isprintable():
            yield "prefix", f"expected printable text that does not begin with /, got {self.prefix!r}"
        if self.endpoint is not None and not _ENDPOINT.fullmatch(self.endpoint):
            yield "endpoint", "expected an http or https URL without credentials and path"
        elif self.endpoint is not None:
            yield from url_problems("endpoint", self.endpoint)


class S3Target(S3Location, frozen=True, kw_only=True, omit_defaults=True, tag_field="type", tag="s3"):
    """An S3 backup target as the cluster stores it.

    The secret key is encrypted, and only cluster members can decrypt it. `guarded` is true if a user without permission
    to manage nodes chose the location. Nodes then reject an endpoint that resolves to a node or to a link-local
    address.
    """

    secret_key_sealed: bytes | None = None
    guarded: bool = False

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        if (self.access_key_id is None) != (self.secret_key_sealed is None):
            yield "secret_access_key", "expected both access_key_id and secret_access_key, or neither"


Target = DirectoryTarget | S3Target


class Retention(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The retention policy: keep the newest `count` backups, unless they are older than `age`.

    The newest three are kept regardless of age, unless `count` is lower. If neither limit is set, all backups are kept.
    """

    count: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    age: Duration | None = None

    @property
    def age_s(self) -> float:
        return float("inf") if self.age is None else duration_s(self.age)

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from duration_problems(self, ("age",), positive=("age",))


class Dump(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A command whose output is stored in place of the volume's files. It runs in the container of an app.

    Attributes:
        app: an app that mounts the volume; by default the only one.
        preset: the commands for PostgreSQL, for MySQL and MariaDB, or for Redis and Valkey.
        command: in place of a preset, a shell command that prints the dump.
        restore_command: the shell command that reads a dump of `command` from its input.
    """

    app: Name | None = None
    preset: Literal["postgres", "mysql", "redis"] | None = None
    command: _Script = ""
    restore_command: _Script = ""

    @property
    def kind(self) -> str:
        """The dump format, which determines how a dump is restored: the preset's name, or ``custom``."""
        return self.preset or "custom"

    def problems(self) -> Iterator[tuple[str, str]]:
        for name, script in (("command", self.command), ("restore_command", self.restore_command)):
            if self.preset is not None and script:
                yield name, "expected either a preset or commands, not both"
            elif self.preset is None and not script.strip():
                yield name, "expected a preset, or both a command and a restore_command"
            elif "\0" in script:
                yield name, "expected text without NUL"


class DumpApproval(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a dump's shell commands may access.

    This is recorded from the permissions of the user who wrote the commands.

    Attributes:
        powers: the host access (`list_node_privileges`) that the app had when the commands were written. Set only if
            the user had permission to manage nodes.
        confined: whether the user could run commands only in some namespaces. If so, only some of the nodes that use
            the process engine may run the commands, because that engine does not isolate them.
    """

    powers: list[str] = field(default_factory=list)
    confined: bool = False


class BackupScheduleOptions(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings of a backup schedule that are stored as the user gave them.

    Attributes:
        schedule: a cron expression with five fields, or six with seconds first, or a nickname such as @daily.
        time_zone: the IANA name of the time zone of `schedule`.
        timeout: the maximum duration of one backup, or of one verification.
        verify_schedule: when the newest backup is read back whole, in the form of `schedule`; by default never.
        incremental: whether a backup of files stores only the blocks that have changed since the previous one.
    """

    name: Reference
    volume: Reference
    schedule: Annotated[str, Meta(min_length=1, max_length=200)]
    time_zone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"
    compression: Literal["zstd", "gzip"] = "zstd"
    keep: Retention = Retention()
    suspended: bool = False
    timeout: Duration = "12h"
    verify_schedule: Annotated[str, Meta(min_length=1, max_length=200)] | None = None
    incremental: bool = False

    @property
    def timeout_s(self) -> float:
        return duration_s(self.timeout)


class BackupSpec(BackupScheduleOptions, frozen=True, kw_only=True, omit_defaults=True):
    """A backup schedule's settings as the cluster stores them.

    `passphrase_sealed` is the passphrase that encrypts the backups. It is encrypted itself, and only members can
    decrypt it. If it is None, backups are not encrypted. Without a `dump`, the backups are archives of the volume's
    files.
    """

    target: Target
    passphrase_sealed: bytes | None = None
    dump: Dump | None = None
    approval: DumpApproval | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        yield from schedule_problems(self.schedule, self.time_zone)
        if self.verify_schedule is not None:
            yield from (("verify_schedule", text) for _, text in schedule_problems(self.verify_schedule, "UTC"))
        yield from duration_problems(self, ("timeout",), positive=("timeout",))
        yield from ((f"keep.{name}", text) for name, text in self.keep.problems())
        yield from ((f"target.{name}", text) for name, text in self.target.problems())
        if self.dump is not None:
            yield from ((f"dump.{name}", text) for name, text in self.dump.problems())
            if self.incremental:
                yield "incremental", "expected false with a dump, since only backups of files can be incremental"


class BackupRun(Struct, frozen=True, kw_only=True):
    """A running backup or verification. `node_id` is the node that has the volume."""

    number: int
    node_id: str
    started_at_s: float


class BackupResult(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a backup, or of the verification of a stored backup.

    Attributes:
        error: why the backup failed, or "".
        stored: the name of the backup in its target; "" if it failed.
        size_bytes: the size of the stored backup.
        deleted: how many expired backups were deleted afterwards.
        warning: a problem that did not prevent storing the backup, such as a file that shrank; or "".
    """

    number: int
    node_id: str
    started_at_s: float
    ended_at_s: float
    error: str = ""
    stored: str = ""
    size_bytes: int = 0
    deleted: int = 0
    warning: str = ""


class BackupSchedule(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A backup schedule as the cluster stores it.

    Attributes:
        next_number: the number of the next backup.
        scheduled_until_s: all due times up to this one (Unix seconds) have been handled.
        last: the latest result.
        last_good: the latest result without an error.
        failures: the number of consecutive failures.
        skipped: the last due time at which no backup was made, and the reason.
        verifying, last_verification, verified_until_s: the running verification, the latest verification result, and
            the time up to which scheduled verifications have been handled.
        run_now: whether the first backup is due as soon as the volume's apps serve.
        is_requested: whether a backup that a user requested is waiting for another operation; from feature level 7.
    """

    spec: BackupSpec
    created_at_s: float
    updated_at_s: float
    next_number: int = 1
    scheduled_until_s: float = 0.0
    running: BackupRun | None = None
    last: BackupResult | None = None
    last_good: BackupResult | None = None
    failures: int = 0
    skipped: str = ""
    verifying: BackupRun | None = None
    last_verification: BackupResult | None = None
    verified_until_s: float = 0.0
    run_now: bool = False
    is_requested: bool = False

    @property
    def name(self) -> str:
        return self.spec.name


def compute_schedule_hash(cluster_id: str, schedule: BackupSchedule) -> str:
    """Return a short hash that identifies a schedule in its backups' names.

    The hash distinguishes the schedule's backups from those of other clusters, and of earlier schedules with the same
    target.
    """
    return hashlib.sha256(f"{cluster_id} {schedule.created_at_s!r}".encode()).hexdigest()[:6]

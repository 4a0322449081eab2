"""Alerts: records of problems in the cluster that users should know about."""

import enum

from msgspec import Struct

from consensus.model.namespace import flatten_reference

LOG_LINES_PREFIX = ". Last lines: "
"""In the message of an alert, what follows this text comes from a log."""


class Severity(enum.StrEnum):
    CRITICAL = "critical"
    WARNING = "warning"
    INFO = "info"


class AlertKind(enum.StrEnum):
    """The kinds of alerts. Most kinds have one alert per subject, such as an app, a node or a backup schedule.

    An alert's id consists of its kind and its subject: `mass-node-loss`, `app-failing.web`, `node-lost.node-3`.
    """

    MASS_NODE_LOSS = "mass-node-loss"
    QUORUM_LOST = "quorum-lost"
    NODE_UNREACHABLE = "node-unreachable"
    LINK_BROKEN = "link-broken"
    UDP_BLOCKED = "udp-blocked"
    DISK_SLOW = "disk-slow"
    APP_FAILING = "app-failing"
    ROLLOUT_FAILED = "rollout-failed"
    NODE_LOST = "node-lost"
    ENGINE_UNAVAILABLE = "engine-unavailable"
    DISK_FULL = "disk-full"
    PORT_CLOSED = "port-closed"
    BACKUP_FAILED = "backup-failed"
    OVERLAY_EXHAUSTED = "overlay-exhausted"
    VULNERABLE_IMAGE = "vulnerable-image"
    PIPELINE_FAILED = "pipeline-failed"
    MACHINE_FAILED = "machine-failed"
    NODE_POOL = "node-pool"
    ADDRESS_STUCK = "address-stuck"
    OVERLAY_EXHAUSTED_IPV6 = "overlay-exhausted-ipv6"
    DOMAINS_CLOSED = "domains-closed"
    CERTIFICATE_PROBLEM = "certificate-problem"
    PART_FAILED = "part-failed"
    NODE_PROBLEM = "node-problem"
    DATA_LEFT_BEHIND = "data-left-behind"
    VOLUME_MISSING = "volume-missing"
    COPY_KEPT = "copy-kept"
    NO_ISOLATION = "no-isolation"
    JOB_FAILED = "job-failed"
    REBOOT_FAILED = "reboot-failed"
    NEW_IMAGE = "new-image"
    IMAGE_CHECK_FAILED = "image-check-failed"
    POLL_FAILED = "poll-failed"
    VOLUME_FULL = "volume-full"
    ADDRESS_UNHELD = "address-unheld"
    ADDRESS_CONTESTED = "address-contested"
    COPY_LATE = "copy-late"
    COPY_MISSING = "copy-missing"
    FAILOVER_WAITS = "failover-waits"
    POOL_FAILED = "pool-failed"
    POOL_DAMAGED = "pool-damaged"
    VOLUME_DAMAGED = "volume-damaged"
    RESTORE_FAILED = "restore-failed"
    BACKUP_UNREADABLE = "backup-unreadable"
    DISK_REVERTED = "disk-reverted"
    NODE_CLONED = "node-cloned"
    CLOCK_WRONG = "clock-wrong"
    FUTURE_TIMESTAMPS = "future-timestamps"
    OWNER_LOST = "owner-lost"
    SITE_FAILING = "site-failing"
    COMMITS_UNCONFIRMED = "commits-unconfirmed"
    RESPONSES_UNCONFIRMED = "responses-unconfirmed"
    ARCHIVE_LATE = "archive-late"
    ARCHIVE_GAP = "archive-gap"
    DATABASE_AT_RISK = "database-at-risk"
    REHEARSAL = "rehearsal"
    UNRESOLVED_SECRET = "unresolved-secret"
    DAEMON_RESTARTING = "daemon-restarting"
    RESTORE_TEST_FAILED = "restore-test-failed"
    STACK_BACKUP_FAILED = "stack-backup-failed"
    BACKUP_DAMAGED = "backup-damaged"
    BACKUP_ORPHANED = "backup-orphaned"
    BACKUP_INCOMPLETE = "backup-incomplete"
    OUT_OF_MEMORY = "out-of-memory"
    TARGET_SHARED = "target-shared"
    OPERATION_WAITS = "operation-waits"
    DOMAIN_UNSERVED = "domain-unserved"
    PROJECT_RETURNED = "project-returned"
    DATA_OUTSIDE_VOLUME = "data-outside-volume"
    SOURCE_SPLIT = "folder-split"
    HOST_PATH_SPLIT = "host-path-split"
    PORTS_EXPOSED = "ports-exposed"

    def get_lifecycle_id(self, subject: str = "") -> str:
        """Return the id of this kind's alert about `subject`. It contains no slash, so that it fits in a URL path."""
        return f"{self}.{flatten_reference(subject)}" if subject else self.value


class Alert(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A problem that users should know about.

    `subject` is the name of an app, a node or a backup schedule. Alerts from before feature level 3 have no `kind` or
    `subject`.
    """

    id: str
    severity: Severity
    resource: str
    message: str
    created_at_s: float
    acknowledged_by: str | None = None
    acknowledged_at_s: float | None = None
    kind: AlertKind | None = None
    subject: str = ""

    @property
    def topic(self) -> tuple[AlertKind | None, str]:
        """The alert's kind and subject. For rows from older versions, they are parsed from the id."""
        if self.kind is not None:
            return self.kind, self.subject
        kind, _, subject = self.id.partition(".")
        return _KINDS.get(kind), subject


_KINDS = {kind.value: kind for kind in AlertKind}

"""The short title of each kind of alert, which is shown before the alert's cause and advice."""

from collections.abc import Mapping

from consensus.model.alert import Alert, AlertKind
from consensus.model.namespace import split

TITLES: Mapping[AlertKind, str] = {
    AlertKind.MASS_NODE_LOSS: "Many nodes were lost at once",
    AlertKind.QUORUM_LOST: "Node {resource} has no quorum",
    AlertKind.NODE_UNREACHABLE: "Node {subject} is unreachable",
    AlertKind.LINK_BROKEN: "Nodes cannot connect to each other",
    AlertKind.UDP_BLOCKED: "UDP is blocked at {subject}",
    AlertKind.DISK_SLOW: "Disk of {subject} is slow",
    AlertKind.APP_FAILING: "App {subject} is failing",
    AlertKind.ROLLOUT_FAILED: "Update of {subject} failed",
    AlertKind.NODE_LOST: "Node {subject} is lost",
    AlertKind.ENGINE_UNAVAILABLE: "Container engine of {subject} is not responding",
    AlertKind.DISK_FULL: "Disk of {subject} is full",
    AlertKind.PORT_CLOSED: "A published port is closed on {subject}",
    AlertKind.BACKUP_FAILED: "Backup of {resource} failed",
    AlertKind.RESTORE_TEST_FAILED: "Restore test of stack {subject} failed",
    AlertKind.BACKUP_DAMAGED: "Stack {subject} has damaged recovery points",
    AlertKind.BACKUP_INCOMPLETE: "The backup repository is incomplete",
    AlertKind.BACKUP_ORPHANED: "Stack {subject} has backup data without a manifest",
    AlertKind.STACK_BACKUP_FAILED: "Backup of stack {subject} failed",
    AlertKind.OVERLAY_EXHAUSTED: "The overlay has run out of addresses",
    AlertKind.VULNERABLE_IMAGE: "Vulnerable image in {resource}",
    AlertKind.PIPELINE_FAILED: "Pipeline {subject} failed",
    AlertKind.MACHINE_FAILED: "Cloud machine {subject} failed",
    AlertKind.NODE_POOL: "Node pool {subject} cannot scale",
    AlertKind.ADDRESS_STUCK: "Address {subject} cannot fail over",
    AlertKind.OVERLAY_EXHAUSTED_IPV6: "The overlay has run out of IPv6 addresses",
    AlertKind.DOMAINS_CLOSED: "Node {subject} serves no domains",
    AlertKind.CERTIFICATE_PROBLEM: "Certificate {subject} needs attention",
    AlertKind.PART_FAILED: "A daemon component on {resource} is failing",
    AlertKind.NODE_PROBLEM: "Node {resource} needs attention",
    AlertKind.DATA_LEFT_BEHIND: "App {subject} is running without its previous data",
    AlertKind.VOLUME_MISSING: "Data of volume {resource} is missing",
    AlertKind.COPY_KEPT: "A copy of a volume was kept",
    AlertKind.NO_ISOLATION: "Node {subject} cannot isolate containers",
    AlertKind.PORTS_EXPOSED: "Node {subject} exposes unpublished ports",
    AlertKind.JOB_FAILED: "Job {subject} failed",
    AlertKind.REBOOT_FAILED: "A reboot failed",
    AlertKind.NEW_IMAGE: "App {subject} has a new image",
    AlertKind.IMAGE_CHECK_FAILED: "Image of {subject} cannot be checked",
    AlertKind.POLL_FAILED: "Repository of {subject} cannot be read",
    AlertKind.VOLUME_FULL: "Volume {resource} is running out of space",
    AlertKind.ADDRESS_UNHELD: "No node holds address {subject}",
    AlertKind.ADDRESS_CONTESTED: "Several nodes hold address {subject}",
    AlertKind.COPY_LATE: "Replication of {resource} is lagging",
    AlertKind.COPY_MISSING: "Volume {resource} is under-replicated",
    AlertKind.FAILOVER_WAITS: "Volume {resource} is waiting for a failover",
    AlertKind.POOL_FAILED: "Storage pool of {resource} failed",
    AlertKind.POOL_DAMAGED: "Storage pool of {resource} has disk errors",
    AlertKind.VOLUME_DAMAGED: "Volume {resource} has damaged files",
    AlertKind.RESTORE_FAILED: "Restore of {resource} failed",
    AlertKind.BACKUP_UNREADABLE: "Backup of {resource} cannot be read",
    AlertKind.NODE_CLONED: "A second machine has the identity of {resource}",
    AlertKind.DISK_REVERTED: "Disk of {resource} reverted to an earlier state",
    AlertKind.CLOCK_WRONG: "Clock of {resource} is wrong",
    AlertKind.FUTURE_TIMESTAMPS: "Stored timestamps are in the future",
    AlertKind.OWNER_LOST: "Automation of {resource} has stopped",
    AlertKind.SITE_FAILING: "Site of {subject} is failing",
    AlertKind.DOMAIN_UNSERVED: "A domain of stack {subject} is not served",
    AlertKind.COMMITS_UNCONFIRMED: "Database {subject} has no synchronous standby",
    AlertKind.RESPONSES_UNCONFIRMED: "Writes of {subject} are not replicated synchronously",
    AlertKind.ARCHIVE_LATE: "WAL archiving of {subject} is lagging",
    AlertKind.DATABASE_AT_RISK: "Replication of {subject} is at risk",
    AlertKind.ARCHIVE_GAP: "WAL archive of {subject} has a gap",
    AlertKind.REHEARSAL: "This cluster is a test restore",
    AlertKind.UNRESOLVED_SECRET: "Unresolved secret reference in {resource}",
    AlertKind.DATA_OUTSIDE_VOLUME: "Database {resource} writes outside its volume",
    AlertKind.SOURCE_SPLIT: "Mounts of one folder see different files",
    AlertKind.HOST_PATH_SPLIT: "Files of a host path are on different nodes",
    AlertKind.PROJECT_RETURNED: "The compose project of stack {subject} runs again",
    AlertKind.DAEMON_RESTARTING: "Daemon of {subject} keeps restarting",
    AlertKind.OUT_OF_MEMORY: "Node {subject} ran out of memory",
    AlertKind.OPERATION_WAITS: "An operation on {subject} is still waiting",
    AlertKind.TARGET_SHARED: "Another cluster is writing to the backups of {resource}",
}
"""Title templates. `subject` is the alert's subject, and `resource` is its resource's name without the type."""
_WITHOUT_KIND = "Notice"


def make_title(alert: Alert) -> str:
    """Return the alert's short title, such as ``Backup of shop/pgdata failed``."""
    kind, subject = alert.topic
    if kind is None:
        return _WITHOUT_KIND
    if kind is AlertKind.COPY_KEPT and (namespace := split(subject)[0]):
        return f"Failover of {namespace} left data behind"
    return TITLES[kind].format(subject=subject, resource=alert.resource.partition("/")[2] or subject)

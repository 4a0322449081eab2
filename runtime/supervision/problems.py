"""Tracks expected failures that the daemon retries, and that need an operator if they persist.

Code calls `record_problem` after each failed attempt, with the event name that it logs. Once attempts have been failing
for `PERSISTENT_AFTER_S`, the node raises an alert. A problem expires when it is no longer reported, so a deleted object
leaves none behind.
"""

import math
from collections.abc import Mapping
from contextvars import ContextVar

import trio
from msgspec import Struct

PERSISTENT_AFTER_S = 300.0
"""How long a problem must persist to raise an alert. Longer than restarts, elections and overload delays."""
_ATTEMPT_S = 120.0
"""The time allowed for one attempt, excluding the delay before it."""

_DISK = "check `dmesg` and the free space of the pool's disk"
_FILES = "raise the daemon's limit of open files, or add memory"
DESCRIPTIONS: Mapping[str, tuple[str, str]] = {
    "access_log_not_limited": ("cannot truncate the proxy's access log", "check the disk"),
    "alerts_not_sent": ("cannot notify an alert receiver", "check the receiver's address and secret"),
    "certificate_not_renewed": ("cannot renew its node certificate", "check its data directory before that expires"),
    "certificate_unavailable": ("cannot read a domain's certificate", "upload or request the certificate again"),
    "container_not_removed": ("cannot remove a container of its former node", "remove it with `docker rm -f`"),
    "copies_not_cleaned": ("cannot delete unused replicas", _DISK),
    "daemon_not_restarted": ("cannot restart its daemon to use its new address", "correct its settings"),
    "data_not_renewed": ("cannot update a container's secrets or config files", "check them, and redeploy its app"),
    "dns_not_serving": ("serves no DNS to its containers", "stop the program that uses the port"),
    "engine_rules_not_put_back": ("cannot restore Docker's firewall rules", "restart Docker"),
    "export_failed": ("cannot deliver an export", "check its target; see `hivemind observability status`"),
    "fence_not_armed": (
        "cannot fence a volume, so it has no automatic failover",
        "fix the cause, or set `--failover manual`",
    ),
    "floating_port_not_open": ("cannot listen on a floating address", "stop the program that uses the port"),
    "image_not_pulled_ahead": (
        "cannot pull an image that a failover would need",
        "push a locally built image with `hivemind image push IMAGE -n STACK`, or check the registry and its"
        " credentials",
    ),
    "images_not_copied": ("cannot replicate built images to other nodes", "free disk space on those nodes"),
    "leaving_waits": ("cannot leave the cluster", "wait, end that operation, or run `hivemind node activate`"),
    "mesh_accept_failed": ("cannot accept connections at a published port", _FILES),
    "metrics_port_closed": ("cannot open the metrics port", "free the port, or change `metrics.port`"),
    "peer_accept_failed": ("cannot accept connections from other nodes", _FILES),
    "pipeline_not_begun": ("cannot start the run for a new commit", "check the pipeline or git stack"),
    "pool_not_checked": ("cannot check its storage pool for damage", _DISK),
    "pool_not_grown": ("cannot grow its storage pool", _DISK),
    "pool_not_scrubbed": ("cannot scrub its storage pool", "check btrfs-progs and `dmesg`"),
    "pool_quotas_not_maintained": ("cannot maintain the size limits of its storage pool", _DISK),
    "proxy_silent": ("gets no response from its HAProxy", "check the machine's load, or kill that process"),
    "relay_accept_failed": ("cannot accept connections from its HAProxy", _FILES),
    "site_files_not_saved": (
        "cannot save a PHP site's files, and keeps their stopped container",
        "check the engine and its disk, or give the files up with `docker rm`",
    ),
    "state_not_replaced": ("has a damaged cluster state that it cannot replace", "check its links to the other nodes"),
    "tls_reload_failed": ("cannot load the API's new certificate, and serves the old one", "correct the files"),
    "volume_not_limited": ("cannot enforce a volume's size limit", _DISK),
    "volume_not_removed": ("cannot remove a deleted volume", "check the container engine and the disk"),
    "voter_change_failed": ("cannot change the set of voters", "check the nodes in `hivemind cluster status`"),
    "written_file_unused": (
        "has writes to a mounted file that no replica sees, because the file was edited or the replica moved",
        "copy what you need into your file and deploy, then delete the file on the node",
    ),
    "written_files_not_saved": (
        "cannot keep what containers write to mounted files",
        "check its data directory's disk",
    ),
}
"""For each event name: what the node fails to do, and what the operator should do."""


class _ProblemRecord(Struct):
    since_s: float
    reason: str = ""
    lasting_at_s: float = math.inf
    until_s: float = math.inf


class ProblemTracker:
    """The current problems of one daemon. Times are on trio's clock."""

    def __init__(self) -> None:
        self._entries: dict[tuple[str, str], _ProblemRecord] = {}
        self._has_entries = trio.Event()

    def record_failed_attempt(
        self, event: str, subject: str, reason: str, again_s: float, *, is_lasting: bool = False
    ) -> None:
        now_s, entry = trio.current_time(), self._entries.get((event, subject))
        if entry is None or entry.until_s <= now_s:
            entry = self._entries[event, subject] = _ProblemRecord(now_s)
        entry.reason, entry.until_s = reason, now_s + 2 * again_s + _ATTEMPT_S
        if is_lasting:
            entry.lasting_at_s = now_s
        elif again_s == math.inf or now_s >= entry.since_s + PERSISTENT_AFTER_S:
            entry.lasting_at_s = entry.since_s + PERSISTENT_AFTER_S
        self._has_entries.set()

    def clear_problem(self, event: str, subject: str) -> None:
        self._entries.pop((event, subject), None)

    def list_persistent(self) -> dict[str, list[str]]:
        """Return the reasons of the persistent problems by event name, each prefixed with its subject."""
        now_s, lasting = trio.current_time(), dict[str, list[str]]()
        self._entries = {key: entry for key, entry in self._entries.items() if entry.until_s > now_s}
        for (event, subject), entry in sorted(self._entries.items()):
            if entry.lasting_at_s <= now_s:
                lasting.setdefault(event, []).append(f"{subject}: {entry.reason}" if subject else entry.reason)
        return lasting

    async def wait_for_any(self) -> None:
        """Wait until there is any problem, even one that is not persistent yet."""
        if not self._entries:
            self._has_entries = trio.Event()
            await self._has_entries.wait()


current_problems: ContextVar[ProblemTracker | None] = ContextVar("current_problems", default=None)


def record_problem(
    event: str, reason: str, *, subject: str = "", again_s: float = 0.0, is_lasting: bool = False
) -> None:
    """Record a failed attempt. Call this in the event loop. `reason` is shown to users and alert receivers.

    Args:
        again_s: the maximum delay before the next attempt. If it is infinite, the problem stays until `end_problem` is
            called.
        is_lasting: whether the failure itself shows that waiting will not help. The alert is then raised at once.
    """
    if (problems := current_problems.get()) is not None:
        problems.record_failed_attempt(event, subject, reason, again_s, is_lasting=is_lasting)


def end_problem(event: str, *, subject: str = "") -> None:
    """Record a success, so that the next failure counts as the first."""
    if (problems := current_problems.get()) is not None:
        problems.clear_problem(event, subject)

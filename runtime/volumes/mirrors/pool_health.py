"""Scrubs this node's btrfs pool, watches its error counters, and tracks damaged volumes and replicas.

New errors trigger an inspection, which reads the files of all volumes and replicas. Errors that no file explains are
attributed to the whole pool. The findings are stored in `<pool>/.health`, so a new daemon neither forgets nor repeats
them. Damaged files are re-read with increasing backoff, because a transient I/O error looks like damage.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import atomic_files, clock
from consensus.model.setting import read_settings_section
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import DamagedVolume, PoolDamage, VolumeGroup
from consensus.model.volume_settings import VolumeSettings
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.corruption_alerts import explain_delayed_mirror_rebuild
from consensus.queries.volumes.volume_groups import find_volume_group
from consensus.store.state import State
from runtime.supervision.problems import end_problem, record_problem
from runtime.volumes.mirrors.store import MirrorStore
from runtime.volumes.pool import damage, scrub
from runtime.volumes.pool.damage import SubvolumeDamage
from runtime.volumes.pool.pool import PoolUnavailable
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

POLL_S = 10.0
FIRST_SCRUB_S = 900.0
"""Delay between the daemon's start and a due scrub, because the apps need the disk at startup."""
VERIFY_S = 5.0
"""Time limit for verifying a replica before a planned move. It covers most volumes, and barely delays a drain."""
_SCRUB_RETRY_S = 3600.0
_PAUSE_FACTOR = 9
"""Pause between checks, as a multiple of their duration. An app that keeps reading a damaged file keeps causing errors;
this limits the resulting inspections to a tenth of the time.
"""
_FIRST_RETRY_S, _MAX_RETRY_S = 60.0, 6 * 3600.0
_MAX_PATH_LENGTH = 200


class _PoolHealthRecord(Struct, kw_only=True):
    """The stored health record of the pool.

    Attributes:
        errors: the sum of the error counters after the last inspection.
        is_unexplained: whether errors have occurred since the last clean scrub that no damaged file explains.
        volumes: the damage found in each volume, by name.
    """

    scrubbed_at_s: float = 0.0
    errors: int = 0
    is_unexplained: bool = False
    volumes: dict[str, SubvolumeDamage] = {}


class _RetrySchedule(Struct, frozen=True):
    at_s: float
    pause_s: float
    problem: str


def _plan_retry(previous: _RetrySchedule | None, problem: str = "") -> _RetrySchedule:
    pause_s = _FIRST_RETRY_S if previous is None else min(2 * previous.pause_s, _MAX_RETRY_S)
    return _RetrySchedule(trio.current_time() + pause_s, pause_s, problem)


class PoolHealth:
    """Detects and tracks damage in this node's storage pool.

    `caught_up` returns once the local cluster state is up to date. Before that, the state may lack volumes.
    """

    def __init__(
        self, node_id: str, state: Callable[[], State], store: MirrorStore, caught_up: Callable[[], Awaitable[None]]
    ) -> None:
        self._node_id = node_id
        self._state = state
        self._store = store
        self._pool = store.pool
        self._caught_up = caught_up
        self._record = _PoolHealthRecord()
        self._stored: bytes | None = None
        """The content of the health file; None until it has been read."""
        self._has_scrub_errors = False
        self._had_damage = False
        """Whether any damage has been known since the counters were last read, which would explain their errors."""
        self._findings = 0
        self._rebuilds: Counter[str] = Counter()
        self._retries: dict[str, _RetrySchedule] = {}
        self._rereads: dict[str, _RetrySchedule] = {}

    def get_damage_report(self) -> PoolDamage | None:
        """Return the damage to report to the cluster, or None until an earlier daemon's findings are loaded."""
        if self._stored is None and self._pool.exists:
            return None
        volumes = {
            name: DamagedVolume(
                files=tuple(_escape_and_truncate_path(each.path) for each in found.files),
                count=found.count,
                problem=self._retries[name].problem if name in self._retries else "",
            )
            for name, found in sorted(self._record.volumes.items())
        }
        return PoolDamage(volumes=volumes, errors_in=str(self._pool.root) if self._record.is_unexplained else "")

    async def run(self) -> None:
        """Monitor and scrub the pool until cancelled."""
        await self._pool.wait_until_exists_or_needed()
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._scrub_regularly)
            while True:
                began_s = trio.current_time()
                try:
                    await self.check_for_damage()
                except PoolUnavailable:
                    pass  # The pool reports this.
                except OSError as error:
                    log.warning("pool_not_checked", reason=str(error))
                    record_problem(
                        "pool_not_checked", str(error), again_s=_PAUSE_FACTOR * (trio.current_time() - began_s)
                    )
                await trio.sleep(max(POLL_S, _PAUSE_FACTOR * (trio.current_time() - began_s)))

    async def check_for_damage(self) -> None:
        """Inspect anything that may have been damaged or repaired since the last call.

        Raises OSError or PoolUnavailable.
        """
        if not self._pool.exists:
            return
        await self._open_and_load_record()
        record, run = self._record, self._store.run_blocking
        errors = await run(scrub.count_device_errors, self._pool.root)
        if errors < record.errors:
            record.errors, record.is_unexplained = 0, False  # An admin has reset the counters.
        if errors > record.errors or self._has_scrub_errors:
            await self._inspect_pool()
        for name, found in list(record.volumes.items()):
            if not self._stores_or_mirrors_volume(name):
                self._set_volume_damage(name, None)
            elif (top := self._find_volume_data_path(name)) is not None and (
                await run(damage.have_damaged_files_changed, top, found)
                or await self._is_readable_again(name, top, found)
            ):
                await self._inspect_volume(name)
        if await run(scrub.count_device_errors, self._pool.root) == record.errors and not self._has_scrub_errors:
            self._had_damage = bool(record.volumes)
        await self._save()

    async def scrub(self) -> None:
        """Scrub the pool. The next `check_for_damage` finds the damaged files. Raises OSError and PoolUnavailable."""
        await self._open_and_load_record()
        findings, had_damage = self._findings, bool(self._record.volumes)
        is_intact = await scrub.scrub(self._pool.root)
        # A long scrub may finish after the damage that it found has been repaired.
        self._had_damage |= had_damage or findings != self._findings
        log.info("pool_scrubbed", intact=is_intact)
        self._record.scrubbed_at_s = clock.now_s()
        # Some kernels do not count a scrub's errors. Also re-inspect known damage, which may have been a transient
        # fault.
        self._has_scrub_errors |= not is_intact or bool(self._record.volumes)
        self._record.is_unexplained &= not is_intact

    async def verify_replicas(self, volumes: list[str]) -> list[str]:
        """Handle VERIFY_REPLICAS: inspect the replicas for a limited time, and return the damaged volumes."""
        deadline_s = trio.current_time() + VERIFY_S
        try:
            await self._open_and_load_record()
            for name in volumes:
                self._retries.pop(name, None)
                if name not in self._record.volumes:
                    await self._inspect_volume(name, deadline_s)
        except (OSError, PoolUnavailable) as error:
            raise VolumeError(f"on node {self._node_id}: {error}") from error
        return [name for name in volumes if name in self._record.volumes]

    def list_due_rebuilds(self, group: VolumeGroup) -> list[str]:
        """Return the damaged volumes for which this mirror should request a full copy now."""
        return [
            name
            for name in group.volumes
            if name in self._record.volumes
            and (name not in self._retries or trio.current_time() >= self._retries[name].at_s)
            and not explain_delayed_mirror_rebuild(self._state(), group, name, self._node_id)
        ]

    @contextmanager
    def track_rebuild(self, volumes: Iterable[str]) -> Iterator[None]:
        """Record the outcome of a block that replaces damaged replicas with verified ones.

        A failure schedules a retry. Incremental replication continues between attempts.
        """
        try:
            yield
        except BaseException as error:
            for name in volumes:
                problem = str(error) if isinstance(error, OSError) else "the transfer was interrupted"
                self._retries[name] = _plan_retry(self._retries.get(name), problem)
                self._pool.mark_changed()
            raise
        for name in volumes:
            log.info("replica_rebuilt", volume=name)
            self._rebuilds[name] += 1
            self._set_volume_damage(name, None)

    async def find_damage(
        self,
        top: Path,
        deadline_s: float = math.inf,
        keep_alive: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
        only: SubvolumeDamage | None = None,
    ) -> SubvolumeDamage | None:
        """Read a subvolume's files until `deadline_s`, and return any damage found. Raises OSError.

        `keep_alive` is called about every second.
        """
        with self._store.pin([top]), closing(damage.DamageScan(top, only)) as inspection:
            while not await self._store.run_blocking(inspection.scan_next_step) and trio.current_time() < deadline_s:
                await keep_alive()
        found = inspection.result
        if found is not None:
            self._had_damage = True
            self._findings += 1
        return found

    async def _scrub_regularly(self) -> None:
        began_s, retry_at_s = trio.current_time(), -math.inf
        while True:
            await trio.sleep(POLL_S)
            interval_s = read_settings_section(self._state().settings, VolumeSettings).scrub_interval_s
            if not interval_s or self._stored is None or not self._pool.is_open:
                continue
            # A time in the future is from a wrong clock, and must not stop the scrubs.
            is_due = not 0 <= clock.now_s() - self._record.scrubbed_at_s < interval_s
            if is_due and trio.current_time() >= max(began_s + min(FIRST_SCRUB_S, interval_s), retry_at_s):
                try:
                    await self.scrub()
                except (OSError, PoolUnavailable) as error:
                    log.warning("pool_not_scrubbed", reason=str(error))
                    retry_at_s = trio.current_time() + _SCRUB_RETRY_S
                    record_problem("pool_not_scrubbed", str(error), again_s=_SCRUB_RETRY_S)
                else:
                    end_problem("pool_not_scrubbed")

    async def _inspect_pool(self) -> None:
        record = self._record
        names = {copy.volume for copy in self._state().live_copies.values() if copy.node_id == self._node_id}
        for name in sorted(names.union(self._state().group_by_volume)):
            try:
                await self._inspect_volume(name)
            except OSError as error:
                # The other volumes may explain the errors. If not, the pool-wide alert is raised.
                log.warning("pool_not_checked", volume=name, reason=str(error))
        if not self._had_damage:
            log.warning("pool_has_errors")
            record.is_unexplained = True
        # The inspection has caused errors of its own.
        record.errors = await self._store.run_blocking(scrub.count_device_errors, self._pool.root)
        self._has_scrub_errors = False

    async def _inspect_volume(self, name: str, deadline_s: float = math.inf) -> None:
        top, rebuilds = self._find_volume_data_path(name), self._rebuilds[name]
        if top is not None:
            found = await self.find_damage(top, deadline_s)
            if rebuilds == self._rebuilds[name]:
                self._set_volume_damage(name, found)

    async def _is_readable_again(self, name: str, top: Path, found: SubvolumeDamage) -> bool:
        """Re-read a volume's damaged files if a retry is due, and return whether they are now intact."""
        reread = self._rereads.setdefault(name, _plan_retry(None))
        if trio.current_time() < reread.at_s:
            return False
        self._rereads[name] = _plan_retry(reread)
        before = await self._store.run_blocking(scrub.count_device_errors, self._pool.root)
        if await self.find_damage(top, only=found) is None:
            return True
        # The errors of these reads must not cause another inspection of the whole pool.
        self._record.errors += await self._store.run_blocking(scrub.count_device_errors, self._pool.root) - before
        return False

    def _stores_or_mirrors_volume(self, name: str) -> bool:
        """Return whether this node has data for the volume or is one of its mirrors.

        A former writer counts even before it has received any snapshots, because the next incremental snapshot would
        inherit the damage of its own ones.
        """
        group = find_volume_group(self._state(), name)
        return self._find_volume_data_path(name) is not None or (
            group is not None and self._node_id in group.mirror_ids
        )

    def _find_volume_data_path(self, name: str) -> Path | None:
        """Return the path of the volume's live data on this node, or else of its newest replica."""
        state = self._state()
        copy, group = find_live_copy(state, name, self._node_id), find_volume_group(state, name)
        if copy is not None and copy.status == "present" and is_pooled(copy.engine_name):
            return self._pool.get_subvolume_path(copy.engine_name)
        held = None if group is None else self._store.get_round(group.keys[name])
        return None if group is None or held is None else self._store.get_folder(group.keys[name]) / held.snapshot

    def _set_volume_damage(self, name: str, found: SubvolumeDamage | None) -> None:
        before = self._record.volumes.pop(name, None)
        if found is None:
            self._retries.pop(name, None)
            self._rereads.pop(name, None)
        else:
            self._record.volumes[name] = found
            if before is None:
                log.warning("volume_damaged", volume=name, files=found.count)
        if found != before:
            self._pool.mark_changed()

    async def _open_and_load_record(self) -> None:
        await self._store.open()
        if self._stored is None:
            record = await self._store.run_blocking(_read_health_record, self._pool.root / ".health")
            if self._stored is None:
                self._record, self._stored = record, msgspec.json.encode(record)
                self._had_damage = bool(record.volumes)
                self._pool.mark_changed()

    async def _save(self) -> None:
        if (content := msgspec.json.encode(self._record)) != self._stored:
            self._pool.mark_changed()
            await self._store.run_blocking(atomic_files.write, self._pool.root / ".health", content)
            self._stored = content


def _read_health_record(path: Path) -> _PoolHealthRecord:
    """Load the health record, or return an empty one if it is unreadable.

    With an empty record, all errors count as new, so the next inspection finds the damage again.
    """
    try:
        return msgspec.json.decode(path.read_bytes(), type=_PoolHealthRecord)
    except OSError, msgspec.DecodeError:
        return _PoolHealthRecord()


def _escape_and_truncate_path(path: bytes) -> str:
    text = path.decode(errors="backslashreplace")
    text = "".join(each if each.isprintable() and each != "`" else f"\\u{ord(each):04x}" for each in text)
    return text if len(text) <= _MAX_PATH_LENGTH else f"…{text[-_MAX_PATH_LENGTH:]}"

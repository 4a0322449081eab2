"""What the daemon asks of a running PostgreSQL, and changes there. All methods raise QueryFailed and SessionLost.

The server reads and writes its own files for this, so the daemon follows no path that a container has chosen.
"""

from __future__ import annotations

import base64
import binascii
import math
import secrets
import shlex
from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from typing import TypeVar

import msgspec
import trio
from msgspec import Struct

from consensus.model.database import OLDEST_MAJOR
from runtime.databases import settings
from runtime.databases.positions import Timeline, format_position, name_history, parse_history
from runtime.databases.session import QueryFailed, Session, quote
from runtime.databases.settings import PREFIX, ROLE

T = TypeVar("T")
STREAM_SLOTS = f"{PREFIX}stream_"
_FLUSHED = "pg_current_wal_flush_lsn() - '0/0'"
_NOW_S = "extract(epoch FROM clock_timestamp())"
_FACTS = """
    current_setting('server_version_num')::int / 10000 AS major,
    current_setting('data_directory') AS data_directory,
    current_setting('port')::int AS port,
    current_setting('shared_preload_libraries') AS preloaded,
    current_setting('wal_level') <> 'minimal' AND current_setting('max_wal_senders') <> '0' AS sends_wal,
    pg_is_in_recovery() AS is_standby,
    (SELECT rolname FROM pg_roles WHERE oid = 10) AS superuser,
    (SELECT system_identifier::text FROM pg_control_system()) AS system,
    (SELECT bytes_per_wal_segment FROM pg_control_init()) AS segment_bytes"""
_PROGRESS = f"""
    {_FLUSHED} AS position,
    current_setting('synchronous_standby_names') AS standby,
    position('{settings.SWITCH}'::bytea IN pg_read_binary_file('{settings.AUTOMATIC}')) > 0 AS is_included,
    EXISTS (SELECT FROM pg_tablespace WHERE spcname !~ '^pg_') AS has_tablespaces,
    CASE WHEN EXISTS (SELECT FROM pg_db_role_setting WHERE 'synchronous_commit=remote_apply' = ANY (setconfig))
        THEN 'remote_apply' ELSE (SELECT reset_val FROM pg_settings WHERE name = 'synchronous_commit')
    END AS waits_for"""


class Facts(Struct, frozen=True, kw_only=True):
    """What does not change while the server runs. `system` tells the results of one `initdb` from all others."""

    major: int
    data_directory: str
    port: int
    preloaded: str
    sends_wal: bool
    is_standby: bool
    superuser: str
    system: str
    segment_bytes: int


class Receiver(Struct, frozen=True, kw_only=True):
    """The server's view of a `pg_receivewal`. `replied` changes with each of its messages."""

    is_streaming: bool
    is_synchronous: bool
    flushed: int
    replied: str


class Progress(Struct, frozen=True, kw_only=True):
    """The state of the server's commits.

    Attributes:
        position: up to which the WAL is on the server's disk.
        standby: the receiver that commits wait for; "" for none.
        waits_for: the setting `synchronous_commit`.
    """

    position: int
    standby: str
    receiver: Receiver | None = None
    is_included: bool = True
    has_tablespaces: bool = False
    waits_for: str = "on"

    @property
    def obstacle(self) -> str:
        """Why no copy can confirm the commits; "" if one can."""
        if self.standby and not self.standby.startswith(PREFIX):
            return "the server has a setting of its own for synchronous_standby_names"
        if self.waits_for not in ("on", "remote_write"):
            return f"its setting synchronous_commit is {self.waits_for}, and must be on"
        return "it has tablespaces, which are not supported" if self.has_tablespaces else ""


class Moment(Struct, frozen=True, kw_only=True):
    """The server's clock in Unix seconds, and after that the end of its WAL: on the disk, and with that in memory.

    `transactions` stays the same while none begins or ends that writes.
    """

    at_s: float
    transactions: str
    flushed: int
    inserted: int


def explain_unsupported(facts: Facts) -> str:
    """Return why the server's WAL can be neither confirmed nor archived; "" if it can."""
    if facts.major < OLDEST_MAJOR:
        return f"it is PostgreSQL {facts.major}, and this needs version {OLDEST_MAJOR} or later"
    if facts.is_standby:
        return "it is a standby of another server"
    return "" if facts.sends_wal else "its wal_level is minimal, or its max_wal_senders is 0"


async def _select(session: Session, columns: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(await session.ask(f"SELECT to_json(one) FROM (SELECT {columns}) one"), type=kind)
    except msgspec.MsgspecError as error:
        raise QueryFailed(f"unexpected answer: {error}") from error


async def read_facts(session: Session) -> Facts:
    return await _select(session, _FACTS, Facts)


class Server:
    """`open_other` opens a further session, for statements that take long."""

    def __init__(
        self, session: Session, facts: Facts, open_other: Callable[[], AbstractAsyncContextManager[Session]]
    ) -> None:
        self.facts = facts
        self._session = session
        self._open_other = open_other

    async def prepare(self) -> None:
        """Make the session and the server's settings fit for all other methods."""
        # This session's own commits must go through while those of clients wait.
        await self._session.ask("SET synchronous_commit = local")
        await self._run_program("[ ! -L pg_wal ]", "its pg_wal is outside of the data directory")
        await self._include_own()

    async def release(self) -> None:
        """Take all that this class has added out of the server."""
        await self._session.ask("SET synchronous_commit = local")
        await self._write(settings.AUTOMATIC, settings.strip_automatic(await self._read(settings.AUTOMATIC)))
        await self._run_program(f"rm -f {settings.OWN}", "a file cannot be removed")
        await self._session.ask("SELECT pg_reload_conf()")
        await self.drop_slots(PREFIX)
        await self._session.ask(f"DROP ROLE IF EXISTS {ROLE}")

    # -- files

    async def _include_own(self) -> None:
        before = await self._read(settings.AUTOMATIC)
        limit = await self._session.ask("SELECT setting FROM pg_settings WHERE name = 'max_slot_wal_keep_size'")
        limits_slots = limit.decode() in ("-1", str(settings.MOST_KEPT_MIB))
        after = settings.render_automatic(before, self.facts.data_directory, limits_slots=limits_slots)
        if after != before:
            await self._write(settings.AUTOMATIC, after)
        await self._session.ask("SELECT pg_reload_conf()")

    async def read_file(self, path: str, start: int, size: int) -> bytes:
        """Return `size` bytes of a file, or fewer at its end. A relative path begins in the data directory."""
        text = await self._session.ask(f"SELECT encode(pg_read_binary_file({quote(path)}, {start}, {size}), 'base64')")
        try:
            return binascii.a2b_base64(text)
        except binascii.Error as error:
            raise QueryFailed(f"unexpected answer: {error}") from error

    async def _read(self, path: str) -> str:
        return (await self.read_file(path, 0, 1 << 20)).decode(errors="surrogateescape")

    async def _write(self, name: str, text: str) -> None:
        """Replace a file of the data directory, durably."""
        data = base64.b64encode(text.encode(errors="surrogateescape")).decode()
        script = f"echo '{data}' | base64 -d >{name}.new && sync {name}.new && mv {name}.new {name} && sync ."
        await self._run_program(script, f"its file {name} cannot be written")

    async def _run_program(self, script: str, problem: str) -> None:
        try:
            await self._session.ask(f"COPY (SELECT WHERE false) TO PROGRAM {quote(script)}")
        except QueryFailed as error:
            raise QueryFailed(problem) from error

    # -- confirmation

    async def observe(self, standby: str) -> Progress:
        """Return the progress of the server, and of the receiver with the name `standby`."""
        receiver = f"""(SELECT to_json(one) FROM (
            SELECT state = 'streaming' AS is_streaming, sync_state = 'sync' AS is_synchronous,
                coalesce(flush_lsn - '0/0', 0) AS flushed, coalesce(reply_time::text, '') AS replied
            FROM pg_stat_replication WHERE application_name = {quote(standby)} AND usename = '{ROLE}'
            ORDER BY backend_start DESC LIMIT 1) one) AS receiver"""
        progress = await _select(self._session, f"{_PROGRESS}, {receiver}", Progress)
        if not progress.is_included:
            await self._include_own()
        return progress

    async def require(self, standby: str) -> None:
        """Let commits wait for the receiver of that name, also after a restart; with "" for none."""
        await self._write(settings.OWN, settings.render_own(standby))
        await self._include_own()

    async def settle(self) -> None:
        """Return when every commit that begins later follows the last `require`."""
        # Sessions learn of the setting from the checkpointer, which reads it before it begins a checkpoint.
        async with self._open_other() as other:
            await other.ask("CHECKPOINT", timeout_s=math.inf)

    async def admit(self, stream_id: str) -> str:
        """Let a receiver connect, with a slot that is named after its stream. Returns its new password."""
        password, slot = secrets.token_hex(24), f"{STREAM_SLOTS}{stream_id}"
        verb = "ALTER" if await self._session.ask(f"SELECT 1 FROM pg_roles WHERE rolname = '{ROLE}'") else "CREATE"
        await self._session.ask("SET password_encryption = 'scram-sha-256'")
        await self._session.ask(f"{verb} ROLE {ROLE} LOGIN REPLICATION PASSWORD '{password}'")
        hba = (await self._session.ask("SHOW hba_file")).decode(errors="replace")
        if settings.HBA_LINE.split() not in map(str.split, (await self._read(hba)).splitlines()):
            script = f"printf '\\n%s\\n' '{settings.HBA_LINE}' >>{shlex.quote(hba)}"
            await self._run_program(script, f"its file {hba} cannot be written, and lacks `{settings.HBA_LINE}`")
            await self._session.ask("SELECT pg_reload_conf()")
        await self.drop_slots(STREAM_SLOTS, kept=[slot])
        if await self._find_slot(slot) is None:
            await self.advance_slot(slot, await self.provide_slot(slot), to_end=True)
        await self._disconnect(f"slot_name = '{slot}'")
        return password

    async def dismiss(self) -> None:
        """Disconnect all receivers, and keep no WAL for them."""
        await self.drop_slots(STREAM_SLOTS)

    # -- slots

    async def _find_slot(self, name: str) -> int | None:
        """Return the position from which the slot keeps the WAL; None if it is missing, or has passed the limit."""
        text = await self._session.ask(
            f"SELECT restart_lsn - '0/0' FROM pg_replication_slots WHERE slot_name = '{name}' AND wal_status <> 'lost'"
        )
        return int(text) if text.isdigit() else None

    async def provide_slot(self, name: str) -> int:
        """Return the position from which the slot keeps the WAL. A new one begins at the last checkpoint."""
        if (position := await self._find_slot(name)) is None:
            await self.drop_slots(name)
            await self._session.ask(f"SELECT pg_create_physical_replication_slot('{name}', true)")
            position = await self._find_slot(name)
        if position is None:
            raise QueryFailed(f"replication slot {name} keeps no WAL")
        return position

    async def advance_slot(self, name: str, position: int, *, to_end: bool = False) -> None:
        target = "pg_current_wal_flush_lsn()" if to_end else f"'{format_position(position)}'"
        await self._session.ask(
            f"SELECT pg_replication_slot_advance(slot_name, {target}) FROM pg_replication_slots"
            f" WHERE slot_name = '{name}' AND restart_lsn < {target}"
        )

    async def drop_slots(self, prefix: str, *, kept: Collection[str] = ()) -> None:
        which = f"starts_with(slot_name::text, '{prefix}') AND slot_name <> ALL ('{{{','.join(kept)}}}')"
        await self._disconnect(which)
        await self._session.ask(f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {which}")

    async def _disconnect(self, which: str) -> None:
        terminate = f"SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND {which}"
        while await self._session.ask(terminate):  # noqa: ASYNC110 (the process ends within moments)
            await trio.sleep(0.05)

    # -- archive

    async def read_moment(self) -> Moment:
        columns = f"""{_NOW_S} AS at_s, pg_current_snapshot()::text AS transactions, {_FLUSHED} AS flushed,
            pg_current_wal_insert_lsn() - '0/0' AS inserted"""
        return await _select(self._session, columns, Moment)

    async def commit_mark(self) -> None:
        """Commit a transaction that changes nothing. A recovery knows its target time only by a later commit."""
        await self._session.ask("SELECT pg_logical_emit_message(true, 'hivemind', '')")

    async def measure_size(self) -> int:
        """Return the size of all databases in bytes."""
        async with self._open_other() as other:
            return int(await other.ask("SELECT sum(pg_database_size(oid))::bigint FROM pg_database"))

    async def has_tables(self) -> bool:
        """Return whether any database has a table of its users. The files of `initdb` have numbers below 16384."""
        files = "pg_database, pg_ls_dir('base/' || oid, true, false) AS file"
        return bool(
            await self._session.ask(f"SELECT 1 FROM {files} WHERE substring(file, '^[0-9]+')::bigint >= 16384 LIMIT 1")
        )

    async def list_timelines(self) -> list[Timeline]:
        """Return the present timeline and its ancestors, oldest first."""
        try:
            current = int((await self._session.ask("SELECT pg_walfile_name(pg_current_wal_lsn())"))[:8], 16)
            return parse_history("" if current == 1 else await self._read(f"pg_wal/{name_history(current)}"), current)
        except ValueError as error:
            raise QueryFailed(f"the history of its timeline cannot be read: {error}") from error

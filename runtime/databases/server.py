"""Query and reconfigure a running PostgreSQL server over SQL, for replication and WAL archiving.

All file access is done by the server itself, so the daemon never follows a path that a container controls. All methods
raise QueryFailed and SessionLost.
"""

import base64
import binascii
import math
import secrets
import shlex
from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.database import MIN_POSTGRES_MAJOR
from runtime.databases import config_files, required_settings
from runtime.databases.config_files import PREFIX, ROLE
from runtime.databases.psql_session import QueryFailed, Session, SessionLost, describe_first_error, quote
from runtime.databases.required_settings import Configuration, SyncCommitOverride
from runtime.databases.wal_positions import Timeline, format_position, name_history, parse_timeline_history
from runtime.tasks.container_spec import MARKER_DIRECTORY

STREAM_SLOTS = f"{PREFIX}stream_"
_FLUSHED = "pg_current_wal_flush_lsn() - '0/0'"
_NOW_S = "extract(epoch FROM clock_timestamp())"
_FACTS = """
    current_setting('server_version_num')::int / 10000 AS major,
    current_setting('data_directory') AS data_directory,
    current_setting('port')::int AS port,
    current_setting('shared_preload_libraries') AS preloaded,
    (SELECT source FROM pg_settings WHERE name = 'synchronous_commit') AS commit_source,
    pg_is_in_recovery() AS is_standby,
    (SELECT rolname FROM pg_roles WHERE oid = 10) AS superuser,
    (SELECT system_identifier::text FROM pg_control_system()) AS system,
    (SELECT bytes_per_wal_segment FROM pg_control_init()) AS segment_bytes"""
_NAMES = f"ANY ('{{{','.join(required_settings.NAMES)}}}')"
_CONFIGURATION = f"""(WITH files AS MATERIALIZED (SELECT * FROM pg_file_settings) SELECT to_json(one) FROM (SELECT
    (SELECT json_object_agg(name, json_build_object('value', reset_val, 'source', source))
        FROM pg_settings WHERE name = {_NAMES}) AS running,
    (SELECT coalesce(json_agg(json_build_object('name', lower(name), 'value', setting, 'file', sourcefile)
        ORDER BY seqno), '[]') FROM files WHERE lower(name) = {_NAMES}) AS entries,
    (SELECT CASE WHEN bool_or(applied) THEN '' ELSE coalesce(min(concat(error, ' in ' || sourcefile,
        ', line ' || sourceline)) FILTER (WHERE error IS NOT NULL), '') END FROM files) AS reload_error,
    encode(coalesce(pg_read_binary_file('postmaster.opts', 0, 65536, true), ''), 'escape') AS command_line,
    (SELECT coalesce(json_agg(json_build_object('role_id', setrole::bigint, 'role', coalesce(rolname, ''),
        'database_id', setdatabase::bigint, 'database', coalesce(datname, ''), 'value', split_part(item, '=', 2))
        ORDER BY setrole, setdatabase), '[]')
        FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase,
            unnest(setconfig) item
        WHERE item ~* '^synchronous_commit=' AND rolcanlogin IS NOT false) AS overrides,
    (SELECT coalesce(min(spcname::text), '') FROM pg_tablespace WHERE spcname !~ '^pg_') AS tablespace,
    (pg_stat_file('standby.signal', true)).size IS NOT NULL AS has_standby_signal) one)"""
_WAITER = "concat_ws(' ', pid, backend_xid, extract(epoch FROM query_start))"
_WAITERS = "pg_stat_activity WHERE wait_event = 'SyncRep'"
# The position is read after the waiters, so that it includes their commits.
_OBSERVATION = f"""
    extract(epoch FROM now()) AS at_s,
    ARRAY(SELECT {_WAITER} FROM {_WAITERS}) AS waiters,
    {_FLUSHED} AS position,
    current_setting('synchronous_standby_names') AS standby,
    position('{MARKER_DIRECTORY}'::bytea IN \
pg_read_binary_file('{config_files.AUTO_CONF}')) > 0 AS is_included,
    {_CONFIGURATION} AS configuration"""


class ServerFacts(Struct, frozen=True, kw_only=True):
    """Properties of the server that stay constant during a session.

    Attributes:
        commit_source: the source of the session's initial `synchronous_commit`, as named in `pg_settings`.
        system: the system identifier, which is unique to one run of `initdb`.
    """

    major: int
    data_directory: str
    port: int
    preloaded: str
    commit_source: str
    is_standby: bool
    superuser: str
    system: str
    segment_bytes: int


class WalReceiverStatus(Struct, frozen=True, kw_only=True):
    """The server's view of one WAL receiver (`pg_receivewal`).

    `replied` is the time of the receiver's last message.
    """

    is_streaming: bool
    is_synchronous: bool
    flushed: int
    replied: str


class ReplicationProgress(Struct, frozen=True, kw_only=True):
    """A snapshot of the server's commit and replication progress.

    Attributes:
        position: the WAL position up to which the server has flushed to disk.
        standby: the name of the receiver that commits wait for; "" for none.
        waiters: identifiers of the commits waiting for a standby, all of which precede `position`.
        obstacle: why the server cannot have a synchronous standby; "" if it can.
        reload_error: the error that makes the server ignore its files on reload, so that `standby` cannot be changed.
    """

    position: int
    standby: str
    receiver: WalReceiverStatus | None = None
    waiters: frozenset[str] = frozenset()
    obstacle: str = ""
    reload_error: str = ""


class _Observation(Struct, frozen=True, kw_only=True):
    at_s: float
    waiters: frozenset[str]
    position: int
    standby: str
    is_included: bool
    configuration: Configuration
    receiver: WalReceiverStatus | None = None


class WalClockReading(Struct, frozen=True, kw_only=True):
    """A reading of the server's clock (Unix seconds), followed by a reading of the end of its WAL.

    `flushed` is the end of the WAL on disk, and `inserted` also includes the WAL in memory. `transactions` stays the
    same as long as no writing transaction begins or ends.
    """

    at_s: float
    transactions: str
    flushed: int
    inserted: int


def explain_unsupported_server(facts: ServerFacts) -> str:
    """Return why the server supports neither a synchronous standby nor WAL archiving, or "" if it does."""
    if facts.major < MIN_POSTGRES_MAJOR:
        return f"it is PostgreSQL {facts.major}, and this needs version {MIN_POSTGRES_MAJOR} or later"
    return "it is a standby of another server, or is still recovering" if facts.is_standby else ""


async def _select_as_struct[T](session: Session, columns: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(await session.ask(f"SELECT to_json(one) FROM (SELECT {columns}) one"), type=kind)
    except msgspec.MsgspecError as error:
        raise QueryFailed(f"unexpected response: {error}") from error


async def read_server_facts(session: Session) -> ServerFacts:
    return await _select_as_struct(session, _FACTS, ServerFacts)


def _render_echo(text: str) -> str:
    """Return a shell command that prints any text."""
    return f"echo '{base64.b64encode(text.encode(errors='surrogateescape')).decode()}' | base64 -d"


class Server:
    """The operations that the daemon performs on a PostgreSQL server through one SQL session.

    `open_other` opens an additional session for long-running statements.

    Attributes:
        configuration: the server's configuration as of the last `observe_replication`.
    """

    def __init__(
        self, session: Session, facts: ServerFacts, open_other: Callable[[], AbstractAsyncContextManager[Session]]
    ) -> None:
        self.facts = facts
        self._session = session
        self._open_other = open_other
        self.configuration = Configuration(running={})
        self._observed_s = 0.0
        self._overrides: dict[SyncCommitOverride, tuple[float, float]] = {}
        """For each unsafe `synchronous_commit` override, the period (by the server's clock) in which it applied to new
        sessions.
        """

    @property
    def busy_s(self) -> float:
        return self._session.busy_s

    async def prepare_session_and_settings(self) -> None:
        """Set up the session and the server's settings, as the other methods require."""
        # This session's own commits must go through while those of clients wait.
        await self._session.ask("SET synchronous_commit = local")
        await self._run_shell_on_server("[ ! -L pg_wal ]", "its pg_wal is outside of the data directory")
        await self._include_hivemind_conf()
        await self.observe_replication("")

    async def explain_login_failure(self) -> str:
        """Return why a new session fails, as it would after a restart; "" if it works. Raises nothing."""
        problem = ""
        try:
            async with self._open_other() as other:
                await other.ask("SELECT 1")
        except* (SessionLost, QueryFailed) as errors:
            problem = describe_first_error(errors)
        return problem

    async def release(self) -> None:
        """Remove the settings, files, replication slots and role that this class added to the server."""
        await self._session.ask("SET synchronous_commit = local")
        await self._replace_file(
            config_files.AUTO_CONF, config_files.strip_auto_conf(await self._read_text_file(config_files.AUTO_CONF))
        )
        await self._run_shell_on_server(f"rm -f {config_files.HIVEMIND_CONF}", "a file cannot be removed")
        await self._session.ask("SELECT pg_reload_conf()")
        await self.drop_slots(PREFIX)
        await self._session.ask(f"DROP ROLE IF EXISTS {ROLE}")

    # -- files

    async def _include_hivemind_conf(self) -> None:
        before = await self._read_text_file(config_files.AUTO_CONF)
        own_limit = await self._session.ask(
            "SELECT setting FROM pg_file_settings WHERE lower(name) = 'max_slot_wal_keep_size'"
            f" AND setting NOT IN ('-1', '{config_files.MAX_SLOT_WAL_MIB}MB')"
        )
        after = config_files.render_auto_conf(before, self.facts.data_directory, limits_slots=not own_limit)
        if after != before:
            await self._replace_file(config_files.AUTO_CONF, after, replaces=before)
        await self._session.ask("SELECT pg_reload_conf()")

    async def read_file(self, path: str, start: int, size: int) -> bytes:
        """Return `size` bytes of a file, or fewer at its end. A relative path begins in the data directory."""
        text = await self._session.ask(f"SELECT encode(pg_read_binary_file({quote(path)}, {start}, {size}), 'base64')")
        try:
            return binascii.a2b_base64(text)
        except binascii.Error as error:
            raise QueryFailed(f"unexpected response: {error}") from error

    async def _read_text_file(self, path: str) -> str:
        return (await self.read_file(path, 0, 1 << 20)).decode(errors="surrogateescape")

    async def _replace_file(self, name: str, text: str, *, replaces: str | None = None) -> None:
        """Durably replace a file in the data directory. If `replaces` is given, the file must still have that text."""
        move = f"mv {name}.new {name}"
        if replaces is not None:
            # An ALTER SYSTEM may have come since the file was read. The next `observe_replication` then tries again.
            move = f'if [ "$({_render_echo(replaces)})" = "$(cat {name})" ]; then {move}; else rm {name}.new; fi'
        script = f"{_render_echo(text)} >{name}.new && sync {name}.new && {move} && sync ."
        await self._run_shell_on_server(script, f"its file {name} cannot be written")

    async def _run_shell_on_server(self, script: str, problem: str) -> None:
        try:
            await self._session.ask(f"COPY (SELECT WHERE false) TO PROGRAM {quote(script)}")
        except QueryFailed as error:
            raise QueryFailed(problem) from error

    # -- synchronous replication

    async def observe_replication(self, standby: str) -> ReplicationProgress:
        """Return the progress of the server, and of the receiver with the name `standby`."""
        receiver = f"""(SELECT to_json(one) FROM (
            SELECT state = 'streaming' AS is_streaming, sync_state = 'sync' AS is_synchronous,
                coalesce(flush_lsn - '0/0', 0) AS flushed, coalesce(reply_time::text, '') AS replied
            FROM pg_stat_replication WHERE application_name = {quote(standby)} AND usename = '{ROLE}'
            ORDER BY backend_start DESC LIMIT 1) one) AS receiver"""
        seen = await _select_as_struct(self._session, f"{_OBSERVATION}, {receiver}", _Observation)
        if not seen.is_included:
            await self._include_hivemind_conf()
        # `prepare_session_and_settings` has masked the source of this setting, but not its initial value.
        running = seen.configuration.running
        level = replace(running["synchronous_commit"], source=self.facts.commit_source)
        self.configuration = found = replace(seen.configuration, running={**running, "synchronous_commit": level})
        lingering = await self._explain_stale_override(found.overrides, seen.at_s)
        return ReplicationProgress(
            position=seen.position,
            standby=seen.standby,
            receiver=seen.receiver,
            waiters=seen.waiters,
            obstacle=required_settings.explain_standby_blocker(found) or lingering,
            reload_error=found.reload_error,
        )

    async def _explain_stale_override(self, overrides: Collection[SyncCommitOverride], at_s: float) -> str:
        """Describe a session that still uses an unsafe `synchronous_commit` override that was since removed.

        A session keeps the value that its role or database had at login. Returns "" if there is no such session.
        """
        for override in overrides:
            if not override.is_safe:
                self._overrides[override] = self._overrides.get(override, (self._observed_s,))[0], math.inf
        self._observed_s, problem = at_s, ""
        for override, (first_s, last_s) in list(self._overrides.items()):
            if override in overrides:
                continue
            self._overrides[override] = first_s, (last_s := min(last_s, at_s))
            pid = await self._session.ask(
                "SELECT min(pid) FROM pg_stat_activity WHERE backend_type = 'client backend'"
                f" AND application_name <> 'hivemind' AND {override.role_id} IN (0, usesysid::bigint)"
                f" AND {override.database_id} IN (0, datid::bigint)"
                f" AND extract(epoch FROM backend_start) BETWEEN {first_s} AND {last_s}"
            )
            if pid.isdigit():
                problem = f"synchronous_commit was {override.describe()}, and session {int(pid)} must still reconnect"
            else:
                del self._overrides[override]
        return problem

    async def cancel_commit_waits(self, waiters: Collection[str]) -> None:
        """Stop the commits in `waiters` from waiting for the standby.

        The commits succeed, and their clients get a warning.
        """
        keys = ", ".join(map(quote, waiters))
        await self._session.ask(f"SELECT pg_cancel_backend(pid) FROM {_WAITERS} AND {_WAITER} IN ({keys})")

    async def set_sync_standby(self, standby: str) -> None:
        """Set the synchronous standby that commits wait for, and persist the setting. "" means none."""
        await self._replace_file(config_files.HIVEMIND_CONF, config_files.render_hivemind_conf(standby))
        await self._include_hivemind_conf()

    async def wait_for_standby_setting(self) -> None:
        """Wait until the last change of the synchronous standby applies to all future commits."""
        # Sessions learn of the setting from the checkpointer, which reads it before it begins a checkpoint.
        try:
            async with self._open_other() as other:
                await other.ask("CHECKPOINT", timeout_s=math.inf)
        except* SessionLost as errors:
            # The main session may still work, and WAL archiving with it.
            raise QueryFailed(f"Hivemind cannot log in: {describe_first_error(errors)}") from errors

    async def set_up_receiver_access(self, stream_id: str) -> str:
        """Set up the role, HBA rule and replication slot for a stream's receiver, and return its new password."""
        password, slot = secrets.token_hex(24), f"{STREAM_SLOTS}{stream_id}"
        verb = "ALTER" if await self._session.ask(f"SELECT 1 FROM pg_roles WHERE rolname = '{ROLE}'") else "CREATE"
        await self._session.ask("SET password_encryption = 'scram-sha-256'")
        options = f"LOGIN REPLICATION CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '{password}'"
        await self._session.ask(f"{verb} ROLE {ROLE} {options}")
        hba = (await self._session.ask("SHOW hba_file")).decode(errors="replace")
        if config_files.HBA_LINE.split() not in map(str.split, (await self._read_text_file(hba)).splitlines()):
            script = f"printf '\\n%s\\n' '{config_files.HBA_LINE}' >>{shlex.quote(hba)}"
            await self._run_shell_on_server(
                script, f"its file {hba} cannot be written, and lacks `{config_files.HBA_LINE}`"
            )
            await self._session.ask("SELECT pg_reload_conf()")
        await self.drop_slots(STREAM_SLOTS, kept=[slot])
        if await self._read_slot_position(slot) is None:
            await self.advance_slot(slot, await self.ensure_slot(slot), to_end=True)
        await self._terminate_slot_users(f"slot_name = '{slot}'")
        return password

    async def disconnect_receivers(self) -> None:
        """Disconnect all WAL receivers and drop their replication slots."""
        await self.drop_slots(STREAM_SLOTS)

    # -- slots

    async def _read_slot_position(self, name: str) -> int | None:
        """Return the WAL position from which the replication slot retains data.

        Return None if the slot is missing or has exceeded the size limit.
        """
        text = await self._session.ask(
            f"SELECT restart_lsn - '0/0' FROM pg_replication_slots WHERE slot_name = '{name}' AND wal_status <> 'lost'"
        )
        return int(text) if text.isdigit() else None

    async def ensure_slot(self, name: str) -> int:
        """Create the replication slot if needed, and return the position from which it retains WAL.

        A new slot starts at the last checkpoint.
        """
        if (position := await self._read_slot_position(name)) is None:
            await self.drop_slots(name)
            await self._session.ask(f"SELECT pg_create_physical_replication_slot('{name}', true)")
            position = await self._read_slot_position(name)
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
        await self._terminate_slot_users(which)
        await self._session.ask(f"SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {which}")

    async def _terminate_slot_users(self, which: str) -> None:
        terminate = f"SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND {which}"
        while await self._session.ask(terminate):  # noqa: ASYNC110 (the process ends within moments)
            await trio.sleep(0.05)

    # -- archive

    async def read_wal_clock(self) -> WalClockReading:
        columns = f"""{_NOW_S} AS at_s, pg_current_snapshot()::text AS transactions, {_FLUSHED} AS flushed,
            pg_current_wal_insert_lsn() - '0/0' AS inserted"""
        return await _select_as_struct(self._session, columns, WalClockReading)

    async def commit_mark(self) -> None:
        """Commit a no-op transaction as a time marker in the WAL.

        Recovery can tell that it has reached its target time only when it sees a later commit.
        """
        await self._session.ask("SELECT pg_logical_emit_message(true, 'hivemind', '')")

    async def measure_size(self) -> int:
        """Return the size of all databases in bytes."""
        async with self._open_other() as other:
            return int(await other.ask("SELECT sum(pg_database_size(oid))::bigint FROM pg_database"))

    async def has_user_tables(self) -> bool:
        """Return whether any database has a user table. The files that `initdb` creates are numbered below 16384."""
        files = "pg_database, pg_ls_dir('base/' || oid, true, false) AS file"
        return bool(
            await self._session.ask(f"SELECT 1 FROM {files} WHERE substring(file, '^[0-9]+')::bigint >= 16384 LIMIT 1")
        )

    async def list_timelines(self) -> list[Timeline]:
        """Return the present timeline and its ancestors, oldest first."""
        try:
            current = int((await self._session.ask("SELECT pg_walfile_name(pg_current_wal_lsn())"))[:8], 16)
            return parse_timeline_history(
                "" if current == 1 else await self._read_text_file(f"pg_wal/{name_history(current)}"), current
            )
        except ValueError as error:
            raise QueryFailed(f"the history of its timeline cannot be read: {error}") from error

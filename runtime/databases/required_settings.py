"""Check the PostgreSQL settings that synchronous replication and WAL archiving require.

A setting is checked as soon as it appears in a configuration file, even before it takes effect. A reload or a restart
would apply it without notice, and the server would acknowledge commits with it before the daemon's next poll.

This module does no I/O. The manual lists the required settings in a table.
"""

import ipaddress
from collections.abc import Callable, Iterator, Mapping

from msgspec import Struct

from consensus.model.postgres_options import (
    forbids_replication_slots,
    is_false_setting_value,
    is_zero_setting_value,
    parse_postgres_options,
)
from runtime.databases.config_files import PREFIX

STANDBYS = "synchronous_standby_names"
_COMMAND_LINE, _RUNNING = "on the command line", "in the running server"
_WAITING_LEVELS = ("on", "true", "yes", "1", "remote_write")
"""The values of `synchronous_commit` that wait for the WAL receiver.

`remote_apply` is excluded: the receiver replays nothing, so such a commit would wait forever.
"""
_TARGETS = tuple(f"recovery_target{ending}" for ending in ("", "_lsn", "_name", "_time", "_xid"))


class Setting(Struct, frozen=True, kw_only=True):
    """A row of `pg_settings`: the value that a session starts with, and its source."""

    value: str
    source: str


class ConfigFileSetting(Struct, frozen=True, kw_only=True):
    """A row of `pg_file_settings`."""

    name: str
    value: str
    file: str


class SyncCommitOverride(Struct, frozen=True, kw_only=True):
    """A `synchronous_commit` override for a role, a database, or both. The id 0 and the name "" mean all."""

    role_id: int
    role: str
    database_id: int
    database: str
    value: str

    @property
    def is_safe(self) -> bool:
        return waits_for_receiver(self.value)

    def describe(self) -> str:
        role = f"role {self.role}" if self.role else "all roles"
        return f"{self.value} for {role}" + (f" in database {self.database}" if self.database else "")


class Configuration(Struct, frozen=True, kw_only=True):
    """The server's configuration, as far as it concerns the settings in `NAMES`.

    Attributes:
        entries: the configuration file entries in the order in which the server reads them; the last one wins.
        command_line: the contents of `postmaster.opts`.
        reload_error: the error that makes the server ignore all its configuration files on reload, if any.
    """

    running: dict[str, Setting]
    entries: list[ConfigFileSetting] = []
    command_line: str = ""
    overrides: list[SyncCommitOverride] = []
    tablespace: str = ""
    has_standby_signal: bool = False
    reload_error: str = ""

    def list_pending_and_current_values(self, name: str) -> Iterator[tuple[str, str]]:
        """Yield `(value, where it is set)` for a setting: first as it would be after a restart, then as it is now."""
        running = self.running.get(name)
        entries = [each for each in self.entries if each.name == name and not each.value.startswith(PREFIX)]
        if running is not None and running.source == "command line":
            yield running.value, _COMMAND_LINE
            return
        # A setting on the daemon's own role or database masks the server-wide value.
        is_hidden = running is not None and running.source not in ("default", "configuration file")
        if is_hidden and (option := parse_postgres_options([self.command_line]).get(name)) is not None:
            yield option, _COMMAND_LINE
            return
        if entries:
            yield entries[-1].value, f"in {entries[-1].file}"
        if running is not None and not is_hidden:
            yield running.value, _RUNNING


def waits_for_receiver(level: str) -> bool:
    return level.lower() in _WAITING_LEVELS


def _is_loopback_only(addresses: str) -> bool:
    def is_local(address: str) -> bool:
        try:
            return ipaddress.ip_address(address).is_loopback
        except ValueError:
            return address in ("", "localhost")

    return all(is_local(address.strip(' "').lower()) for address in addresses.split(","))


def _is_nonzero_delay(value: str) -> bool:
    return not is_zero_setting_value(value.strip().rstrip("abcdefghijklmnopqrstuvwxyz"))


_RULES: Mapping[str, tuple[Callable[[str], bool], str]] = {
    "max_wal_senders": (is_zero_setting_value, "must be above 0"),
    "synchronous_commit": (lambda value: not waits_for_receiver(value), "must be on"),
    "fsync": (is_false_setting_value, "must be on"),
    "full_page_writes": (is_false_setting_value, "must be on"),
    "listen_addresses": (_is_loopback_only, "must include the container's address"),
    STANDBYS: (lambda value: bool(value) and not value.startswith(PREFIX), "must be left to Hivemind"),
}
"""For each setting: a predicate for values that rule out a synchronous standby, and the requirement as text."""
_RECOVERY_RULES: Mapping[str, Callable[[str], bool]] = {
    **dict.fromkeys(_TARGETS, bool),
    "recovery_target_timeline": lambda value: value not in ("latest", "current"),
    "recovery_min_apply_delay": _is_nonzero_delay,
}
"""Settings that a running server ignores, but that apply during a failover, which is an archive recovery."""
_SLOT_SETTINGS = ("wal_level", "max_replication_slots")
NAMES = (*_RULES, *_RECOVERY_RULES, *_SLOT_SETTINGS, "restore_command")


def explain_replication_slot_blocker(found: Configuration) -> str:
    """Return why the settings forbid replication slots, which WAL archiving also needs, or "" if they do not."""
    for name in _SLOT_SETTINGS:
        for value, place in found.list_pending_and_current_values(name):
            if forbids_replication_slots(name, value):
                return f"{name} is '{value}' {place}, which allows no replication slots"
    return ""


def explain_incomplete_snapshot(found: Configuration) -> str:
    """Return why a snapshot of the volume may be missing data, or "" if it would be complete."""
    return found.tablespace and f"it has the tablespace {found.tablespace}, and tablespaces are not supported"


def explain_standby_blocker(found: Configuration) -> str:
    """Return why the configuration rules out a reliable synchronous standby, or "" if it does not."""
    return (
        explain_replication_slot_blocker(found)
        or explain_incomplete_snapshot(found)
        or next(_list_standby_blockers(found), "")
    )


def _list_standby_blockers(found: Configuration) -> Iterator[str]:
    for name, (is_unsafe, demand) in _RULES.items():
        for value, place in found.list_pending_and_current_values(name):
            # The command line takes precedence over the file in which the daemon names its receiver.
            if is_unsafe(value) or (name, place) == (STANDBYS, _COMMAND_LINE):
                yield f"{name} is '{value}' {place}, and {demand}"
    for override in found.overrides:
        if not override.is_safe:
            yield f"synchronous_commit is {override.describe()}, and must be on"
    for name, is_unsafe in _RECOVERY_RULES.items():
        for value, place in found.list_pending_and_current_values(name):
            if is_unsafe(value) and place != _RUNNING:
                yield f"{name} is '{value}' {place}, which would keep a failover from replaying the last commits"
    if any(
        value and place == _COMMAND_LINE for value, place in found.list_pending_and_current_values("restore_command")
    ):
        yield f"restore_command is set {_COMMAND_LINE}, so a failover would replay WAL from elsewhere"
    if found.has_standby_signal:
        yield "its data directory has the file standby.signal, so it would be a standby after a failover"

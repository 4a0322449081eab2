"""Finds the databases that a container's variables, command and secret files name.

An address has no credentials and no options, so that it stays the same when a password is rotated. Caches and brokers,
such as Redis, have no schema, and are left out.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct

_SERVER_URL = re.compile(
    r"\b(?:postgres(?:ql)?|postgis|pgsql|pgx5?|psql|mysql2?|mariadb|trilogy|mongodb|mssql|sqlserver|oracle|cockroach(?:db)?"
    r"|clickhouse|libsql|ecto)(?:\+\w{1,30})?://(?:[^\s?]{0,512}@)?"
    r"(?:tcp\()?(?P<host>\[[0-9a-f:]+\]|[\w.-]*)(?::(?P<port>[0-9]+))?[^\s/?;'\"]*(?:/(?P<name>[^\s?;'\"]*))?",
    re.IGNORECASE,
)
_FILE_URL = re.compile(r"(?:\bsqlite3?(?:\+\w{1,30})?:|^file:(?=\S{1,1000}\.(?:db|sqlite3?)\b))(?P<name>[^\s?;'\"]+)")
_KEYWORD_HOST = re.compile(r"(?:^|[\s;:])(?:host|server)=(?P<host>[\w.-]+)", re.IGNORECASE)
_KEYWORD_NAME = re.compile(r"[\s;]?\b(?:dbname|database|databasename)=(?P<name>[\w.-]+)", re.IGNORECASE)
_HOST_VARIABLE = re.compile(
    r"(?P<prefix>PG|(?:.*_)?(?:DB|DATABASE|PG|POSTGRES|POSTGRESQL|MYSQL|MARIADB|SQL)_+)(?:HOST|HOSTNAME|SERVER)",
    re.IGNORECASE,
)
_NAME_SUFFIXES = ("NAME", "DATABASE", "DB", "DBNAME")
_DEFAULT_PORTS = ("5432", "3306", "27017", "1433")
DATABASE_FILE_SUFFIXES = (".db", ".sqlite", ".sqlite3")
MAX_TEXT_LENGTH = 4096
"""Longer values are certificates and key files. The leader's event loop must not search them."""


class DatabaseAddress(Struct, frozen=True, order=True):
    """The location of a database. `host` is "" for a file, and `port` is "" for an engine's default port."""

    host: str
    port: str
    name: str


def list_database_addresses(variables: Mapping[str, str], texts: Iterable[str] = ()) -> list[DatabaseAddress]:
    """Return the databases in URLs, in connection strings, and in groups of variables such as DB_HOST and DB_NAME."""
    found = {*_list_variable_groups(variables)}
    for text in (*variables.values(), *texts):
        found.update(_list_connection_strings(text) if len(text) <= MAX_TEXT_LENGTH else ())
    return sorted(found)


def _list_connection_strings(text: str) -> Iterator[DatabaseAddress]:
    keyword = _KEYWORD_NAME.search(text)
    for url in _SERVER_URL.finditer(text):
        yield _make_address(url["host"], url["port"] or "", url["name"] or (keyword["name"] if keyword else ""))
    for url in _FILE_URL.finditer(text):
        yield _make_address("", "", url["name"])
    if keyword and (host := _KEYWORD_HOST.search(text)):
        yield _make_address(host["host"], "", keyword["name"])


def _list_variable_groups(variables: Mapping[str, str]) -> Iterator[DatabaseAddress]:
    upper = {name.upper(): value for name, value in variables.items()}
    for variable, value in upper.items():
        if value and (group := _HOST_VARIABLE.fullmatch(variable)):
            prefix, (host, _, port) = group["prefix"], value.partition(":")
            name = next(filter(None, (upper.get(prefix + suffix) for suffix in _NAME_SUFFIXES)), "")
            yield _make_address(host, port or upper.get(f"{prefix}PORT", ""), name)


def _make_address(host: str, port: str, name: str) -> DatabaseAddress:
    return DatabaseAddress(host.strip().lower(), "" if port in _DEFAULT_PORTS else port, name.strip())

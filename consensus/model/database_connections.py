"""The connection details (address, account and URL) of add-on databases, which Hivemind adds to a stack."""

from collections.abc import Mapping
from typing import Literal

from msgspec import Struct

from consensus.model.secret_references import PREFIX

Engine = Literal["postgres", "mariadb", "redis"]


class ConnectionDefaults(Struct, frozen=True, kw_only=True):
    """The connection defaults of a database engine. `database` is "" if its URL has no database name."""

    scheme: str
    port: int
    user: str
    database: str = ""

    def make_url(self, host: str, password: str, port: int = 0) -> str:
        path = f"/{self.database}" if self.database else ""
        return f"{self.scheme}://{self.user}:{password}@{host}:{port or self.port}{path}"


LOGINS: Mapping[Engine, ConnectionDefaults] = {
    "postgres": ConnectionDefaults(scheme="postgresql", port=5432, user="postgres", database="postgres"),
    "mariadb": ConnectionDefaults(scheme="mysql", port=3306, user="app", database="app"),
    "redis": ConnectionDefaults(scheme="redis", port=6379, user="default"),
}


def make_password_reference_name(database: str) -> str:
    """Return the name of the secret reference for the password of `database`."""
    return f"{PREFIX}PASSWORD_OF_{database.upper().replace('-', '_')}"


def format_password_reference(database: str) -> str:
    return f"$({make_password_reference_name(database)})"


def make_url(database: str, engine: Engine) -> str:
    """Return the connection URL, with a secret reference in place of the password."""
    return LOGINS[engine].make_url(database, format_password_reference(database))

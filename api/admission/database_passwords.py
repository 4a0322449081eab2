"""Validates a new value for the secret that holds the password of a database added to a stack. Does no I/O."""

import re

from api.http.errors import InvalidRequest
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.secret import Secret
from consensus.queries.rollouts.database_passwords import find_auto_rotating_server, find_database_server
from consensus.store.state import State

_PASSWORD = re.compile(rb"(?!-)[A-Za-z0-9._~!$&()*+,;=-]{1,256}")
"""The allowed passwords. They appear unescaped in URLs, and Redis receives its password as an argument."""


def check_database_password(state: State, secret: Secret, value: bytes) -> list[str]:
    """Validate a new database password, and return a warning about its effect. Raises InvalidRequest.

    The result is empty for secrets that are not database passwords.
    """
    if (server := find_database_server(state, secret)) is None:
        return []
    name = strip_namespace(server.name)
    if not _PASSWORD.fullmatch(value):
        raise InvalidRequest(
            f"value: the URL of database {name} contains this password, so expected 1 to 256 letters, digits and"
            " characters of ._~!$&()*+,;=- that do not start with a dash"
        )
    if find_auto_rotating_server(state, secret) is not None:
        return [f"database {name} restarts with this password, and then its clients, which cannot connect until then"]
    return [
        f"database {name} may keep its old password, and then refuses the clients that get this one;"
        f" `hivemind database password {format_for_command(name, secret.namespace)}` changes it in the server, too"
    ]

"""The variables that a stack's added databases define, and the values of settings that name them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping

from consensus.model.database_logins import LOGINS, Engine, make_url, refer_to_password

DATABASE_PREFIX = "HIVEMIND_DB_"
FALLBACK_PREFIX = f"{DATABASE_PREFIX}_"
"""Marks a URL under the name that its clients get, such as ``DATABASE_URL``.

Files may have that name for another database, so the URL fills only references that have no value and no default.
"""
MAX_NAMES = 20
"""Bounds the size to which a value expands."""
_NAME = re.compile(r"\$(?:\$|\{([A-Za-z_]\w*)\}|([A-Za-z_]\w*)|(\{))", re.ASCII)


def map_database_variables(databases: Mapping[str, tuple[Engine, str]]) -> dict[str, str]:
    """Return the variables, with references in place of passwords.

    `databases` has the engine and the clients' variable of each. A variable that two of them use stays undefined.
    """
    variables: dict[str, str] = {}
    uses = Counter(variable for _, variable in databases.values())
    for name, (engine, variable) in databases.items():
        login, url = LOGINS[engine], make_url(name, engine)
        parts = {"URL": url, "HOST": name, "PORT": str(login.port), "USER": login.user}
        parts |= {"PASSWORD": refer_to_password(name)} | ({"NAME": login.database} if login.database else {})
        variables |= {f"{DATABASE_PREFIX}{name.upper().replace('-', '_')}_{key}": text for key, text in parts.items()}
        if uses[variable] == 1:
            variables[FALLBACK_PREFIX + variable] = url
    return variables


def omit_database_variables(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in variables.items() if not name.startswith(DATABASE_PREFIX)}


def list_names(template: str) -> Iterator[str]:
    """Yield each ``${NAME}`` or ``$NAME`` in a value, and "" for each other form that starts with ``${``."""
    return (found[1] or found[2] or "" for found in _NAME.finditer(template) if found[0] != "$$")


def look_up(name: str, variables: Mapping[str, str]) -> str | None:
    """Return the value for a reference without a default."""
    return variables.get(name, variables.get(FALLBACK_PREFIX + name))


def expand_names(template: str, variables: Mapping[str, str]) -> str:
    """Return a value with the variables that it names. Unknown ones are empty, and ``$$`` is a dollar sign."""

    def fill(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        return (look_up(name, variables) or "") if name else found[0].replace("$$", "$")

    return _NAME.sub(fill, template)

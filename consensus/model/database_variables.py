"""The variables that a stack's add-on databases define, and the expansion of ``${NAME}`` references to them."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping

from consensus.model.database_connections import LOGINS, Engine, format_password_reference, make_url

DATABASE_PREFIX = "HIVEMIND_DB_"
FALLBACK_PREFIX = f"{DATABASE_PREFIX}_"
"""The name prefix under which a database's URL is stored as a fallback value for the variable that clients read, such
as ``DATABASE_URL``.

A stack's files may use that variable for another database, so the URL fills only references that have no value and no
default.
"""
MAX_NAMES = 20
"""The maximum number of variable references in one value, which bounds its expanded size."""
_NAME = re.compile(r"\$(?:\$|\{([A-Za-z_]\w*)\}|([A-Za-z_]\w*)|(\{))", re.ASCII)


def map_database_variables(databases: Mapping[str, tuple[Engine, str]]) -> dict[str, str]:
    """Return the variables that the databases define, with secret references in place of passwords.

    `databases` maps each database name to its engine and the variable from which clients read its URL. A client
    variable that two databases share stays undefined.
    """
    variables: dict[str, str] = {}
    uses = Counter(variable for _, variable in databases.values())
    for name, (engine, variable) in databases.items():
        login, url = LOGINS[engine], make_url(name, engine)
        parts = {"URL": url, "HOST": name, "PORT": str(login.port), "USER": login.user}
        parts |= {"PASSWORD": format_password_reference(name)} | ({"NAME": login.database} if login.database else {})
        variables |= {f"{DATABASE_PREFIX}{name.upper().replace('-', '_')}_{key}": text for key, text in parts.items()}
        if uses[variable] == 1:
            variables[FALLBACK_PREFIX + variable] = url
    return variables


def omit_database_variables(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: text for name, text in variables.items() if not name.startswith(DATABASE_PREFIX)}


def list_referenced_variables(template: str) -> Iterator[str]:
    """Yield the name in each ``${NAME}`` or ``$NAME``, and "" for any other expression that starts with ``${``."""
    return (found[1] or found[2] or "" for found in _NAME.finditer(template) if found[0] != "$$")


def look_up(name: str, variables: Mapping[str, str]) -> str | None:
    """Return the variable's value, or else its fallback database URL. Use only for references without a default."""
    return variables.get(name, variables.get(FALLBACK_PREFIX + name))


def expand_variable_references(template: str, variables: Mapping[str, str]) -> str:
    """Expand the variable references in `template`. Unknown variables are empty, and ``$$`` is a dollar sign."""

    def fill(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        return (look_up(name, variables) or "") if name else found[0].replace("$$", "$")

    return _NAME.sub(fill, template)

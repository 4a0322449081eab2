"""The secret variables that a stack keeps for its files, which hold only references to them.

They are a secret of its namespace, in the form of ``.env``. So the files can be exported, edited and put into git.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping

from api.deploy_engine.secret_rows import find_secret, plan_write
from api.deploy_engine.settings_store import find_settings_home, read_settings, translate_unavailable
from api.deploy_engine.variable_secrets import find_named_secrets, resolve_variables
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.compose.loader.env_file import parse_env_variables
from api.formats.compose.loader.errors import ComposeError
from api.http.errors import Conflict, Unavailable
from api.specs.secret_values import has_value
from consensus.model.expansion import TooLarge
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_references import VARIABLES_SECRET

_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "$": "\\$", "\n": "\\n", "\r": "\\r"})


def load_variables(call: Call, stack: str) -> dict[str, str]:
    """Raises Conflict if the secret has something else, and Unavailable."""
    try:
        return parse_env_variables((open_secret(call, stack, VARIABLES_SECRET) or b"").decode("utf-8-sig"))
    except (ComposeError, TooLarge, UnicodeDecodeError):
        raise Conflict(f"expected lines such as NAME=value in secret {stack}/{VARIABLES_SECRET}") from None


def list_secret_variables(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return the names and values of a stack's secret variables; nothing for other namespaces. Raises ApiError."""
    present, earlier = _list_of_settings(call, namespace)
    return [*present, *earlier, *load_variables(call, namespace).items()]


def list_other_secret_variables(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return the secret variables that the stack's settings do not have now. Raises ApiError."""
    return [*_list_of_settings(call, namespace)[1], *load_variables(call, namespace).items()]


def _list_of_settings(call: Call, stack: str) -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
    """Return the secret variables of the settings, and the earlier values of the secrets that they name.

    A run may have read an earlier value just before a change, and the history of a release has it.
    """
    state, open_secret, home = call.state, call.deps.secret_values.open, find_settings_home(call.state, stack)
    with translate_unavailable():
        settings = read_settings(state, open_secret, stack)
        ages = range(1, max((len(row.versions) for row in find_named_secrets(state, home, settings)), default=0))
        versions = [resolve_variables(state, open_secret, home, settings, age) for age in ages]
    present = dict.fromkeys(settings.secret_variables)
    earlier = dict.fromkeys(each for version in versions for each in version.secret_variables if each not in present)
    return list(present), list(earlier)


def plan_variables(call: Call, stack: str, variables: Mapping[str, str]) -> dict[str, Operation]:
    """Return the operation that stores `variables`, by its title; none if they are stored."""
    if variables == load_variables(call, stack):
        return {}
    return plan_secret(
        call, stack, VARIABLES_SECRET, write_variables(variables).encode(), "The stack's passwords and keys"
    )


def write_variables(variables: Mapping[str, str]) -> str:
    """Return the text of a ``.env`` that has exactly these values."""

    def quote(value: str) -> str:
        if re.fullmatch(r"[\w@%+=:,./-]*", value, re.ASCII):
            return value
        return quote_variable(value) if re.search(r"['\\\n\r]", value) else f"'{value}'"

    return "".join(f"{name}={quote(value)}\n" for name, value in variables.items())


def quote_variable(value: str) -> str:
    """Return a value of ``.env`` in double quotes."""
    return f'"{value.translate(_ESCAPES)}"'


def open_secret(call: Call, stack: str, name: str) -> bytes | None:
    """Return the value of a secret of the stack; None if there is none. Raises Unavailable."""
    row = find_secret(call.state, stack, name)
    try:
        return None if row is None else call.deps.secret_values.open(call.state, row.name, row.version)
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None


def plan_secret(call: Call, stack: str, name: str, value: bytes, description: str) -> dict[str, Operation]:
    """Return the operation that gives a secret of the stack its value, by its title; none if it has it."""
    row = find_secret(call.state, stack, name)
    content = {"value": base64.b64encode(value).decode(), "encoding": "base64"}
    if row is None:
        content["description"] = description
    elif has_value(call, row, value):
        return {}
    return {f"secret {name}": plan_write(row, stack, name, content)}

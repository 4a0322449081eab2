"""Stores a stack's secret variables, so that its compose files need contain only references to them.

The variables are kept in ``.env`` format, in a secret in the stack's namespace. The files can therefore be exported,
edited and committed to git.
"""

import base64
import re
from collections.abc import Mapping

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError
from api.deploy_engine.settings.secret_rows import find_secret, plan_secret_write
from api.deploy_engine.settings.store import (
    find_settings_namespace,
    read_settings_with_secret_values,
    translate_secret_unavailable,
)
from api.deploy_engine.settings.variable_secrets import find_referenced_secrets, resolve_secret_variables
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import Conflict, Unavailable
from api.specs.secret_comparison import secret_has_value
from consensus.encoding.expansion_limits import TooLarge
from consensus.model.secret import SecretUnavailable
from consensus.model.secret_references import VARIABLES_SECRET

_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "$": "\\$", "\n": "\\n", "\r": "\\r"})


def load_secret_variables(call: Call, stack: str) -> dict[str, str]:
    """Return the stack's stored secret variables.

    Raises Conflict if the secret is not in ``.env`` format, and Unavailable if it cannot be decrypted.
    """
    try:
        return parse_env_variables((open_secret(call, stack, VARIABLES_SECRET) or b"").decode("utf-8-sig"))
    except ComposeError, TooLarge, UnicodeDecodeError:
        raise Conflict(f"expected lines such as NAME=value in secret {stack}/{VARIABLES_SECRET}") from None


def list_secret_variables(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return a stack's secret variables as (name, value) pairs; [] if the namespace is no stack. Raises ApiError."""
    present, earlier = _list_settings_secrets(call, namespace)
    return [*present, *earlier, *load_secret_variables(call, namespace).items()]


def list_stored_and_past_secrets(call: Call, namespace: str) -> list[tuple[str, str]]:
    """Return the stack's stored secret variables, and the earlier values of those in its settings.

    The settings' current values are left out. Raises ApiError.
    """
    return [*_list_settings_secrets(call, namespace)[1], *load_secret_variables(call, namespace).items()]


def _list_settings_secrets(call: Call, stack: str) -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
    """Return the current secret variables of the settings, and the earlier values of the secrets they refer to.

    Earlier values matter because a git deploy may have read such a value just before a change, and a release's history
    still contains it.
    """
    state, open_secret, home = call.state, call.deps.secret_values.open, find_settings_namespace(call.state, stack)
    with translate_secret_unavailable():
        settings = read_settings_with_secret_values(state, open_secret, stack)
        ages = range(1, max((len(row.versions) for row in find_referenced_secrets(state, home, settings)), default=0))
        versions = [resolve_secret_variables(state, open_secret, home, settings, age) for age in ages]
    present = dict.fromkeys(settings.secret_variables)
    earlier = dict.fromkeys(each for version in versions for each in version.secret_variables if each not in present)
    return list(present), list(earlier)


def plan_secret_variables_write(call: Call, stack: str, variables: Mapping[str, str]) -> dict[str, Operation]:
    """Return the API request that stores `variables`, as {display name: request}, or {} if unchanged."""
    if variables == load_secret_variables(call, stack):
        return {}
    return plan_stack_secret_write(
        call, stack, VARIABLES_SECRET, format_env_file(variables).encode(), "The stack's passwords and keys"
    )


def format_env_file(variables: Mapping[str, str]) -> str:
    """Serialise `variables` in ``.env`` format, quoted so that the values parse back exactly."""

    def quote(value: str) -> str:
        if re.fullmatch(r"[\w@%+=:,./-]*", value, re.ASCII):
            return value
        return quote_variable(value) if re.search(r"['\\\n\r]", value) else f"'{value}'"

    return "".join(f"{name}={quote(value)}\n" for name, value in variables.items())


def quote_variable(value: str) -> str:
    """Escape and double-quote a value for a ``.env`` file."""
    return f'"{value.translate(_ESCAPES)}"'


def open_secret(call: Call, stack: str, name: str) -> bytes | None:
    """Return the decrypted value of a stack's secret, or None if it does not exist. Raises Unavailable."""
    row = find_secret(call.state, stack, name)
    try:
        return None if row is None else call.deps.secret_values.open(call.state, row.name, row.version)
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None


def plan_stack_secret_write(call: Call, stack: str, name: str, value: bytes, description: str) -> dict[str, Operation]:
    """Return the API request that sets a stack's secret, as {display name: request}, or {} if unchanged."""
    row = find_secret(call.state, stack, name)
    content = {"value": base64.b64encode(value).decode(), "encoding": "base64"}
    if row is None:
        content["description"] = description
    elif secret_has_value(call, row, value):
        return {}
    return {f"secret {name}": plan_secret_write(row, stack, name, content)}

"""Finds the secret variables in a stack's files and services, and keeps them secret when users set them."""

import re
from collections.abc import Collection
from contextlib import suppress

from msgspec.structs import replace

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError
from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.settings.patch import StackSettingsChange, VariableChange, VariableChanges
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.stacks.source.stored_files import load_files
from consensus.encoding.expansion_limits import TooLarge
from consensus.model.database_variables import DATABASE_PREFIX, FALLBACK_PREFIX
from consensus.model.secret_references import REFERENCE
from consensus.model.stack_settings import StackSettings
lazy from api.formats.compose.loader.source_files import find_variable_names

_WITHOUT_DEFAULT = re.compile(r"\$(?:(\w+)|\{(\w+)(?:\}|:?\?))")


def parse_stored_dot_env(files: ComposeFiles) -> dict[str, str]:
    """Return the variables of the stored ``.env``."""
    # A deploy has normally parsed this text already, but any client may send an invalid `source`.
    with suppress(ComposeError, TooLarge):
        return parse_env_variables(files.variables, files.environment)
    return {}


def select_used_database_variables(files: ComposeFiles, variables: Collection[str]) -> list[str]:
    """Return the names in `variables` (the variables of the stack's managed databases) that the files may use."""
    texts = [files.file, files.variables, *(each.content for each in files.files.values())]
    used = {name for text in texts if DATABASE_PREFIX in text for name in find_variable_names(text)}
    used |= {FALLBACK_PREFIX + (found[1] or found[2]) for text in texts for found in _WITHOUT_DEFAULT.finditer(text)}
    return [name for name in variables if name in used]


async def mark_secret_overrides(
    call: Call, stack: str, body: StackSettingsChange, settings: StackSettings, running: DesiredObjects
) -> StackSettingsChange:
    """Return `body` with `secret` set on each new variable that overrides a secret value.

    An example is a password that a template generated. Raises ApiError.
    """
    of_files: set[str] = set()
    if body.variables.keys() - settings.all_variables.keys() and (files := await load_files(call, stack)) is not None:
        of_files = {
            name for name, text in (parse_stored_dot_env(files) | files.environment).items() if REFERENCE.search(text)
        }
    containers = {each.name: each for spec in running.workloads for each in (*spec.sidecars, spec)}
    services = dict(body.services)
    for name in services.keys() & containers.keys():
        own = {key for key, text in containers[name].env.items() if REFERENCE.search(text)}
        own |= {mount.env for mount in containers[name].secrets if mount.env}
        variables = _mark_as_secret(services[name].variables, own - settings.get_service(name).variables.keys())
        services[name] = replace(services[name], variables=variables)
    return replace(
        body, variables=_mark_as_secret(body.variables, of_files - settings.all_variables.keys()), services=services
    )


def _mark_as_secret(changes: VariableChanges, secret: Collection[str]) -> VariableChanges:
    marked = dict(changes)
    for name, given in changes.items():
        change = VariableChange(value=given) if isinstance(given, str) else given
        if name in secret and change is not None and change.secret is None and not change.expand:
            marked[name] = replace(change, secret=True)
    return marked

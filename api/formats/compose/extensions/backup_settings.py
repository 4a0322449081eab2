"""A stack's backup settings, from the top-level `x-hivemind.backup` key of its compose file. Pure."""

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from api.compose_syntax.errors import ComposeError
from api.dispatch.batch import Operation
from api.dispatch.call import raise_for_problems
from api.formats.compose.extensions.routes import EXTENSION
from api.formats.compose.loader.value_parsers import parse_boolean
from api.http.errors import InvalidRequest
from consensus.model.backup_policy import StackBackupSettings
from consensus.model.namespace import strip_namespace
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.store.state import State
from consensus.store.tables import list_keys

_PLACE = f"{EXTENSION}.backup"


def build_backup_settings_request(
    state: State, stack: str, compose: Mapping[str, Any], volumes: Collection[str]
) -> dict[str, Operation]:
    """Return the API request that applies the file's backup settings, as {display name: request}, or {}.

    Removing the key resets settings that came from the file, but keeps settings made with `hivemind backup set`. Raises
    InvalidRequest if the settings are invalid.
    """
    given, present = (compose.get(EXTENSION) or {}).get("backup"), get_stack_backup_state(state, stack).settings
    if given is None:
        wanted = StackBackupSettings() if present.from_file else present
    else:
        try:
            if isinstance(given, Mapping) and "images" in given:
                given = {**given, "images": parse_boolean(given["images"], "images")}
            wanted = msgspec.convert(given, StackBackupSettings)
        except (msgspec.ValidationError, ComposeError) as error:
            raise InvalidRequest(f"{_PLACE}: {error}") from None
        exclude = tuple(each if each.startswith("/") else _lowercase_volume_name(each) for each in wanted.exclude)
        wanted = replace(wanted, exclude=exclude, include=wanted.include or UNSET, from_file=True)
        wanted = replace(wanted, images=False if wanted.images is False else UNSET)
        known = {*volumes, *map(strip_namespace, list_keys(state, "volumes", stack))}
        for problems in (wanted.list_exclusion_size_problems(present), wanted.list_problems(known)):
            raise_for_problems((f"{_PLACE}.{field}", text) for field, text in problems)
    if wanted == present or stack in state.previews:
        return {}
    if present.include:
        wanted = replace(wanted, include=wanted.include or ())
    if present.images is False:
        wanted = replace(wanted, images=wanted.images is not False)
    return {"backup settings": Operation("PUT", f"/backups/stacks/{stack}", msgspec.to_builtins(wanted))}


def _lowercase_volume_name(exclusion: str) -> str:
    name, colon, pattern = exclusion.partition(":")
    return name.lower() + colon + pattern

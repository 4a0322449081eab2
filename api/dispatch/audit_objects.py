"""Extracts the names of the objects that a command affects, for the audit log.

The request path alone often does not name them.
"""

import re
from functools import cache

from msgspec import Struct

from consensus.commands import AnyCommand, Batch, ChangeSettings, ForgetRuns, MoveHostPath, RemoveTasks
from consensus.model.namespace import DEFAULT, qualify_name, split

_MAX_OBJECTS = 20
_MAX_NAME_LENGTH = 200
_NAMING_FIELDS = ("name", "username", "id", "key", "app", "job", "volume", "stack", "image", "address", "domain")


def list_audit_objects(command: AnyCommand) -> tuple[str, ...]:
    """Return an action and an object for each subcommand of `command`, such as ``create job shop/report``."""
    parts = command.commands if isinstance(command, Batch) else [command]
    names = [
        f"{_class_name_to_words(type(part))} {_find_object_name(part)}".strip()[:_MAX_NAME_LENGTH]
        for part in parts[:_MAX_OBJECTS]
    ]
    return (*names, f"and {len(parts) - _MAX_OBJECTS} more") if len(parts) > _MAX_OBJECTS else tuple(names)


@cache
def _class_name_to_words(kind: type) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])", " ", kind.__name__).lower()


def _find_object_name(value: Struct) -> str:
    """Return the object name in `value` or a nested struct, or "" if the command affects the whole cluster."""
    if isinstance(value, ChangeSettings):
        return ", ".join(sorted(value.values))
    if isinstance(value, ForgetRuns):
        return ", ".join(value.run_ids)
    if isinstance(value, RemoveTasks):
        return ", ".join(value.task_ids) or "(none)"
    if isinstance(value, MoveHostPath):
        return f"{value.path} to {value.node_id}"
    fields = value.__struct_fields__
    for field in (*_NAMING_FIELDS, *(each for each in fields if each.endswith("_id"))):
        if field in fields and (name := getattr(value, field)) and isinstance(name, str):
            namespace = getattr(value, "namespace", None) or DEFAULT
            return name if namespace == DEFAULT or split(name)[0] else qualify_name(namespace, name)
    inner = (getattr(value, field) for field in fields)
    return next(filter(None, (_find_object_name(each) for each in inner if isinstance(each, Struct))), "")

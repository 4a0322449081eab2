"""Handles secret variables while a compose project is loaded.

A secret variable is replaced by a reference instead of its value. The loader passes the reference through most fields
as text, and the cluster substitutes the value wherever nodes cannot expand it (see
`api.formats.compose.secret_fields`). Fields that name files or services need their values immediately.
"""

from collections.abc import Callable, Mapping
from typing import Any

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.value_parsers import parse_command
from api.formats.compose.loader.yaml_parsing import OverrideTag
from consensus.model.secret_references import (
    REFERENCE,
    describe_build_arg_leak,
    fill_in_secret_values,
    format_secret_exposure_warning,
    list_variables,
)

FieldPath = tuple[str | int, ...]
"""The keys and indexes that lead to a value of a document."""
_FILLED_BY_BUILDERS = ("args", "labels", "tags", "extra_hosts", "cache_from")


def has_secret_reference(value: object) -> bool:
    return isinstance(value, str) and REFERENCE.search(value) is not None


def format_field_path(path: FieldPath) -> str:
    """Format a field path for messages, as in ``services.web.ports[0]``."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).removeprefix(".")


def map_strings_with_references(value: Any, change: Callable[[FieldPath, str], str], path: FieldPath = ()) -> Any:
    """Return a copy of a document with `change` applied to each string that contains a reference.

    For a mapping key, `change` receives the path of the mapping.
    """
    match value:
        case str() if has_secret_reference(value):
            return change(path, value)
        case dict():
            return {
                map_strings_with_references(key, change, path): map_strings_with_references(item, change, (*path, key))
                for key, item in value.items()
            }
        case list():
            return [map_strings_with_references(item, change, (*path, i)) for i, item in enumerate(value)]
        case OverrideTag():
            return OverrideTag(map_strings_with_references(value.value, change, path))
    return value


def substitute_load_time_secrets(document: Any, values: Mapping[str, str], warnings: list[str]) -> Any:
    """Substitute secret `values` into the fields of an interpolated file that the loader or a build interprets.

    Only a deploy from git has these values. Raises ComposeError if a field needs a value immediately but has none.
    """

    def change(path: FieldPath, text: str) -> str:
        filled, place = fill_in_secret_values(text, values), format_field_path(path)
        if _needs_value_at_load(path, text):
            if missing := list_variables(filled):
                raise ComposeError(
                    f"{place}: the variable {missing[0]} is secret, but this field is needed to read the project: set"
                    " it with --no-secret"
                )
        elif not _should_substitute_at_load(path, text, filled):
            return text
        describe = describe_build_arg_leak if path[2:4] == ("build", "args") else format_secret_exposure_warning
        warnings.extend(f"{place}: {describe(name)}" for name in list_variables(text) if name in values)
        return filled

    return map_strings_with_references(document, change)


def _needs_value_at_load(path: FieldPath, text: str) -> bool:
    match path:
        case ("include", *_) | ("secrets" | "configs", _, "file" | "environment"):
            return True
        case ("services", _, "env_file" | "label_file" | "extends" | "profiles" | "volumes_from", *_):
            return True
        case ("services", _, "depends_on", int()):
            return True
        case ("services", _, "links", _):
            return has_secret_reference(text.partition(":")[0])
        case ("services", _, "network_mode" | "ipc" | "pid"):
            return text.startswith("service:")
        case ("services", _, "environment" | "labels" | "sysctls", int()) | ("services", _, "build", "args", int()):
            return "=" not in text
        case ("services", _, "build" | "deploy", "labels", int()):
            return "=" not in text
        case ("services", _, "build", *rest):
            return not rest or rest[0] not in _FILLED_BY_BUILDERS
        case ("services", _, "volumes", int()) | ("services", _, "volumes", _, "source"):
            # A local path's target can be filled in later, but its mode decides whether the path becomes a volume.
            source, _, others = text.partition(":")
            return source.startswith((".", "~")) and (
                has_secret_reference(source) or has_secret_reference(others.partition(":")[2])
            )
        case ("services", _, "volumes", _, "type"):
            return True
    return False


def _should_substitute_at_load(path: FieldPath, text: str, filled: str) -> bool:
    """Return whether a secret value must be substituted while loading.

    That is so if substituting it later would give a different result.
    """
    match path:
        case ("services", _, "build", *_):
            # An unchanged build can then be skipped.
            return True
        case ("services", _, "volumes", int()) | ("services", _, "volumes", _, "source"):
            return filled.startswith((".", "~")) and not text.startswith((".", "~"))
        case ("services", _, "command" | "entrypoint") | ("services", _, "post_start" | "pre_stop", _, "command"):
            return _changes_word_count(text, filled)
    return False


def _changes_word_count(text: str, filled: str) -> bool:
    """Return whether substituting a value changes a command line's word count, which a reference never does."""
    try:
        return len(parse_command(text, "") or ()) != len(parse_command(filled, "") or ())
    except ComposeError:
        # The message would quote the value. As a reference, it stays one word.
        return False

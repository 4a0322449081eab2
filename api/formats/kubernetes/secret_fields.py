"""Substitutes the values of secret variables into manifest fields that cannot hold references. Pure.

A secret variable normally stays a reference, which the node expands when it starts the container. That works only in
some fields.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.formats.compose.loader.secret_references import FieldPath, format_field_path, map_strings_with_references
from api.formats.kubernetes.manifests import expand_list_objects, read_metadata
from consensus.encoding.expansion_limits import limit_document_expansion
from consensus.model.secret_references import (
    EXPANSION_LIMIT_NAME,
    fill_in_secret_values,
    format_secret_exposure_warning,
    list_variables,
    mask_secret_values,
)


def substitute_and_translate(
    objects: Sequence[Any], secret_values: Mapping[str, str], translate: Callable[[Sequence[Any]], DesiredObjects]
) -> DesiredObjects:
    """Substitute `secret_values` into the fields that cannot hold references, then translate `objects`.

    `secret_values` is keyed by variable name. The resulting notes name the affected fields, but never quote a value.
    Raises TooLarge.
    """
    if not secret_values:
        return translate(objects)
    notes: list[DeployNote] = []
    used: dict[str, str] = {}

    def change(document: Mapping[str, Any], path: FieldPath, text: str) -> str:
        kind, metadata = document.get("kind"), read_metadata(document)
        if _can_keep_secret_reference(kind, path):
            return text
        for name in filter(secret_values.__contains__, list_variables(text)):
            used[name] = secret_values[name]
            place = f"{kind} {metadata.name if metadata else ''}.{format_field_path(path)}"
            notes.append(DeployNote(place, format_secret_exposure_warning(name)))
        return fill_in_secret_values(text, secret_values)

    with limit_document_expansion(EXPANSION_LIMIT_NAME):
        filled = [map_strings_with_references(each, partial(change, each)) for each in expand_list_objects(objects)]
    wanted = translate(filled)
    return replace(
        wanted,
        notes=(*notes, *(replace(note, message=mask_secret_values(note.message, used)) for note in wanted.notes)),
    )


def _can_keep_secret_reference(kind: object, path: FieldPath) -> bool:
    """Return whether a field may keep a secret reference.

    That is so if nodes expand references in it, if it is a selector, or if it is ignored.
    """
    match path:
        case ("data" | "stringData", _):
            return kind in ("ConfigMap", "Secret")
        case (*_, "command" | "args", int()) | (*_, "env" | "httpHeaders", int(), "value") | (*_, "httpGet", "path"):
            return True
        case (*_, "metadata", "labels", _) | (*_, "matchLabels", _) | ("spec", "selector", _):
            return True
        case (*_, "metadata", "annotations", str(name)):
            return kind not in ("Ingress", "Service") and "hivemind" not in name
    return False

"""Hides the values of a release's Secrets in answers."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import Any

from api.formats.helm.masking import SHORTEST_PART
from api.formats.kubernetes.manifests import Document
from api.http.errors import InvalidRequest
from consensus.model.container import HIDDEN

_FIELDS = ("data", "stringData")


def _list_values(document: Document) -> Iterator[tuple[str, str, str]]:
    """Yield field, key and plain value for each entry of a Secret; nothing for other objects."""
    for field in _FIELDS if document.get("kind") == "Secret" else ():
        entries = document.get(field)
        for key, value in entries.items() if isinstance(entries, dict) else ():
            plain = str(value)
            if field == "data":
                with suppress(ValueError):
                    plain = base64.b64decode(plain).decode(errors="replace")
            yield field, key, plain


def find_secret_values(objects: Iterable[Document]) -> set[str]:
    """Return the plain values of all Secrets among `objects`."""
    return {plain for document in objects for _, _, plain in _list_values(document) if plain}


def find_generated(objects: Iterable[Document], values: Any) -> set[str]:
    """Return the plain values of Secrets that are not among the `values` that the client has sent."""
    secrets = find_secret_values(objects)
    return secrets - select_contained(secrets, values)


def select_contained(secrets: Iterable[str], values: Any) -> set[str]:
    """Return those of `secrets` that occur in `values`."""
    text = json.dumps(values)
    return {each for each in secrets if json.dumps(each)[1:-1] in text}


def hide_in_object(document: Document, secrets: Collection[str]) -> dict[str, Any]:
    """Return `document` with a checksum for each of `secrets` in it, by which `hivemind helm diff` notices a change."""
    shown: dict[str, Any] = dict(document)
    for field, key, plain in _list_values(document):
        if plain in secrets:
            checksum = hashlib.sha256(str(shown[field][key]).encode()).hexdigest()[:12]
            shown[field] = {**shown[field], key: f"{HIDDEN} sha256 {checksum}"}
    return shown


def hide_in_values(values: Any, secrets: Collection[str]) -> Any:
    """Return `values` with `HIDDEN` for each text that is one of `secrets`, or a part of one, as a password is of a
    URL."""
    if isinstance(values, dict):
        return {key: hide_in_values(item, secrets) for key, item in values.items()}
    if isinstance(values, list):
        return [hide_in_values(item, secrets) for item in values]
    if not isinstance(values, str):
        return values
    is_part = len(values) >= SHORTEST_PART and any(values in secret for secret in secrets)
    return HIDDEN if is_part or values in secrets else values


def restore_hidden(values: Any, present: Any, path: str = "values") -> Any:
    """Return `values` with the release's `present` value for each `HIDDEN`, so that clients can send back what they
    got.

    Raises:
        InvalidRequest: the release has no value at that place.
    """
    if isinstance(values, dict):
        known = present if isinstance(present, dict) else {}
        return {key: restore_hidden(item, known.get(key), f"{path}.{key}") for key, item in values.items()}
    if isinstance(values, list):
        items = dict(enumerate(present)) if isinstance(present, list) else {}
        return [restore_hidden(item, items.get(i), f"{path}[{i}]") for i, item in enumerate(values)]
    if values != HIDDEN:
        return values
    if present is None:
        raise InvalidRequest(f"{path[:200]}: expected the value of the secret, got {HIDDEN}")
    return present

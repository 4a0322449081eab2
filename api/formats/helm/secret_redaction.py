"""Redacts the values of a Helm release's Secrets in API responses."""

import base64
import hashlib
import json
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from typing import Any

from api.formats.helm.masking import MIN_SUBSTRING_LENGTH
from api.formats.kubernetes.manifests import Document
from api.http.errors import InvalidRequest
from consensus.model.image_and_env_validation import HIDDEN

_FIELDS = ("data", "stringData")


def _list_secret_entries(document: Document) -> Iterator[tuple[str, str, str]]:
    """Yield (field, key, decoded value) for each entry of a Secret, and nothing for other kinds of object."""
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
    return {plain for document in objects for _, _, plain in _list_secret_entries(document) if plain}


def find_generated_secret_values(objects: Iterable[Document], values: Any) -> set[str]:
    """Return the Secret values that the chart generated, meaning those not among the client's `values`."""
    secrets = find_secret_values(objects)
    return secrets - select_secrets_found_in_values(secrets, values)


def select_secrets_found_in_values(secrets: Iterable[str], values: Any) -> set[str]:
    """Return the `secrets` that occur anywhere in `values`."""
    text = json.dumps(values)
    return {each for each in secrets if json.dumps(each)[1:-1] in text}


def redact_secret_object(document: Document, secrets: Collection[str]) -> dict[str, Any]:
    """Replace each of `secrets` in a Secret with a checksum, so that `hivemind helm diff` can still see changes."""
    shown: dict[str, Any] = dict(document)
    for field, key, plain in _list_secret_entries(document):
        if plain in secrets:
            checksum = hashlib.sha256(str(shown[field][key]).encode()).hexdigest()[:12]
            shown[field] = {**shown[field], key: f"{HIDDEN} sha256 {checksum}"}
    return shown


def redact_chart_values(values: Any, secrets: Collection[str]) -> Any:
    """Replace with `HIDDEN` each string in `values` that equals a secret or is part of one.

    For example, a password may be part of a secret URL.
    """
    if isinstance(values, dict):
        return {key: redact_chart_values(item, secrets) for key, item in values.items()}
    if isinstance(values, list):
        return [redact_chart_values(item, secrets) for item in values]
    if not isinstance(values, str):
        return values
    is_part = len(values) >= MIN_SUBSTRING_LENGTH and any(values in secret for secret in secrets)
    return HIDDEN if is_part or values in secrets else values


def restore_redacted_values(values: Any, present: Any, path: str = "values") -> Any:
    """Replace each `HIDDEN` in `values` with the release's `present` value at the same path.

    This lets clients send back the redacted values that they received.

    Raises:
        InvalidRequest: the release has no value at that path.
    """
    if isinstance(values, dict):
        known = present if isinstance(present, dict) else {}
        return {key: restore_redacted_values(item, known.get(key), f"{path}.{key}") for key, item in values.items()}
    if isinstance(values, list):
        items = dict(enumerate(present)) if isinstance(present, list) else {}
        return [restore_redacted_values(item, items.get(i), f"{path}[{i}]") for i, item in enumerate(values)]
    if values != HIDDEN:
        return values
    if present is None:
        raise InvalidRequest(f"{path[:200]}: expected the value of the secret, got {HIDDEN}")
    return present

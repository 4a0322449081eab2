"""Implements Helm's template function `lookup` over a release's known objects. Pure."""

import base64
from collections.abc import Mapping, Sequence
from typing import Any

from api.formats.helm.charts.rendering import Lookup


def make_lookup(known: Sequence[Mapping[str, Any]]) -> Lookup:
    """Build a `lookup` function that finds an object in `known`, or all objects of a kind if the name is empty.

    As in Helm, it returns {} if nothing is found.
    """
    stored = list(map(_move_string_data_to_data, known))

    def lookup(version: str, kind: str, namespace: str, name: str) -> Any:
        found = [each for each in stored if (each.get("apiVersion"), each.get("kind")) == (version, kind)]
        if not name:
            return {"items": found} if found else {}
        return next((each for each in found if each["metadata"]["name"] == name), {})

    return lookup


def _move_string_data_to_data(document: Mapping[str, Any]) -> Mapping[str, Any]:
    """Move a Secret's `stringData` into `data`, as Kubernetes does when it stores the object."""
    plain = document.get("stringData")
    if document.get("kind") != "Secret" or not plain:
        return document
    encoded = {key: base64.b64encode(str(value).encode()).decode() for key, value in plain.items()}
    rest = {name: value for name, value in document.items() if name != "stringData"}
    return {**rest, "data": {**(document.get("data") or {}), **encoded}}

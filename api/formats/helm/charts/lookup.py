"""What the function `lookup` of templates finds. Pure."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from typing import Any

from api.formats.helm.charts.rendering import Lookup


def make_lookup(known: Sequence[Mapping[str, Any]]) -> Lookup:
    """Find one object of `known`, or without a name all of its kind. Nothing is {}, as in Helm."""
    stored = list(map(_convert_string_data, known))

    def lookup(version: str, kind: str, namespace: str, name: str) -> Any:
        found = [each for each in stored if (each.get("apiVersion"), each.get("kind")) == (version, kind)]
        if not name:
            return {"items": found} if found else {}
        return next((each for each in found if each["metadata"]["name"] == name), {})

    return lookup


def _convert_string_data(document: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return `document` as Kubernetes returns it: it moves `stringData` to `data`."""
    plain = document.get("stringData")
    if document.get("kind") != "Secret" or not plain:
        return document
    encoded = {key: base64.b64encode(str(value).encode()).decode() for key, value in plain.items()}
    rest = {name: value for name, value in document.items() if name != "stringData"}
    return {**rest, "data": {**(document.get("data") or {}), **encoded}}

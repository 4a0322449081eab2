"""Converts each key of a Kubernetes ConfigMap or Secret into a Hivemind config file or secret."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator, Mapping
from typing import Literal

from msgspec import Struct

from api.deploy_engine.desired_state import ComposeContent
from api.formats.kubernetes.objects import KeyValueData
from api.views.lazy_mapping import LazyMapping
from consensus.model.namespace import make_valid_name, short
from consensus.model.versions import KEY, OBJECT, Versioned, encode_as_text, find_kubernetes_origin, version_id
from consensus.store import lookups
from consensus.store.state import State

Kind = Literal["ConfigMap", "Secret"]
_TABLES: Mapping[Kind, str] = {"ConfigMap": "config_files", "Secret": "secrets"}


class KeyContent(Struct, frozen=True):
    """The value of one key of a ConfigMap or Secret.

    Attributes:
        name: the name of the config file or secret that stores it.
        text: the value as text; None if it is binary.
        is_unset: whether the value is empty. Config files and secrets cannot be empty.
    """

    name: str
    content: ComposeContent
    text: str | None
    is_unset: bool = False


Contents = Mapping[tuple[Kind, str], Mapping[str, KeyContent]]
"""The keys and values of ConfigMaps and Secrets, indexed by (kind, name)."""


def read_contents(kind: Kind, owner: str, given: KeyValueData) -> dict[str, KeyContent]:
    """Return the values of the ConfigMap or Secret named `owner`, by key. Raises ValueError for malformed base64."""
    plain = (given.data if kind == "ConfigMap" else given.string_data) or {}
    encoded = (given.binary_data if kind == "ConfigMap" else given.data) or {}
    values = {key: base64.b64decode("".join(str(value or "").split()), validate=True) for key, value in encoded.items()}
    values |= {key: str("" if value is None else value).encode() for key, value in plain.items()}
    return {key: _make_content(owner, key, value) for key, value in values.items()}


def _make_content(owner: str, key: str, value: bytes) -> KeyContent:
    name = make_valid_name(f"{owner}.{key}")
    labels: dict[str, str | None] = {OBJECT: owner, KEY: key}
    text, encoding = encode_as_text(value)
    content = ComposeContent(content=text, encoding=encoding, labels=labels)
    return KeyContent(name, content, text if encoding == "text" else None, is_unset=not value)


def list_existing_contents(
    state: State, namespace: str, keep: Callable[[Versioned], bool] = lambda _: True
) -> Contents:
    """Return a namespace's config files and secrets as the ConfigMaps and Secrets that manifests can refer to.

    For example, ``db.password`` is a key of the Secret `db`. Rows are looked up lazily, and filtered by `keep`.
    """

    def find(named: tuple[Kind, str]) -> dict[str, KeyContent] | None:
        table, found = _TABLES[named[0]], {}
        for row_key in state.find(lookups.BY_KUBERNETES_OBJECT[table], (namespace, named[1])):
            row = getattr(state, table)[row_key]
            if not keep(row):
                continue
            version = state.config_versions.get(version_id(row_key, row.version)) if table == "config_files" else None
            text = None if version is None else version.content.decode(errors="replace")
            found[find_kubernetes_origin(row)[1]] = KeyContent(short(row.name), ComposeContent(), text)
        return found or None

    def list_objects() -> Iterator[tuple[Kind, str]]:
        for kind, table in _TABLES.items():
            terms = state.list_terms(lookups.BY_KUBERNETES_OBJECT[table])
            yield from ((kind, name) for home, name in terms if home == namespace)

    return LazyMapping(find, list_objects)

"""Converts each key of a Kubernetes ConfigMap or Secret into a Hivemind config file or secret."""

import base64
from collections.abc import Callable, Iterator, Mapping
from typing import Literal

from msgspec import Struct

from api.deploy_engine.model.desired_state import ComposeContent
from api.formats.kubernetes.objects import ConfigMapOrSecretData
from api.views.lazy_mapping import LazyMapping
from consensus.model.namespace import make_valid_name, strip_namespace
from consensus.model.secret_and_config_versions import (
    KEY,
    OBJECT,
    SecretOrConfigMetadata,
    encode_as_text,
    find_kubernetes_origin,
    make_version_row_key,
)
from consensus.store import secondary_indexes
from consensus.store.state import State

Kind = Literal["ConfigMap", "Secret"]
_TABLES: Mapping[Kind, str] = {"ConfigMap": "config_files", "Secret": "secrets"}


class DataKeyValue(Struct, frozen=True):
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


Contents = Mapping[tuple[Kind, str], Mapping[str, DataKeyValue]]
"""The keys and values of ConfigMaps and Secrets, indexed by (kind, name)."""


def read_configmap_or_secret_values(kind: Kind, owner: str, given: ConfigMapOrSecretData) -> dict[str, DataKeyValue]:
    """Return the values of the ConfigMap or Secret named `owner`, by key. Raises ValueError for malformed base64."""
    plain = (given.data if kind == "ConfigMap" else given.string_data) or {}
    encoded = (given.binary_data if kind == "ConfigMap" else given.data) or {}
    values = {key: base64.b64decode("".join(str(value or "").split()), validate=True) for key, value in encoded.items()}
    values |= {key: str("" if value is None else value).encode() for key, value in plain.items()}
    return {key: _make_data_key_value(owner, key, value) for key, value in values.items()}


def _make_data_key_value(owner: str, key: str, value: bytes) -> DataKeyValue:
    name = make_valid_name(f"{owner}.{key}")
    labels: dict[str, str | None] = {OBJECT: owner, KEY: key}
    text, encoding = encode_as_text(value)
    content = ComposeContent(content=text, encoding=encoding, labels=labels)
    return DataKeyValue(name, content, text if encoding == "text" else None, is_unset=not value)


def list_existing_contents(
    state: State, namespace: str, keep: Callable[[SecretOrConfigMetadata], bool] = lambda _: True
) -> Contents:
    """Return a namespace's config files and secrets as the ConfigMaps and Secrets that manifests can refer to.

    For example, ``db.password`` is a key of the Secret `db`. Rows are looked up lazily, and filtered by `keep`.
    """

    def find(named: tuple[Kind, str]) -> dict[str, DataKeyValue] | None:
        table, found = _TABLES[named[0]], {}
        for row_key in state.find(secondary_indexes.BY_KUBERNETES_OBJECT[table], (namespace, named[1])):
            row = getattr(state, table)[row_key]
            if not keep(row):
                continue
            version = (
                state.config_versions.get(make_version_row_key(row_key, row.version))
                if table == "config_files"
                else None
            )
            text = None if version is None else version.content.decode(errors="replace")
            found[find_kubernetes_origin(row)[1]] = DataKeyValue(strip_namespace(row.name), ComposeContent(), text)
        return found or None

    def list_objects() -> Iterator[tuple[Kind, str]]:
        for kind, table in _TABLES.items():
            terms = state.list_terms(secondary_indexes.BY_KUBERNETES_OBJECT[table])
            yield from ((kind, name) for home, name in terms if home == namespace)

    return LazyMapping(find, list_objects)

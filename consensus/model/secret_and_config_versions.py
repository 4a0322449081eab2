"""Types shared by secrets and config files: metadata, and numbered immutable versions."""

import base64
from typing import Literal

from msgspec import Struct, field

from consensus.model.namespace import DEFAULT, strip_namespace

Encoding = Literal["text", "base64"]
MAX_BYTES = 500 * 1024
"""The maximum size of a secret or config file, as in Docker."""
KEPT_VERSIONS = 10
"""How many of the newest versions are kept. Older versions that a stored spec uses are kept too."""
OBJECT, KEY = "kubernetes.object", "kubernetes.key"
"""Labels that record the original Kubernetes object and key of a config file or secret, whose own name may be
shortened.
"""
HELM_KIND = "hivemind.helm"
"""The label on secrets that hold Helm data. Its value is `release` or `repository`."""


class SecretOrConfigMetadata(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The metadata of a secret or config file. Each version's value is stored in a separate row.

    Attributes:
        versions: the numbers of the stored versions, newest last.
        created_by, updated_by: usernames.
        updated_at_s: when the metadata or the value last changed.
    """

    name: str
    namespace: str = DEFAULT
    description: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    versions: list[int] = field(default_factory=list)
    created_at_s: float
    created_by: str
    updated_at_s: float
    updated_by: str

    @property
    def version(self) -> int:
        """The number of the newest version."""
        return self.versions[-1]


def make_version_row_key(key: str, number: int) -> str:
    """Return the row key of one version of a secret or config file, such as ``shop/db-password/3``."""
    return f"{key}/{number}"


def encode_as_text(data: bytes) -> tuple[str, Encoding]:
    """Return (string, encoding) for `data`: plain text if it is UTF-8 without NUL, otherwise base64."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        text = "\0"
    return (base64.b64encode(data).decode(), "base64") if "\0" in text else (text, "text")


def find_kubernetes_origin(row: SecretOrConfigMetadata) -> tuple[str, str]:
    """Return the Kubernetes Secret or ConfigMap that the row came from, and the row's key within it.

    For example, ``db.password`` is the key `password` of `db`. The key is "" if the row is not part of such an object.
    """
    owner, _, key = strip_namespace(row.name).partition(".")
    return row.labels.get(OBJECT, owner), row.labels.get(KEY, key)

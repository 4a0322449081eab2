"""Records of recently deleted names, which stop a repeated request from deleting a namesake in another namespace."""

from msgspec import Struct

PROTECTION_S = 24 * 3600.0
"""How long a deletion protects the namesakes of the deleted row."""
EXPIRY_BUCKET_S = 3600.0
"""Records are indexed, and deleted, in buckets of this length."""


class NameChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The latest deletion and creation of one name in one namespace.

    A deletion is recorded only if the name also exists in another namespace, and a creation only after such a deletion.

    Attributes:
        id: see `make_name_change_id`.
        deleted_index, created_index: the log indexes of the deletion and the creation; 0 if none is recorded.
        ended_at_s: the time of the deletion.
        tenant_id: the tenant that had the namespace at the deletion, or "".
    """

    id: str
    table: str
    namespace: str
    name: str
    updated_at_s: float
    deleted_index: int = 0
    ended_at_s: float = 0.0
    tenant_id: str = ""
    created_index: int = 0


def make_name_change_id(table: str, namespace: str, name: str) -> str:
    return f"{table}/{namespace}/{name}"

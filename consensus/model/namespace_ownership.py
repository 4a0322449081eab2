"""The successive ownerships of a namespace, which tell whose data a backup, a log or a record is.

The names of tenants and namespaces can be reused, but data outlives its owner. So each change of a namespace's tenant
begins an *ownership* with a unique ID, and data that can outlive its owner is identified by that ID.
"""

from msgspec import Struct

from consensus.model.tenant import HistoryStart

BEGINNING = HistoryStart(index=0, at_s=0.0)
LEGACY = "legacy"
"""The ID of all data that a namespace's former owners left before ownerships had IDs."""
MAX_EARLIER_OWNERSHIPS = 50
MAX_SCHEDULES = 100


class NamespaceOwnership(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A period in which a namespace belonged to one tenant, or to none.

    Attributes:
        tenant: the tenant's ID, or "".
        tenant_created_at_s: for the first ownership, when its tenant was created. Older recovery points without an ID
            are a deleted namesake's.
        is_tenant_deleted: whether that tenant was deleted, so that a tenant with the same ID is a different one.
        inherited: the earlier ownerships whose contents were handed over. It can read their history, except their
            recovery points.
        granted: the earlier ownerships of the same tenant, and those that an admin has granted. It can read all their
            data.
        schedules: the hashes of its deleted backup schedules, which the names of their backups and WAL contain.
    """

    id: str
    tenant: str = ""
    start: HistoryStart = BEGINNING
    tenant_created_at_s: float = 0.0
    is_tenant_deleted: bool = False
    inherited: tuple[str, ...] = ()
    granted: tuple[str, ...] = ()
    schedules: tuple[str, ...] = ()

    def includes(self, ownership_id: str) -> bool:
        """Return whether the history of `ownership_id` is part of this ownership's history."""
        return ownership_id == self.id or ownership_id in self.inherited or ownership_id in self.granted


class NamespaceOwnerships(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The ownerships of one namespace. A namespace that never had a tenant needs no row.

    Attributes:
        ownerships: oldest first. The first one was current when IDs were introduced, and the last one is current.
        has_legacy_images: whether the namespace had only images at that time, which a deleted tenant may have left.
    """

    namespace: str
    ownerships: tuple[NamespaceOwnership, ...]
    has_legacy_images: bool = False

    @property
    def current(self) -> NamespaceOwnership:
        return self.ownerships[-1]


class RetainedRow(Struct, frozen=True, kw_only=True):
    """Assigns a row to an earlier ownership that the namespace's current owner cannot read.

    All other rows belong to the current ownership, so ordinary writes store no ID.

    Attributes:
        resource: the row's name as in events, such as ``deployment/3f9a1c07e2``.
    """

    resource: str
    table: str
    key: str
    namespace: str
    ownership: str


class Provenance(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What stored data records about its owner.

    Attributes:
        ownership: the ID; "" if the data has none. The other fields then decide.
        schedule: for data in the target of a backup schedule, that schedule's hash.
        tenant: for a recovery point, its tenant's ID or "".
        at_s: when the data was written; None if that is unknown.
    """

    ownership: str = ""
    schedule: str | None = None
    tenant: str | None = None
    at_s: float | None = None


def make_image_namespace(namespace: str, ownership_id: str) -> str:
    """Return the namespace that holds the stored images of an earlier ownership."""
    return f"{namespace[:52]}-{ownership_id}"

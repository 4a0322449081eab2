"""Records with which key a cluster has written to its folder, and refuses a folder that has had two.

Image layers and WAL have the same names under every key. If the objects of one repository are copied over those of
another, a repair or a prune would therefore destroy the other's data. Such a copy has the markers of both keys, unless
one was used only by versions up to 0.8.0; see `reuse_check`.
"""

import re

from runtime.backups.repository.encrypted_store import validate_object_name
from runtime.backups.repository.object_names import CLUSTERS
from runtime.stores.location import Location
from runtime.stores.retries import ignore_rejected_write
from runtime.stores.store import StoreError

_MARKER = re.compile(r"key-([0-9a-f]{16})")


async def refuse_other_keys(location: Location, incarnation: str, repository_id: str) -> bool:
    """Raise StoreError if a cluster's folder has another repository's marker. Return whether it has this one's."""
    stored = await location.open(CLUSTERS, validate_object_name(incarnation)).stored()
    found = {match[1] for each in stored if (match := _MARKER.fullmatch(each.name))}
    if others := found - {repository_id}:
        raise StoreError(
            f"{location} has objects of two backup repositories ({repository_id} and {min(others)}), so new backups"
            " there could be unreadable. Run `hivemind backup init` with an empty location;"
            " `hivemind backup restore --from` still reads this one"
        )
    return bool(found)


async def claim_folder(location: Location, incarnation: str, repository_id: str) -> None:
    """Give a cluster's folder this repository's marker, unless it has another one's. Raises StoreError."""
    if not await refuse_other_keys(location, incarnation, repository_id):
        store, name = location.open(CLUSTERS, incarnation), f"key-{repository_id}"
        # A full store must still be prunable. Each backup tries again.
        with ignore_rejected_write(f"{location}/{CLUSTERS}/{incarnation}/{name}"):
            await store.create_folder()
            await store.put(name, b"")

"""Finds project folders whose data was restored from a backup that is older than the stack's last deploy of files."""

from msgspec import Struct

from consensus.model.restore import Restore
from consensus.queries.backups.restores import find_volume
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.store.state import State


class OutdatedFolders(Struct, frozen=True):
    """The volumes `names` may lack the files of the deploy with the number `deploy`."""

    names: list[str]
    deploy: int


def find_outdated_folders(state: State, row: Restore) -> OutdatedFolders | None:
    """Return the folders that a recovery, or a restore of some volumes, takes from before the last deploy of files."""
    last = next((each for each in reversed(list_deploys(state, row.stack)) if not each.source.settings), None)
    # Only a deploy of files fills folders, and one after the restore has done so.
    if last is None or last.source.kind == "rollback" or (row.is_swapped and last.creation.is_after(row.swap)):
        return None
    names = [
        each.name
        for each in {each.name: each for each in (*row.promotions, *row.volumes)}.values()
        if each.backup is not None or (row.has_only_data and row.source.point and each.source == "archive")
        if row.get_source(each.backup).at_s < last.created_at_s
        if (volume := find_volume(state, row.stack, each.name)) is not None and volume.sources
    ]
    return OutdatedFolders(names, last.number) if names else None

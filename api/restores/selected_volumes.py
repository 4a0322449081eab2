"""Restores some volumes of a recovery point, under the stack's current code and settings."""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from api.http.errors import Conflict, InvalidRequest
from api.restores.submission import LoadedRecoveryPoint
from consensus.model.restore import VolumeRestore
from consensus.queries.backups.restores import find_volume, find_volume_key
from consensus.queries.volumes.databases import list_volume_databases
from consensus.store.state import State


def select_volumes(found: LoadedRecoveryPoint, names: Collection[str]) -> Iterator[VolumeRestore]:
    """Yield the restores of these volumes, each with the facts that a whole restore reads from the saved contents."""
    lines = {each.name: each.line for each in found.point.volumes}
    for each in (each for each in found.volumes if each.name in names):
        yield replace(each, line=lines[each.name], migrations=found.contents.volumes[each.name].migrations)


def explain_other_major_version(state: State, found: LoadedRecoveryPoint, name: str) -> str:
    """Return why the database's current image could not open the saved files of volume `name`, or ""."""
    if any(each.name == name and each.source == "dump" for each in found.volumes):
        return ""
    saved = {each.major for each in found.contents.databases.values() if each.volume == name}
    for row in list_volume_databases(state, find_volume_key(state, found.source.stack, name)):
        if row.data is not None and saved and row.data.major not in saved:
            return (
                f"it has volume {name} from PostgreSQL {min(saved)}, and the database is now {row.data.major}: only a"
                " restore of the whole stack brings back that image"
            )
    return ""


def require_restorable_volumes(state: State, found: LoadedRecoveryPoint, names: Collection[str]) -> None:
    """Raise InvalidRequest or Conflict unless each of these volumes can be restored on its own."""
    saved, stack = sorted(each.name for each in found.volumes), found.source.stack
    for name in names:
        if name not in saved:
            has = ", ".join(saved[:20]) or "it has none"
            raise InvalidRequest(f"volumes: expected a volume of recovery point {found.point.id} ({has}), got {name!r}")
        if find_volume(state, stack, name) is None:
            raise Conflict(
                f"volumes: stack {stack!r} has no volume {name!r} now: run `hivemind volume create {name} -n {stack}`"
                " first, or restore the whole stack"
            )
        if problem := explain_other_major_version(state, found, name):
            raise Conflict(f"recovery point {found.point.id} cannot be used: {problem}")

"""Decides which stack has the live files of a project folder that several stacks were deployed from."""

from collections.abc import Iterator

from msgspec import Struct

from consensus.model.mount_source import Place, SourceOrigin, join_sub_paths, list_parents
from consensus.model.volume import Volume
from consensus.store import secondary_indexes
from consensus.store.state import State


class FolderHome(Struct, frozen=True):
    """A volume that has written data of a folder, or is that folder."""

    volume: Volume
    origin: SourceOrigin


class FolderOwners:
    """The homes of the project folders on each machine, which are indexed on first use."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_machine: dict[str, dict[str, list[FolderHome]]] = {}

    def is_second_copy(self, volume: Volume, origin: SourceOrigin) -> bool:
        """Return whether the volume is the separate data of a project's second stack, such as `staging`.

        The folder belongs to the stack that uses it in place, or else to the mounted one with the folder's name, or
        else to the oldest.
        """
        own = FolderHome(volume, origin)
        return volume.type != "hostpath" and any(
            each.volume.namespace != volume.namespace
            and is_same_place(each.origin.project, origin.project)
            and self._rank(each) < self._rank(own)
            for each in self._list_enclosing_homes(origin.machine, origin.place.path)
        )

    def find_live_folder(self, machine: str, path: str) -> str | None:
        """Return the nearest folder around `path`, or `path` itself, to which a stack writes in place."""
        homes = self._list_enclosing_homes(machine, path)
        return next((each.origin.place.path for each in homes if each.volume.type == "hostpath"), None)

    def list_old_copies(self) -> Iterator[FolderHome]:
        """Yield the local volumes whose folder on a node is only an old copy of their data."""
        for machine in sorted({node.machine for node in self._state.nodes.values() if node.machine}):
            for homes in self._get_homes(machine).values():
                if not any(each.volume.type == "hostpath" for each in homes):
                    local = (each for each in homes if each.volume.type == "local")
                    yield from (each for each in local if not self.is_second_copy(each.volume, each.origin))

    def _rank(self, home: FolderHome) -> tuple[bool, bool, bool, float, str]:
        volume = home.volume
        is_mounted = any(self._state.find_rows_mounting(table, [volume.name]) for table in ("apps", "jobs"))
        return volume.type != "hostpath", not is_mounted, not home.origin.names_stack, volume.created_at_s, volume.name

    def _list_enclosing_homes(self, machine: str, path: str) -> Iterator[FolderHome]:
        homes = self._get_homes(machine)
        return (each for top, _ in list_parents(path) for each in homes.get(top, ()))

    def _get_homes(self, machine: str) -> dict[str, list[FolderHome]]:
        if machine not in self._by_machine:
            homes = self._by_machine[machine] = {}
            for key in sorted(self._state.find(secondary_indexes.VOLUMES_BY_ORIGIN_MACHINE, machine)):
                for home in _list_written_homes(self._state.volumes[key], machine):
                    homes.setdefault(home.origin.place.path, []).append(home)
        return self._by_machine[machine]


def _list_written_homes(volume: Volume, machine: str) -> Iterator[FolderHome]:
    for source in volume.sources or ():
        origin = source.find_origin(machine) if source.is_written and not source.is_former else None
        if origin is None:
            continue
        # A stack that uses a folder in place may have been deployed from a copy of it.
        if volume.type != "hostpath" or join_sub_paths(volume.path or "", source.sub_path) == origin.place.path:
            yield FolderHome(volume, origin)


def is_same_place(one: Place, other: Place) -> bool:
    """Return whether two places of one machine have the same path, or are one folder before and after a move."""
    return one.path == other.path or (one.identity != "" and (one.identity, one.rest) == (other.identity, other.rest))

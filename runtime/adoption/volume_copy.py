"""Copies a volume or folder of a compose project that is being adopted, without modifying the source.

All functions block and raise OSError.
"""

import errno
import os
import stat
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace

from consensus.model.compose_adoption import AdoptedVolume
from consensus.model.sizes_and_durations import format_size
from consensus.model.volume_copies import is_pooled
from runtime.node import disks
from runtime.volumes.copying.tree_copy import TreeCopy
from runtime.volumes.sizes import count_allocated_bytes
from runtime.volumes.sync.database_detection import DatabaseFinder
from runtime.volumes.sync.folder_entries import describe_file, identify_folder
from runtime.volumes.sync.folder_plan import Entry
from runtime.volumes.sync.folder_sync import VolumeFiles
from runtime.volumes.sync.last_sync_record import write_sync_record

_STEPS_PER_CHECK = 1000
_BYTES_PER_CHECK = 8 << 20


class AdoptedVolumeCopy:
    """An incremental copy of `volume` into the directory `target`.

    `checkpoint` is called often, and may raise to abort.
    """

    def __init__(self, volume: AdoptedVolume, target: Path, checkpoint: Callable[[], None]) -> None:
        self.volume = volume
        self.target = target
        self.tree = TreeCopy(Path(volume.directory), target, checkpoint=self._check_disk_space, parts=volume.parts)
        self._checkpoint = checkpoint
        self._steps = self._checked_bytes = 0
        self._entries: dict[str, tuple[tuple[int, int, int], Entry]] = {}

    def check_and_measure_bytes(self) -> int:
        """Check that the source can be copied, and return how many bytes the target still needs."""
        source = Path(self.volume.directory).resolve(strict=True)
        tops = [source / part for part in self.volume.parts] or [source]
        for top in tops:
            if top.resolve() != top:
                raise OSError(f"{top} is behind a symbolic link: mount its target instead")
            if self.target.resolve().is_relative_to(top):
                raise OSError(f"{top} contains this node's volumes")
        sizes = (top.stat().st_blocks * 512 if top.is_file() else count_allocated_bytes(top) for top in tops)
        return max(0, sum(sizes) - count_allocated_bytes(self.target))

    def run_copy_pass(self) -> bool:
        """Run one copy pass, and return whether the source stayed unchanged during it."""
        is_exact = self.tree.run_copy_pass()
        if not self.volume.docker_volume:
            self._update_file_index()
        return is_exact

    def record_baseline(self) -> None:
        """Record a folder's files as a baseline, so later deploys can tell the user's edits from containers' writes."""
        if not self.volume.docker_volume:
            origins = (identify_folder(Path(self.volume.directory)),)
            base = {path: replace(each, origins=origins) for path, (_, each) in self._entries.items()}
            write_sync_record(self.target, msgspec.msgpack.encode(base))

    def _update_file_index(self) -> None:
        """Update the index of the target's files, reading only the files that this pass has changed."""
        known, self._entries, waiting = self._entries, {}, [""]
        files = VolumeFiles(self.target)
        stores = DatabaseFinder(files.list_names, files.read_head, lambda path: False)
        while waiting:
            folder = waiting.pop()
            for name in os.listdir(self.target / folder):
                self._checkpoint()
                path = folder + name
                status = os.lstat(place := f"{self.target}/{path}")
                stamp = status.st_ino, status.st_ctime_ns, status.st_size
                if path in known and known[path][0] == stamp:
                    entry = known[path][1]
                elif (entry := describe_file(place, status)).kind == "other" or not _is_utf8(name + entry.content):
                    # Deploys do not track special files, or names that are not UTF-8.
                    continue
                elif entry.kind == "file" and (store := stores.find(path)) and not store.is_configuration(path):
                    # Containers have written this database, so no deploy may replace it: see `database_sync_plan`.
                    entry = replace(entry, kind="other")
                self._entries[path] = stamp, entry
                waiting += [f"{path}/"] if stat.S_ISDIR(status.st_mode) else []

    def _check_disk_space(self) -> None:
        """Abort the pass before the disk fills up, since the project and the daemon also write to it."""
        self._checkpoint()
        self._steps += 1
        if self._steps >= _STEPS_PER_CHECK or self.tree.copied_bytes >= self._checked_bytes + _BYTES_PER_CHECK:
            self._steps, self._checked_bytes = 0, self.tree.copied_bytes
            require_disk_space([(self, 0)])


def require_disk_space(needs: Sequence[tuple[AdoptedVolumeCopy, int]]) -> None:
    """Raise ENOSPC if adding the given number of bytes to each copy would fill a disk.

    Copies in the storage pool are skipped, because the pool has its own check.
    """
    by_device = Counter[int]()
    for copy, size_bytes in needs:
        if is_pooled(copy.volume.engine_name):
            continue
        device, disk = copy.target.stat().st_dev, disks.measure_disk(copy.target)
        by_device[device] += size_bytes
        if replace(disk, free=disk.free - by_device[device]).free_to_minimum_ratio < 1:
            needed = f", and the copies need {format_size(by_device[device])}" if by_device[device] else ""
            raise OSError(errno.ENOSPC, f"the disk of the volumes would be full: it has {disk}{needed}")


def _is_utf8(text: str) -> bool:
    return text.isascii() or not any("\ud800" <= letter <= "\udfff" for letter in text)

"""Fills a volume from the archive of a container's directory."""

import io
import os
import posixpath
import tarfile
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import IO, Any, cast

import trio

from consensus.model.database_data_paths import is_within
from runtime.engine.base import HOLDER_IMAGE, Engine, VolumeState
from runtime.engine.docker.volume_permissions import is_reachable
from runtime.volumes.archives.archive import translate_archive_errors, unpack_tar, walk_archive
from runtime.volumes.copying.directory_replacement import replace_contents
from runtime.volumes.copying.engine_volume_copy import HELPER_MOUNT_PATH, open_helper_container
from runtime.volumes.disk_errors import translate_disk_errors
from runtime.volumes.thread_streams import BlockingChunkReader, produce_in_thread

Admit = Callable[[tarfile.TarInfo], bool]


async def unpack_archive_into_volume(
    engine: Engine,
    volume: VolumeState,
    archive: AsyncIterator[bytes],
    path: str,
    skipped: Sequence[str],
    labels: Mapping[str, str],
) -> None:
    """Unpack `archive`, a tar of the container directory `path`, into a volume, keeping owners and modes.

    An interrupted copy can be repeated. Paths in `skipped` are left out. `labels` mark the helper container that is
    needed if the daemon cannot reach the engine's directories. Raises EngineError and VolumeError.
    """
    source = cast(IO[bytes], BlockingChunkReader(archive, gathers=True))
    with translate_disk_errors(volume.name):
        if os.geteuid() == 0 and is_reachable(volume):
            unpack = partial(unpack_tar, plain=source, admit=partial(_rebase_member, path, skipped, "."))
            await trio.to_thread.run_sync(replace_contents, Path(volume.path), unpack)
            return
        await engine.ensure_image(HOLDER_IMAGE)
        repack = partial(_repack_tar, source, partial(_rebase_member, path, skipped, HELPER_MOUNT_PATH.lstrip("/")))
        async with (
            open_helper_container(engine, volume, f"{volume.name}.to", labels) as writer,
            produce_in_thread(repack) as chunks,
        ):
            await engine.write_files(writer, "/", chunks)
        # The container is about to be removed, so flush the copy. This helps only if the engine's disk is on this
        # machine.
        await trio.to_thread.run_sync(os.sync)


def _rebase_member(path: str, skipped: Sequence[str], top: str, member: tarfile.TarInfo) -> bool:
    """Rename the member's top directory to `top`, and return whether to include the member."""
    inner = member.name.partition("/")[2]
    member.name = posixpath.join(top, inner).rstrip("/").removeprefix("./")
    if member.islnk():
        member.linkname = posixpath.join(top, member.linkname.partition("/")[2]).removeprefix("./")
    # These would take precedence over the new names.
    member.pax_headers = {key: text for key, text in member.pax_headers.items() if key not in ("path", "linkpath")}
    return not any(is_within(f"{path}/{inner}", each) for each in skipped)


def _repack_tar(source: IO[bytes], admit: Admit, write: Callable[[bytes], None]) -> None:
    with translate_archive_errors(), tarfile.open(fileobj=_CallbackWriter(write), mode="w|", bufsize=1 << 18) as packed:
        for tar, member in walk_archive(source):
            if admit(member):
                packed.addfile(member, tar.extractfile(member) if member.isreg() else None)
                packed.members.clear()  # type: ignore[attr-defined]


class _CallbackWriter(io.RawIOBase):
    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write

    def write(self, data: Any) -> int:
        self._write(bytes(data))
        return len(data)

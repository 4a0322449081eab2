"""Packs, renames and unpacks tar archives as streams of chunks, so that their size is unlimited.

The functions block, so call them in a thread.
"""

import io
import os
import posixpath
import sys
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO

from runtime.directory_listing import list_folder
from runtime.portable_files import to_portable_file_mode

CHUNK_BYTES = 256 * 1024
_END = b"\0" * (2 * tarfile.BLOCKSIZE)


class Unsafe(Exception):
    """The archive has an unsafe member, such as one that would be written outside the target directory."""


def pack(source: Path, name: str, *, follow: bool = False, owners: bool = False) -> Iterator[bytes]:
    """Yield a tar archive of a file or directory, in chunks. Raises OSError.

    Args:
        name: the name of `source` in the archive, or "." to pack only a directory's contents.
        follow: whether to follow `source` if it is a symbolic link. Links below it are never followed.
        owners: whether to keep the files' owners. Otherwise all files belong to root.
    """
    # This TarFile only builds headers. It keeps track of hard links.
    maker = tarfile.open(fileobj=io.BytesIO(), mode="w")  # noqa: SIM115
    yield from _pack_tree(maker, Path(os.path.realpath(source)) if follow else source, name, owners)
    yield _END


def _pack_tree(maker: tarfile.TarFile, path: Path, name: str, owners: bool) -> Iterator[bytes]:
    if path.is_file() and not path.is_symlink():
        with path.open("rb") as file:
            member = maker.gettarinfo(arcname=name, fileobj=file)
            yield _encode_header(_normalise_member(member, owners))
            if member.isreg():
                yield from _read_padded_file_contents(file, member.size, str(path))
        return
    found: tarfile.TarInfo | None = maker.gettarinfo(path, name)
    if found is None:
        return  # a socket, which is useless without its process
    yield _encode_header(_normalise_member(found, owners))
    if found.isdir():
        for inner in list_folder(path):
            # A file is opened before its header is sent, so one that has vanished leaves no trace in the archive.
            with suppress(FileNotFoundError):
                yield from _pack_tree(maker, inner, posixpath.join(name, inner.name), owners)


def _normalise_member(member: tarfile.TarInfo, owners: bool) -> tarfile.TarInfo:
    """Normalize a member's header for the container.

    User and group names are dropped, because they may refer to different IDs there.
    """
    member.mode, member.linkname = to_portable_file_mode(member.mode), member.linkname.replace(os.sep, "/")
    member.uname = member.gname = ""
    if not owners:
        member.uid = member.gid = 0
    return member


def _encode_header(member: tarfile.TarInfo) -> bytes:
    return member.tobuf(tarfile.PAX_FORMAT)


def _read_padded_file_contents(file: IO[bytes], size: int, name: str) -> Iterator[bytes]:
    left = size
    while left:
        if not (data := file.read(min(CHUNK_BYTES, left))):
            raise OSError(f"{name} was truncated while it was read")
        left -= len(data)
        yield data
    yield b"\0" * (-size % tarfile.BLOCKSIZE)


def rename_root(archive: tarfile.TarFile, root: tarfile.TarInfo, name: str) -> Iterator[tarfile.TarInfo]:
    """Yield the archive's members with the root renamed to `name`. `root` is the first member, already read."""
    old = root.name.rstrip("/")

    def new(path: str) -> str:
        inner = path if old in ("", ".") else path.removeprefix(old).lstrip("/")
        return posixpath.normpath(posixpath.join(name, inner.removeprefix("./"))) if path.strip("/") != old else name

    member: tarfile.TarInfo | None = root
    while member is not None:
        linkname = new(member.linkname) if member.islnk() else member.linkname
        changed = member.replace(deep=False, name=new(member.name), linkname=linkname)
        # Keep only extended attributes, because other PAX headers would override the new name.
        changed.pax_headers = {key: value for key, value in member.pax_headers.items() if key.startswith("SCHILY.")}
        yield changed
        member = archive.next()


def repack_with_renamed_root(archive: tarfile.TarFile, root: tarfile.TarInfo, name: str) -> Iterator[bytes]:
    """Yield a copy of the archive in chunks, with its root renamed to `name`."""
    for member in rename_root(archive, root, name):
        yield _encode_header(member)
        if member.isreg() and (file := archive.extractfile(member)) is not None:
            yield from _read_padded_file_contents(file, member.size, member.name)
    yield _END


def unpack(archive: tarfile.TarFile, root: tarfile.TarInfo, name: str, target: Path, *, owners: bool = False) -> None:
    """Extract the archive into the directory `target`, with its root renamed to `name`.

    Raises Unsafe before writing anything outside `target`/`name`. Also raises OSError and tarfile.TarError.
    """
    top = os.path.realpath(target)
    # `_require_safe_member` validates the members. The other filters would change their modes.
    archive.extraction_filter = tarfile.fully_trusted_filter
    directories = []
    for member in rename_root(archive, root, name):
        if member.name == ".":
            continue
        _require_safe_member(member, top)
        if sys.platform != "win32" and not owners:
            member = member.replace(deep=False, uid=os.getuid(), gid=os.getgid(), uname="", gname="")
        if member.isdir():
            # Keep the directory writable until its files are extracted, and set its real mode afterwards.
            directories.append(member)
            member = member.replace(deep=False, mode=0o700)
        place = os.path.join(top, member.name)
        if not member.isdir() and (os.path.islink(place) or os.path.isfile(place)):
            _extract_over_existing_file(archive, member, top)
            continue
        if os.path.islink(place):
            os.unlink(place)
        archive.extract(member, top, numeric_owner=True)
    for member in reversed(directories):
        os.chmod(os.path.join(top, member.name), member.mode)
        os.utime(os.path.join(top, member.name), (member.mtime, member.mtime))


def _extract_over_existing_file(archive: tarfile.TarFile, member: tarfile.TarInfo, top: str) -> None:
    """Atomically replace an existing file, once all of `member` has been extracted."""
    beside = posixpath.join(posixpath.dirname(member.name), f".hivemind-cp-{os.urandom(4).hex()}")
    try:
        archive.extract(member.replace(deep=False, name=beside), top, numeric_owner=True)
        os.replace(os.path.join(top, beside), os.path.join(top, member.name))
    finally:
        Path(top, beside).unlink(missing_ok=True)


def _require_safe_member(member: tarfile.TarInfo, top: str) -> None:
    """Raise Unsafe if a member is a device or would be written outside `top`.

    A container may send a malicious archive, for example one that writes through a link that it sent earlier.
    """
    for path in (member.name, *([member.linkname] if member.islnk() else [])):
        if sys.platform == "win32" and ("\\" in path or ":" in path):
            # On Windows, these characters would start a subfolder, a drive or an alternate data stream.
            raise Unsafe(f"the archive has a name that Windows does not allow: {path!r}")
        parent = os.path.realpath(os.path.join(top, posixpath.dirname(path)))
        if os.path.isabs(path) or ".." in path.split("/") or os.path.commonpath([parent, top]) != top:
            raise Unsafe(f"the archive has a file outside of the target: {path!r}")
    if member.isdev():
        raise Unsafe(f"the archive has a device: {member.name!r}")

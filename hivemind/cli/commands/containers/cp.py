"""The ``hivemind cp`` command, which copies files into and out of containers, like `docker cp`."""

import os
import posixpath
import re
import sys
import tarfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple, cast

import click
lazy import trio

from hivemind.cli.connection.session import Session, pass_session
from hivemind.client.error_text import is_missing_file
lazy from hivemind.cli.commands.containers import tar_stream
lazy from hivemind.client import ApiError, Client
lazy from runtime.volumes.thread_streams import BlockingChunkReader, produce_in_thread, rechunk

_IN_CONTAINER = re.compile(r"(?P<container>[\w][\w./-]*):(?P<path>.*)", re.DOTALL)
_MAX_SYMLINKS = 40
"""The maximum number of symbolic links to follow, as in Linux."""


class _ContainerPath(NamedTuple):
    """A path in a container. `path` is absolute, and keeps any trailing slash or ``/.`` that the user typed."""

    container: str
    path: str


class _CopyOptions(NamedTuple):
    follow: bool
    owners: bool
    container: str | None


@click.command(short_help="Copy files into and out of containers.")
@click.argument("source", metavar="SOURCE")
@click.argument("target", metavar="TARGET")
@click.option("--archive", "-a", is_flag=True, help="Preserve file ownership.")
@click.option("--follow-link", "-L", is_flag=True, help="Follow SOURCE if it is a symbolic link.")
@click.option("--quiet", "-q", is_flag=True, help="Print nothing.")
@click.option("--container", "-c", help="Init container or sidecar (default: the main container).")
@pass_session
def cp(
    session: Session,
    source: str,
    target: str,
    archive: bool,
    follow_link: bool,
    quiet: bool,
    container: str | None,
) -> None:
    """Copy files or directories between a container and this machine, or between two containers.

    NAME:PATH is a path in a container. - is a tar archive on standard input or output. A directory ending in /. copies
    its contents.

    \b
    hivemind cp web-1:/var/log/nginx .
    hivemind cp site/. web-1:/usr/share/nginx/html
    hivemind cp web-1:/data - | tar -t
    """
    options = _CopyOptions(follow_link, archive, container)
    start, end = _parse_path_argument(source), _parse_path_argument(target)

    async def work(client: Client) -> None:
        if isinstance(start, _ContainerPath) and isinstance(end, _ContainerPath):
            await _copy_between_containers(client, start, end, options)
        elif isinstance(start, _ContainerPath):
            await _copy_from_container(client, start, str(end), options)
        elif isinstance(end, _ContainerPath):
            await _copy_to_container(client, str(start), end, options)
        else:
            raise click.UsageError("expected a container's path, such as web-1:/data, as SOURCE or TARGET")

    try:
        session.run(work)
    except (OSError, tarfile.TarError) as error:
        raise click.ClickException(_describe_error(error)) from error
    if not quiet and "-" not in (source, target):
        click.echo(f"Copied {source} to {target}", err=True)


def _parse_path_argument(text: str) -> _ContainerPath | str:
    """Parse SOURCE or TARGET into a path in a container, or a local path with forward slashes.

    As with `docker cp`, a local path that contains a colon must start with ``/``, ``./`` or a Windows drive letter.
    """
    match = _IN_CONTAINER.fullmatch(text)
    if match is None or text.startswith(("/", ".")) or os.path.splitdrive(text)[0]:
        return text.replace(os.sep, "/")
    return _ContainerPath(match["container"], posixpath.join("/", match["path"]))


def _describe_error(error: Exception) -> str:
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    return str(error)


@asynccontextmanager
async def _open_container_tar_stream(
    client: Client, place: _ContainerPath, options: _CopyOptions
) -> AsyncIterator[tuple[Any, tarfile.TarInfo]]:
    """Open a streaming tar archive of a container's file or directory. Yield the archive and its first member.

    The caller must read the other members in a thread.
    """
    path = place.path.removesuffix("/.").rstrip("/") or "/"
    if options.follow:
        path = (await _resolve_container_symlinks(client, _ContainerPath(place.container, path), options))[0]
    async with client.read_files(place.container, path, container=options.container) as pieces:
        reader = cast(Any, BlockingChunkReader(aiter(pieces), gathers=True))

        def begin() -> tuple[tarfile.TarFile, tarfile.TarInfo | None]:
            archive = tarfile.open(fileobj=reader, mode="r|")  # noqa: SIM115
            return archive, archive.next()

        archive, root = await trio.to_thread.run_sync(begin)
        if root is None:
            raise tarfile.ReadError(f"the archive of {place.path} is empty")
        yield archive, root


async def _resolve_container_symlinks(
    client: Client, place: _ContainerPath, options: _CopyOptions
) -> tuple[str, tarfile.TarInfo | None]:
    """Resolve symbolic links in a container path. Return the final path and its tar entry.

    The entry is None if nothing exists there. Raises ApiError.
    """
    path = place.path.removesuffix("/.").rstrip("/") or "/"
    plain = _CopyOptions(False, False, options.container)
    for _ in range(_MAX_SYMLINKS):
        try:
            async with _open_container_tar_stream(client, _ContainerPath(place.container, path), plain) as (_, root):
                entry: tarfile.TarInfo = root
        except ApiError as error:
            if not is_missing_file(error):
                raise
            return path, None
        if not entry.issym():
            return path, entry
        path = posixpath.normpath(posixpath.join(posixpath.dirname(path), entry.linkname))
    raise click.ClickException(f"{place.container}:{place.path}: too many levels of symbolic links")


async def _copy_from_container(client: Client, source: _ContainerPath, target: str, options: _CopyOptions) -> None:
    if target == "-":
        if sys.stdout.isatty():
            raise click.UsageError("cannot write an archive to a terminal: redirect it, or name a file")
        async with client.read_files(source.container, source.path, container=options.container) as pieces:
            async for piece in pieces:
                await trio.to_thread.run_sync(sys.stdout.buffer.write, piece)
        sys.stdout.buffer.flush()
        return
    async with _open_container_tar_stream(client, source, options) as (archive, root):
        folder, name = _resolve_local_target(source.path, target, root.isdir())
        unpack = lambda: tar_stream.unpack(archive, root, name, folder, owners=options.owners)  # noqa: E731
        try:
            await trio.to_thread.run_sync(unpack)
        except tar_stream.Unsafe as error:
            raise click.ClickException(f"{source.container}: {error}") from error


def _resolve_local_target(source: str, target: str, is_directory: bool) -> tuple[Path, str]:
    """Return the local directory to write to, and the name that the copy gets in it. Raises click.ClickException."""
    place = Path(target)
    if place.is_dir():
        return place, _choose_copy_name(source, source)
    _check_non_directory_target(target, place.exists(), is_directory)
    if not place.parent.is_dir():
        raise click.ClickException(f"{place.parent}: no such directory")
    return place.parent, place.name


def _check_non_directory_target(target: str, exists: bool, is_directory: bool) -> None:
    """Raise click.ClickException if the source cannot be copied to `target`, which is not a directory."""
    if exists and is_directory:
        raise click.ClickException(f"{target}: a directory cannot replace a file")
    if not is_directory and target.endswith("/"):
        raise click.ClickException(f"{target}: no such directory")


async def _copy_to_container(client: Client, source: str, target: _ContainerPath, options: _CopyOptions) -> None:
    if source == "-":
        pieces = iter(lambda: sys.stdin.buffer.read(tar_stream.CHUNK_BYTES), b"")
        folder, _ = await _resolve_container_symlinks(client, target, options)
        await _upload_tar_to_container(client, target.container, folder, pieces, options)
        return
    follow = options.follow or source.endswith(("/", "/."))
    is_directory, name = _resolve_local_source(source, follow)
    folder, name = await _resolve_remote_target(client, name, target, is_directory, options)
    pieces = tar_stream.pack(Path(source), name, follow=follow, owners=options.owners)
    await _upload_tar_to_container(client, target.container, folder, pieces, options)


async def _upload_tar_to_container(
    client: Client, container: str, folder: str, pieces: Iterator[bytes], options: _CopyOptions
) -> None:
    def produce(write: Callable[[bytes], None]) -> None:
        for piece in rechunk(pieces, tar_stream.CHUNK_BYTES):
            write(piece)

    async with produce_in_thread(produce) as joined:
        await client.write_files(container, folder, joined, container=options.container)


def _resolve_local_source(source: str, follow: bool) -> tuple[bool, str]:
    """Return whether the local source is a directory, and its name, which is "." when copying its contents.

    Raises click.ClickException if it does not exist.
    """
    path = Path(source)
    if not path.exists() and not (path.is_symlink() and not follow):
        raise click.ClickException(f"{source}: no such file or directory")
    is_directory = path.is_dir() and (follow or not path.is_symlink())
    return is_directory, _choose_copy_name(source, os.path.abspath(source).replace(os.sep, "/"))


def _choose_copy_name(path: str, absolute: str) -> str:
    """Return the name that a copy gets in the target directory, or "." when copying a directory's contents."""
    return "." if path.endswith("/.") else posixpath.basename(absolute.rstrip("/")) or "."


async def _copy_between_containers(
    client: Client, source: _ContainerPath, target: _ContainerPath, options: _CopyOptions
) -> None:
    async with _open_container_tar_stream(client, source, options) as (archive, root):
        folder, name = await _resolve_remote_target(
            client, _choose_copy_name(source.path, source.path), target, root.isdir(), options
        )
        pieces = tar_stream.repack_with_renamed_root(archive, root, name)
        await _upload_tar_to_container(client, target.container, folder, pieces, options)


async def _resolve_remote_target(
    client: Client, name: str, target: _ContainerPath, is_directory: bool, options: _CopyOptions
) -> tuple[str, str]:
    """Return the container directory to write to, and the name that the copy gets in it.

    Raises ApiError or click.ClickException.
    """
    path, entry = await _resolve_container_symlinks(client, target, options)
    if entry is not None and entry.isdir():
        return path, name
    _check_non_directory_target(f"{target.container}:{target.path}", entry is not None, is_directory)
    return posixpath.dirname(path), posixpath.basename(path)

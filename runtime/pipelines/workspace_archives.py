"""Packs the files of a pipeline run as tar archives, for its step containers and for the image builder.

The files come from a repository and from containers, so they are never opened by a path on the node's disk: a symlink
could point outside the workspace.
"""

import copy
import io
import posixpath
import shutil
import tarfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from pathlib import Path, PurePosixPath

import trio
from msgspec import Struct

from consensus.model.path_patterns import PatternError
from consensus.model.pipeline_run import CaseCounts
from runtime.builds.added_dockerfile import add_dockerfile
from runtime.builds.dockerignore import IGNORE_FILE, IgnoreRules
from runtime.pipelines import junit

ROOT = "workspace"
"""The name of the directory that holds the repository's files, in containers and in archives."""
CHUNK_BYTES = 256 * 1024
MAX_REPORT_BYTES = 64 * 1024 * 1024
_MAX_TEXT_BYTES = 1024 * 1024
_MAX_SYMLINKS = 40


class ContextInvalid(Exception):
    """The files are not a valid build context for an image. The message says why."""


class BuildContext(Struct, frozen=True):
    """The input for the image builder: a tar archive at `path`.

    `dockerfile` is the text of the Dockerfile, and `name` is the Dockerfile's path in the archive.
    """

    path: Path
    name: str
    dockerfile: str


def volume_name(node_id: str, run_id: str, attempt: int) -> str:
    """Return the name of the volume that holds the files of one attempt of a run."""
    return f"hivemind-{node_id}-{run_id}-{attempt}"


def pack_checkout(folder: Path, archive: Path) -> None:
    """Write the files of a checkout to `archive`, without the ``.git`` directory. Raises OSError."""

    def kept(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if entry.name == f"{ROOT}/.git":
            return None
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        return entry

    with tarfile.open(archive, "w", format=tarfile.PAX_FORMAT) as tar:
        tar.add(folder, ROOT, filter=kept)


def unpack(archive: Path, folder: Path) -> Path:
    """Extract `archive` into the new directory `folder`, and return `folder`. Raises OSError and TarError.

    Symlinks are created last, so that nothing is written through a symlink. Devices and pipes are skipped.
    """
    folder.mkdir()
    links: dict[Path, str] = {}
    with tarfile.open(archive) as source:
        for entry in source:
            top, *parts = entry.name.split("/")
            if top != ROOT or ".." in parts:
                raise tarfile.TarError(f"expected a path in /{ROOT}, got {entry.name!r}")
            path = folder.joinpath(*parts)
            # Create parents for symlinks too: creating a symlink that is the parent of another symlink then fails.
            path.parent.mkdir(parents=True, exist_ok=True)
            if entry.issym():
                links[path] = entry.linkname
            elif entry.isdir():
                path.mkdir(exist_ok=True)
                path.chmod(entry.mode & 0o777 | 0o700)
            elif (data := source.extractfile(entry)) is not None:
                with path.open("wb") as file:
                    shutil.copyfileobj(data, file)
                path.chmod(entry.mode & 0o777 | 0o400)
    for path, target in links.items():
        path.symlink_to(target)
    return folder


def build_context(files: Path, dockerfile: str, context: Path) -> BuildContext | None:
    """Copy the archive `files` to the archive `context`, without the files that ``.dockerignore`` excludes.

    Returns None if there is no Dockerfile. Raises ContextInvalid, OSError and TarError.
    """
    with tarfile.open(files) as source:
        entries = {entry.name.removeprefix(ROOT).strip("/"): entry for entry in source}
        dockerfile = posixpath.normpath(dockerfile)
        name = _resolve_archive_path(entries, dockerfile)
        if name is None and posixpath.basename(dockerfile) == "Dockerfile":
            dockerfile = posixpath.join(posixpath.dirname(dockerfile), "dockerfile")
            name = _resolve_archive_path(entries, dockerfile)
        if name is None:
            return None
        data = _read_archive_member(source, entries[name])
        ignore_file = _resolve_archive_path(entries, f"{dockerfile}{IGNORE_FILE}") or _resolve_archive_path(
            entries, IGNORE_FILE
        )
        try:
            rules = IgnoreRules(b"" if ignore_file is None else _read_archive_member(source, entries[ignore_file]))
        except PatternError as error:
            raise ContextInvalid(f"{ignore_file}: {error}") from None
        kept = {path for path in entries if path and not rules.ignores(path)}
        kept |= {str(parent) for path in kept for parent in PurePosixPath(path).parents}
        with tarfile.open(context, "w", format=tarfile.PAX_FORMAT) as tar:
            # Builders distinguish an archive from a Dockerfile by the first header, and recognize only the simplest
            # kind.
            top = tarfile.TarInfo("./")
            top.type, top.mode = tarfile.DIRTYPE, 0o755
            tar.addfile(top)
            if name not in kept:
                name = f"{posixpath.basename(name)}.outside" if "/" in name else name
                add_dockerfile(tar, name, data)
            for path, original in entries.items():
                if path not in kept:
                    continue
                entry, target = copy.copy(original), original.linkname.removeprefix(f"{ROOT}/")
                if entry.islnk() and target in kept:
                    entry.linkname = target
                elif entry.islnk():
                    # The hard link's target is excluded, so store the link as a regular file.
                    entry.type, entry.size, entry.linkname = tarfile.REGTYPE, source.getmember(entry.linkname).size, ""
                entry.name, entry.pax_headers = path, {}
                # Steps may have run as any user. With Docker, the files of a context belong to root.
                entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
                tar.addfile(entry, source.extractfile(original) if entry.isreg() else None)
    return BuildContext(context, name, data.decode(errors="replace"))


def _resolve_archive_path(entries: Mapping[str, tarfile.TarInfo], path: str) -> str | None:
    """Return the name of the file at `path`, following symlinks within the archive, or None if there is none."""
    name, parts, links = "", path.split("/"), 0
    while parts:
        name = posixpath.normpath(posixpath.join(name, parts.pop(0)))
        entry = entries.get(name)
        if entry is not None and entry.issym():
            links += 1
            if entry.linkname.startswith("/") or links > _MAX_SYMLINKS:
                return None
            name, parts = posixpath.dirname(name), [*entry.linkname.split("/"), *parts]
    return name if name in entries and (entries[name].isreg() or entries[name].islnk()) else None


def _read_archive_member(source: tarfile.TarFile, entry: tarfile.TarInfo) -> bytes:
    data = source.extractfile(entry)
    return b"" if data is None else data.read(_MAX_TEXT_BYTES)


def iter_report_files(archive: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the name and contents of each XML file in an archive of test reports. Raises TarError."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as source:
        for entry in source:
            data = source.extractfile(entry) if entry.isreg() and entry.name.lower().endswith(".xml") else None
            if data is not None:
                yield entry.name, data.read()


def read_junit_reports(archive: bytes, hide: Callable[[str], str] = str) -> tuple[list[CaseCounts], list[str]]:
    """Parse the JUnit reports in `archive`. Return the counts of each, and a message for each invalid report.

    `hide` masks secrets in test names and failure messages. Raises TarError.
    """
    counts, problems = [], []
    for name, data in iter_report_files(archive):
        try:
            counts.append(junit.parse_report(data, hide))
        except junit.ReportInvalid as error:
            problems.append(f"{name} is not a JUnit report: {error}")
    return counts, problems


async def read_chunks(path: Path) -> AsyncIterator[bytes]:
    """Yield the contents of a file in chunks."""
    async with await trio.open_file(path, "rb") as file:
        while piece := await file.read(CHUNK_BYTES):
            yield piece

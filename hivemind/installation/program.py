"""Pack the running Hivemind version and its libraries, so that other machines can install the same build.

    python -m hivemind.installation.program [--interpreter FOLDER] >hivemind.tar.gz
    python -m hivemind.installation.program --digest      prints `compute_digest`; earlier versions call this

`unpack` reads the archive. The archive is reproducible, and contains:

- `about.json`: `version`, `abi` (the Python version and platform of the libraries) and `requirements` (the libraries'
  versions)
- `program/…`: Hivemind's own packages
- `libraries/…`: all third-party packages
- `python/…`: the private interpreter, if this installation has one or FOLDER names one
"""

import hashlib
import io
import json
import re
import sys
import sysconfig
from collections.abc import Collection, Iterator
from importlib.metadata import Distribution, PackageNotFoundError, distribution
from pathlib import Path
from typing import IO

# `--digest` needs neither. An older Python fails at this syntax, so it is refused before a version is switched.
lazy import gzip
lazy import tarfile

from hivemind.package_import_priority import NAMES

_DISTRIBUTION_NAME = "hivemind"
_REQUIREMENT = re.compile(r"([\w.-]+)\s*(?:\[([^\]]*)\])?[^;]*(?:;(.*))?")
_EXTRA = re.compile(r"extra\s*==\s*['\"]([\w.-]+)['\"]")
_METADATA = ("METADATA", "WHEEL", "entry_points.txt")
"""The dist-info files to include. The others contain paths that are specific to this machine."""
_UNUSED = re.compile(r"botocore/data/(?!s3/|signin/|sso|sts/)[^/]+/")
"""Matches botocore's data for AWS services that Hivemind does not use.

It needs only S3 and the credential services.
"""


def libraries(name: str = _DISTRIBUTION_NAME) -> dict[str, Distribution]:
    """Return the distributions that `name` requires, directly or transitively, by lower-case name."""
    found: dict[str, Distribution] = {}
    asked: list[tuple[str, frozenset[str]]] = [(name, frozenset())]
    seen = set(asked)
    while asked:
        wanted, extras = asked.pop()
        try:
            found[wanted] = distribution(wanted)
        except PackageNotFoundError:
            # The requirement applies only to another platform or Python.
            continue
        for text in found[wanted].requires or ():
            match = _REQUIREMENT.match(text)
            assert match is not None, text
            needing = set(_EXTRA.findall(match[3] or ""))
            if needing and not needing & extras:
                continue
            new = (_normalize_name(match[1]), frozenset(filter(None, re.split(r"[,\s]+", match[2] or ""))))
            if new not in seen:
                seen.add(new)
                asked.append(new)
    del found[name]
    return found


def _normalize_name(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def pack(out: IO[bytes], interpreter: Path | None = None) -> None:
    """Write the archive to `out`, with `interpreter` or else this installation's. This takes seconds of CPU time."""
    needed = libraries()
    about = {
        "version": distribution(_DISTRIBUTION_NAME).version,
        "abi": sysconfig.get_config_var("SOABI"),
        "requirements": sorted(f"{name}=={each.version}" for name, each in needed.items()),
    }
    files: dict[str, Path] = {}
    made: dict[str, bytes] = {}
    parts = [("libraries", each, _files(each)) for each in needed.values()]
    for folder, each, found in [("program", distribution(_DISTRIBUTION_NAME), _own_files()), *parts]:
        listed = dict(found)
        files |= {f"{folder}/{name}": path for name, path in listed.items()}
        made |= {f"{folder}/{name}": data for name, data in index(each, listed).items()}
    files |= _list_interpreter_files(interpreter or Path(sys.prefix, "python"))
    with (
        gzip.GzipFile(fileobj=out, mode="wb", compresslevel=3, mtime=0) as packed,
        tarfile.open(fileobj=packed, mode="w") as archive,
    ):
        _add(archive, "about.json", json.dumps(about).encode(), executable=False)
        for name in sorted([*files, *made], key=_order_for_unpacking):
            if name in made:
                _add(archive, name, made[name], executable=False)
            # Other links lead out of their folder, such as those into an installer's cache.
            elif name.startswith("python/") and files[name].is_symlink():
                _add_link(archive, name, files[name].readlink())
            else:
                _add(archive, name, files[name].read_bytes(), executable=bool(files[name].stat().st_mode & 0o100))


def _order_for_unpacking(name: str) -> tuple[int, str]:
    """Sort the folders as `unpack` reads them, because each step back decompresses the archive again."""
    return ("python", "program", "libraries").index(name.partition("/")[0]), name


def _add(archive: tarfile.TarFile, name: str, data: bytes, *, executable: bool) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), 0o755 if executable else 0o644
    archive.addfile(entry, io.BytesIO(data))


def _add_link(archive: tarfile.TarFile, name: str, target: Path) -> None:
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname = tarfile.SYMTYPE, str(target)
    archive.addfile(entry)


def _list_interpreter_files(folder: Path) -> dict[str, Path]:
    """Return the files of the private interpreter by their names in the archive; none if `folder` does not exist."""
    paths = (path for path in folder.rglob("*") if path.is_file() and "__pycache__" not in path.parts)
    return {f"python/{path.relative_to(folder)}": path for path in paths}


def index(library: Distribution, files: Collection[str]) -> dict[str, bytes]:
    """Generate a distribution's RECORD file, and its METADATA file if an older pip used another format.

    An installed copy of Hivemind needs both to pack itself for the next machine.
    """
    found = [file for file in files if file.endswith(".dist-info/METADATA")]
    made = {}
    if not found:
        found = [f"{library.name}-{library.version}.dist-info/METADATA"]
        lines = [f"Name: {library.name}", f"Version: {library.version}"]
        lines += [f"Requires-Dist: {text}" for text in library.requires or ()]
        made[found[0]] = "\n".join(["Metadata-Version: 2.1", *lines, ""]).encode()
    record = found[0].replace("METADATA", "RECORD")
    made[record] = "".join(f'"{file}",,\n' for file in sorted({*files, *found, record})).encode()
    return made


def compute_digest() -> str:
    """Return the hex SHA-256 of Hivemind's version and its own files. Raises OSError.

    Libraries and metadata are excluded, because they vary with the machine's Python and the installation method.
    """
    digest = hashlib.sha256(distribution(_DISTRIBUTION_NAME).version.encode())
    for name, path in sorted(_package_files()):
        digest.update(b"\0" + name.encode() + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def _package_files() -> Iterator[tuple[str, Path]]:
    """Yield Hivemind's own files by walking its packages, since an editable install lists only a link."""
    folder = Path(__file__).parents[2]
    for package in {_DISTRIBUTION_NAME, *NAMES}:
        for path in (folder / package).rglob("*"):
            if path.is_file() and "__pycache__" not in path.parts:
                yield path.relative_to(folder).as_posix(), path


def _own_files() -> Iterator[tuple[str, Path]]:
    yield from _package_files()
    for file in distribution(_DISTRIBUTION_NAME).files or ():
        if file.parent.suffix == ".dist-info" and file.name in _METADATA:
            yield file.as_posix(), Path(str(file.locate()))


def _files(library: Distribution) -> Iterator[tuple[str, Path]]:
    if library.files is None:
        raise FileNotFoundError(f"{library.name} has no list of its files")
    for file in library.files:
        path = Path(str(file.locate()))
        used = ".." not in file.parts and "__pycache__" not in file.parts and not _UNUSED.match(file.as_posix())
        # Linux distributions omit some listed files from their packages, such as commands.
        if used and file.name not in ("direct_url.json", "INSTALLER", "REQUESTED", "RECORD") and path.is_file():
            yield file.as_posix(), path


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--digest"]:
            sys.stdout.write(f"{compute_digest()}\n")
        case ["--interpreter", folder]:
            pack(sys.stdout.buffer, Path(folder))
        case []:
            pack(sys.stdout.buffer)
        case _:
            sys.exit(__doc__)

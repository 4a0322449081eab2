"""Bounded access to an application's files, for detecting how to build it.

Anyone who can push to the repository controls these files, so file sizes and counts are limited.
"""

import errno
import os
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path

import msgspec

from api.formats import bounded_toml
from api.formats.text_files import decode_file
from consensus.encoding.expansion_limits import MAX_DEPTH, MAX_VALUES
from consensus.model.path_patterns import PatternError
from runtime.builds.dockerignore import IGNORE_FILE, IgnoreRules

_MAX_FILE_BYTES = 32 * 1024**2
_MAX_FOLDERS = 2000
_MAX_SOURCE_CHARS = 200_000
_MAX_SOURCE_BYTES = 4 * _MAX_SOURCE_CHARS
_SKIPPED_FOLDERS = frozenset({"node_modules", "venv", "env", "__pycache__", "site-packages", "tests", "test"})


class DetectionError(Exception):
    """The folder cannot be deployed as it is. The message says what to change."""


class BoundedProjectFolder:
    """A read-only view of the directory `path`.

    File names are relative to it and use forward slashes. Methods may raise DetectionError and OSError.
    """

    def __init__(self, path: Path, read: Callable[[Path], bytes] = Path.read_bytes) -> None:
        self.path, self.read = path, read

    def has(self, name: str) -> bool:
        # Do not follow links, so that the result reveals nothing about files outside the checkout.
        return os.path.lexists(self.path / name)

    def exists_inside_folder(self, name: str) -> bool:
        """Return whether `name` exists, and is in the folder when all links are followed."""
        return self.has(name) and Path(os.path.realpath(self.path / name)).is_relative_to(os.path.realpath(self.path))

    def find_first_existing(self, *names: str) -> str:
        """Return the first of `names` that exists, or ""."""
        return next(filter(self.has, names), "")

    def list_names(self) -> list[str]:
        return sorted(os.listdir(self.path))

    def list_folders(self, place: str) -> list[str]:
        """Return the names of the subfolders and links in the folder `place`, or [] if it is unreadable."""
        if not os.access(self.path / place, os.R_OK):
            return []
        with os.scandir(self.path / place) as entries:
            return sorted(each.name for each in entries if each.is_symlink() or each.is_dir())

    def is_file_too_large(self, name: str) -> bool:
        """Return whether the file is too large to be parsed."""
        return (self.path / name).is_file() and (self.path / name).stat().st_size > _MAX_FILE_BYTES

    def walk(self, depth: int) -> Iterator[str]:
        """Yield the files up to `depth` levels deep, breadth first. Skips hidden, dependency and test folders."""

        def visit() -> Iterator[list[str]]:
            waiting = [""]
            for prefix in waiting:
                entries = sorted(os.scandir(self.path / prefix), key=lambda entry: entry.name)
                folders = [each.name for each in entries if each.is_dir(follow_symlinks=False)]
                yield [prefix + each.name for each in entries if each.is_file(follow_symlinks=False)]
                if prefix.count("/") < depth:
                    wanted = (name for name in folders if name[0] != "." and name not in _SKIPPED_FOLDERS)
                    waiting += [f"{prefix}{name}/" for name in wanted if os.access(self.path / prefix / name, os.R_OK)]

        return (name for names in islice(visit(), _MAX_FOLDERS) for name in names)

    def read_text(self, name: str) -> str:
        """Return the text with Unix line endings; "" if the file is missing."""
        try:
            return decode_file(self._read_bytes(name)).replace("\r\n", "\n").replace("\r", "\n")
        except ValueError as error:
            raise DetectionError(f"{name}: {error}") from None

    def read_for_search(self, name: str) -> str:
        """Return the beginning of a file for text searches, tolerating any encoding; "" if the file is missing."""
        path = self.path / name
        # `read` returns whole files, and decides whether a link may lead out of the folder.
        if self.exists_inside_folder(name) and os.path.isfile(path) and path.stat().st_size > _MAX_SOURCE_BYTES:
            with path.open("rb") as file:
                data = file.read(_MAX_SOURCE_BYTES)
        else:
            data = self._read_bytes(name)
        try:
            text = decode_file(data)
        except ValueError:
            text = data.decode("utf-8-sig", errors="replace")
        return text[:_MAX_SOURCE_CHARS].replace("\r\n", "\n")

    def read_dockerignore_rules(self) -> IgnoreRules:
        """Return the rules of ``.dockerignore``."""
        try:
            return IgnoreRules(self.read_for_search(IGNORE_FILE).encode())
        except PatternError as error:
            raise DetectionError(f"{IGNORE_FILE}: {error}") from None

    def read_json[T](self, name: str, kind: type[T]) -> T:
        return self._parse(name, lambda text: msgspec.json.decode(text or "{}", type=kind))

    def read_toml[T](self, name: str, kind: type[T]) -> T:
        return self._parse(name, lambda text: msgspec.convert(bounded_toml.load(text), kind))

    def _parse[T](self, name: str, parse: Callable[[str], T]) -> T:
        text = self.read_text(name)
        # Each value follows a comma, starts a line, or is the first one in its list or table.
        if max(map(text.count, ",\n[{")) > MAX_VALUES:
            raise DetectionError(f"{name}: expected at most {MAX_VALUES:,} values")
        try:
            return parse(text)
        except RecursionError:
            raise DetectionError(f"{name}: nested too deeply; expected at most {MAX_DEPTH} levels") from None
        except (ValueError, msgspec.DecodeError) as error:
            raise DetectionError(f"{name}: {error}") from None

    def _read_bytes(self, name: str) -> bytes:
        path = self.path / name
        if not self.has(name) or (path.is_dir() and not path.is_symlink()):
            return b""
        if self.is_file_too_large(name):
            raise DetectionError(
                f"{name}: expected at most {_MAX_FILE_BYTES >> 20} MiB in a file that configures the build"
            )
        return self.read(path)


def open_checkout_folder(root: Path, path: str) -> BoundedProjectFolder:
    """Open the folder `path` of the checkout `root`, such that no file outside the checkout can be read.

    The path `root` itself must contain no symbolic links. Raises DetectionError and OSError.
    """

    def read(file: Path) -> bytes:
        if "\0" in str(file) or not Path(os.path.realpath(file)).is_relative_to(root):
            raise PermissionError(errno.EACCES, "leads out of the repository", str(file))
        if file.stat().st_size > _MAX_FILE_BYTES:
            raise OSError(errno.EFBIG, f"expected at most {_MAX_FILE_BYTES >> 20} MiB", str(file))
        return file.read_bytes()

    folder = BoundedProjectFolder(Path(os.path.realpath(root / path)), read)
    if not (folder.path.is_relative_to(root) and folder.path.is_dir()):
        raise DetectionError(f"path: the repository has no directory {path!r}")
    return folder

"""Reads and packs a local Helm chart folder, skipping the files that ``.helmignore`` matches.

https://helm.sh/docs/chart_template_guide/helm_ignore_file/
"""

import fnmatch
import io
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec import Struct

from api.formats.helm.charts.chart_archive import make_chart
from api.formats.helm.charts.dependencies import list_missing_dependencies
from api.formats.helm.charts.model import ChartError
from api.formats.text_files import decode_file

_IGNORE = ".helmignore"


def read_files(folder: Path) -> dict[str, bytes]:
    """Return the files by their paths within `folder`. Links are followed. Raises ChartError, OSError."""
    path = folder / _IGNORE
    rules = _parse_helmignore(decode_file(path.read_bytes()) if path.is_file() else "")
    return {each.relative_to(folder).as_posix(): each.read_bytes() for each in _walk(folder, folder, rules)}


def pack_folder(folder: Path) -> bytes:
    """Pack the chart in `folder`, including its ``file://`` subcharts, as ``.tgz``. Raises ChartError, OSError."""
    result = io.BytesIO()
    with tarfile.open(fileobj=result, mode="w:gz") as tar:
        _add_chart_to_tar(tar, folder.resolve(), folder.resolve().name)
    return result.getvalue()


def _add_chart_to_tar(tar: tarfile.TarFile, folder: Path, prefix: str, depth: int = 0) -> None:
    files = read_files(folder)
    for name, data in files.items():
        entry = tarfile.TarInfo(f"{prefix}/{name}")
        entry.size = len(data)
        tar.addfile(entry, io.BytesIO(data))
    if depth > 10:
        raise ChartError(f"{folder}: the file:// dependencies form a cycle")
    for dependency in list_missing_dependencies(make_chart(files)):
        place = str(dependency.get("repository") or "")
        other = folder / place.removeprefix("file://")
        if place.startswith("file://") and (other / "Chart.yaml").is_file():
            _add_chart_to_tar(tar, other.resolve(), f"{prefix}/charts/{dependency['name']}", depth + 1)


class _IgnoreRule(Struct, frozen=True):
    """A line of ``.helmignore``. If `for_path`, the pattern matches the whole path rather than the base name."""

    pattern: str
    negated: bool = False
    for_folders: bool = False
    for_path: bool = False

    def matches(self, path: str, *, is_folder: bool) -> bool:
        name = path if self.for_path else path.rpartition("/")[2]
        fits = name.count("/") == self.pattern.count("/") and fnmatch.fnmatchcase(name, self.pattern)
        return fits and (is_folder or not self.for_folders)


_DEFAULT = _IgnoreRule("templates/.?*", for_path=True)


def _parse_helmignore(text: str) -> list[_IgnoreRule]:
    rules = [_DEFAULT]
    for line in text.splitlines():
        pattern = line.strip()
        if not pattern or pattern.startswith("#"):
            continue
        if "**" in pattern:
            raise ChartError(f"{_IGNORE}: ** is not supported, as in Helm: {pattern}")
        plain = pattern.removeprefix("!").removesuffix("/")
        rules.append(
            _IgnoreRule(
                plain.removeprefix("/"),
                negated=pattern.startswith("!"),
                for_folders=pattern.endswith("/"),
                for_path="/" in plain,
            )
        )
    return rules


def _walk(folder: Path, root: Path, rules: Sequence[_IgnoreRule]) -> Iterator[Path]:
    for path in sorted(folder.iterdir()):
        is_folder = path.is_dir()
        matching = [rule for rule in rules if rule.matches(path.relative_to(root).as_posix(), is_folder=is_folder)]
        if matching and not any(rule.negated for rule in matching):
            continue
        if is_folder and not (path.is_symlink() and path.resolve() in path.parents):
            yield from _walk(path, root, rules)
        elif path.is_file():
            yield path

"""Finds the templates in a folder. The command line uses it, too.

A template of Coolify is a file ``NAME.yaml``, and one of Dokploy a folder ``NAME`` with ``template.toml``. They are in
the places that these projects have for them, or else at the top.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path

from api.formats.text_files import decode_file

SETTINGS, COMPOSE, META, INSTRUCTIONS = "template.toml", "docker-compose.yml", "meta.json", "instructions.md"
LICENCE = "LICENSE"
UNREADABLE = "\0"
"""Begins the text of a file that cannot be read, before the reason."""
_BLUEPRINT = (SETTINGS, COMPOSE, META, INSTRUCTIONS)
_PLACES = ("templates/compose", "blueprints")
_SUFFIXES = (".yaml", ".yml")
_MOST_BYTES = 1 << 20
MAX_SOURCE_BYTES = 64 << 20
PATTERNS = (
    f"/{LICENCE}*",
    *(f"{place}/*{suffix}" for place in ("", "/templates/compose") for suffix in _SUFFIXES),
    *(f"{place}/{name}" for place in ("", "/*", "/blueprints/*") for name in _BLUEPRINT),
)
"""All files that `read_templates` may read, for git."""


def read_templates(path: Path, name: str = "") -> dict[str, str]:
    """Return the texts of the templates in a folder, or of a single file, by ``NAME.yaml`` and ``NAME/FILE``.

    `name` is that of a folder which is one template, by default its own. Links are not followed, since they could lead
    to any file of this machine. Raises OSError.
    """
    if not path.is_dir():
        path.stat()
        return {f"{path.stem}.yaml": _read_text(path)}
    root = path.resolve()
    files = dict(_list_files(root, name or root.name))
    files[LICENCE] = min(root.glob(f"{LICENCE}*"), default=root / LICENCE)
    texts, size = {}, 0
    for key, file in files.items():
        if is_plain(file) and key.isprintable():
            texts[key] = _read_text(file)
            if (size := size + len(texts[key])) > MAX_SOURCE_BYTES:
                raise OSError(errno.EFBIG, f"the templates exceed the limit of {MAX_SOURCE_BYTES >> 20} MiB")
    return texts


def _list_files(root: Path, name: str) -> Iterator[tuple[str, Path]]:
    if (root / SETTINGS).exists():
        yield from ((f"{name}/{file}", root / file) for file in _BLUEPRINT)
        return
    places = [root / place for place in _PLACES if is_plain(root / place, is_folder=True)] or [root]
    for entry in (entry for place in places for entry in sorted(place.iterdir()) if not entry.name.startswith(".")):
        if entry.suffix in _SUFFIXES:
            yield f"{entry.stem}.yaml", entry
        elif is_plain(entry / SETTINGS):
            yield from ((f"{entry.name}/{file}", entry / file) for file in _BLUEPRINT)


def is_plain(path: Path, *, is_folder: bool = False) -> bool:
    """Return whether the absolute `path` exists, and leads through no link."""
    return (path.is_dir() if is_folder else path.is_file()) and path.resolve() == path


def _read_text(file: Path) -> str:
    if file.stat().st_size > _MOST_BYTES:
        return f"{UNREADABLE}expected at most {_MOST_BYTES >> 20} MiB"
    try:
        return decode_file(file.read_bytes()).replace("\r\n", "\n")
    except ValueError as error:
        return f"{UNREADABLE}{error}"

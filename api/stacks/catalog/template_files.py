"""Finds and reads the app catalog templates in a folder. The CLI uses this module too.

A Coolify template is a file ``NAME.yaml``. A Dokploy template is a folder ``NAME`` that contains ``template.toml``.
Templates are looked up in the directories that those projects use, or else at the top level.
"""

import errno
from collections.abc import Iterator
from pathlib import Path

from api.formats.text_files import decode_file

SETTINGS, COMPOSE, META, INSTRUCTIONS = "template.toml", "docker-compose.yml", "meta.json", "instructions.md"
LICENCE = "LICENSE"
UNREADABLE = "\0"
"""Prefix that marks a file as unreadable. The reason follows in place of the file's text."""
_BLUEPRINT = (SETTINGS, COMPOSE, META, INSTRUCTIONS)
_PLACES = ("templates/compose", "blueprints")
_SUFFIXES = (".yaml", ".yml")
_MAX_FILE_BYTES = 1 << 20
MAX_SOURCE_BYTES = 64 << 20
PATTERNS = (
    f"/{LICENCE}*",
    *(f"{place}/*{suffix}" for place in ("", "/templates/compose") for suffix in _SUFFIXES),
    *(f"{place}/{name}" for place in ("", "/*", "/blueprints/*") for name in _BLUEPRINT),
)
"""Git sparse-checkout patterns for all files that `read_templates` may read."""


def read_templates(path: Path, name: str = "") -> dict[str, str]:
    """Read the templates in a folder or a single file. Return the texts by ``NAME.yaml`` or ``NAME/FILE``.

    If the folder is itself one template, `name` is the template's name, by default the folder's. Symbolic links are not
    followed, since they could point to any file on this machine. Raises OSError.
    """
    if not path.is_dir():
        path.stat()
        return {f"{path.stem}.yaml": _read_text(path)}
    root = path.resolve()
    files = dict(_list_files(root, name or root.name))
    files[LICENCE] = min(root.glob(f"{LICENCE}*"), default=root / LICENCE)
    texts, size = {}, 0
    for key, file in files.items():
        if exists_without_symlinks(file) and key.isprintable():
            texts[key] = _read_text(file)
            if (size := size + len(texts[key])) > MAX_SOURCE_BYTES:
                raise OSError(errno.EFBIG, f"the templates exceed the limit of {MAX_SOURCE_BYTES >> 20} MiB")
    return texts


def _list_files(root: Path, name: str) -> Iterator[tuple[str, Path]]:
    if (root / SETTINGS).exists():
        yield from ((f"{name}/{file}", root / file) for file in _BLUEPRINT)
        return
    places = [root / place for place in _PLACES if exists_without_symlinks(root / place, is_folder=True)] or [root]
    for entry in (entry for place in places for entry in sorted(place.iterdir()) if not entry.name.startswith(".")):
        if entry.suffix in _SUFFIXES:
            yield f"{entry.stem}.yaml", entry
        elif exists_without_symlinks(entry / SETTINGS):
            yield from ((f"{entry.name}/{file}", entry / file) for file in _BLUEPRINT)


def exists_without_symlinks(path: Path, *, is_folder: bool = False) -> bool:
    """Return whether the absolute `path` exists and passes through no symbolic link."""
    return (path.is_dir() if is_folder else path.is_file()) and path.resolve() == path


def _read_text(file: Path) -> str:
    if file.stat().st_size > _MAX_FILE_BYTES:
        return f"{UNREADABLE}expected at most {_MAX_FILE_BYTES >> 20} MiB"
    try:
        return decode_file(file.read_bytes()).replace("\r\n", "\n")
    except ValueError as error:
        return f"{UNREADABLE}{error}"

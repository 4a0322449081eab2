"""Finds the logos of the app catalog templates in a folder. The CLI uses this module too."""

import base64
import json
import re
from collections.abc import Mapping
from pathlib import Path

from api.stacks.catalog.template_files import META, exists_without_symlinks

EMBEDDED = ".logo"
"""Suffix of embedded logos: among a source's files, ``NAME.logo`` holds a template's logo in base64."""
MAX_BYTES = 512 << 10
MAX_EMBEDDED_BYTES = 1 << 20
"""Limit on the total size of one source's logos in the replicated state."""
_MAX_REQUEST_BYTES = 7 << 19
"""Maximum size of a request with embedded logos. It stays below the API's limit of 4 MiB."""
_SUFFIXES = ("svg", "png", "jpg", "jpeg", "webp", "gif", "ico")
PATTERNS = tuple(f"{place}/*.{suffix}" for place in ("", "/*", "/blueprints/*", "/public/svgs") for suffix in _SUFFIXES)
"""Git sparse-checkout patterns for the files that `find_logos` may find."""
_PATH = re.compile(rf"(\w[\w-]{{0,99}}/)?\w[\w .+@()-]{{0,199}}\.({'|'.join(_SUFFIXES)})", re.ASCII)
_IN_META = re.compile(r'"logo"\s*:\s*"([^"]*)"')
_IN_HEADER = re.compile(r"^#[ \t]*logo:(.*)", re.MULTILINE)
_TYPES = {
    rb"\x89PNG": "image/png",
    rb"\xff\xd8\xff": "image/jpeg",
    rb"GIF8": "image/gif",
    rb"RIFF....WEBP": "image/webp",
    rb"\x00\x00\x01\x00": "image/x-icon",
    rb".{0,4096}?<svg\b": "image/svg+xml",
}


def detect_media_type(data: bytes) -> str | None:
    """Detect an image's media type from its content, since some have the wrong suffix. None if it is no image."""
    return next((name for pattern, name in _TYPES.items() if re.match(pattern, data, re.DOTALL)), None)


def map_candidate_logo_paths(files: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the candidate paths of each template's logo. `files` comes from `folders.read_templates`."""
    paths = {}
    for key, text in files.items():
        name, _, file = key.partition("/")
        if file == META:
            found, places = _IN_META.search(text), [f"blueprints/{name}/", f"{name}/", ""]
        elif not file and name.endswith(".yaml"):
            name, found, places = name.removesuffix(".yaml"), _IN_HEADER.search(text), ["public/", ""]
        else:
            continue
        if found is not None and _PATH.fullmatch(path := found[1].strip()):
            paths[name] = [place + path for place in places]
    return paths


def find_logos(folder: Path, files: Mapping[str, str], total_bytes: int) -> dict[str, Path]:
    """Return as many logos as fit into `total_bytes`, by template. Links are not followed. Raises OSError."""
    root, sized, logos = folder.resolve(), [], {}
    for name, paths in map_candidate_logo_paths(files).items():
        if (file := next(filter(exists_without_symlinks, (root / path for path in paths)), None)) is not None:
            sized.append((file.stat().st_size, name, file))
    for size, name, file in sorted(sized):
        if size <= min(MAX_BYTES, total_bytes):
            logos[name] = file
            total_bytes -= size
    return logos


def embed_logos(folder: Path, files: Mapping[str, str]) -> dict[str, str]:
    """Return `files` with their logos embedded, for a source that the nodes cannot fetch. Raises OSError."""
    room = min(MAX_EMBEDDED_BYTES, (_MAX_REQUEST_BYTES - len(json.dumps(files))) * 3 // 4)
    logos = find_logos(folder, files, room)
    return {**files, **{name + EMBEDDED: base64.b64encode(file.read_bytes()).decode() for name, file in logos.items()}}

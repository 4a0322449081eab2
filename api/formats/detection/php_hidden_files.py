"""Finds the files of a PHP project that the stack's volumes and secret files hide."""

import os
import posixpath
import re
from collections.abc import Iterator, Sequence

from api.formats.compose.loader.file_digests import ACCESS_RULE_FILES, FileDigests, compute_file_digest
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError

_DEPTH = 8
_CODE_ENDINGS = (".php", ".css", ".js")
_PREPENDED_SCRIPT = re.compile(r"^[ \t]*(auto_(?:pre|ap)pend_file)[ \t]*=[ \t]*[^;\s]", re.MULTILINE)
_MAX_CODE_DIGESTS = 500
_CODE_DIGEST_DEPTH = 2
"""Below a mount, a deeper file counts as its folder at this depth, such as a plug-in's ``shop/includes``."""


def map_hidden_files(folder: BoundedProjectFolder, mount_paths: Sequence[str]) -> dict[str, list[str]]:
    """Return the image's files that each mount hides, by the mount's path in the project, which is "." for its root."""
    tops = (posixpath.relpath(path, "/app") for path in mount_paths if f"{path}/".startswith("/app/"))
    ignored = folder.read_dockerignore_rules()
    return {top: [path for path in _list_files(folder, top) if not ignored.ignores(path)] for top in sorted(tops)}


def _list_files(folder: BoundedProjectFolder, top: str) -> list[str]:
    if not (folder.exists_inside_folder(top) and os.access(folder.path / top, os.R_OK)):
        return []
    if not (folder.path / top).is_dir():
        return [top] if (folder.path / top).is_file() else []
    # A walk is limited, so one that starts at the root might not get here.
    return [posixpath.normpath(f"{top}/{name}") for name in BoundedProjectFolder(folder.path / top).walk(_DEPTH)]


def refuse_hidden_prepended_scripts(folder: BoundedProjectFolder, hidden: dict[str, list[str]]) -> None:
    """Raise DetectionError if a mount hides the ``.htaccess`` to which the build adds the script of a ``.user.ini``.

    That script may be the site's login, and a copy of the project's ``.htaccess`` would lack it.
    """
    paths = (path for each in hidden.values() for path in each if path.endswith((".htaccess", ".user.ini")))
    for parent in sorted(set(map(posixpath.dirname, paths))):
        settings, rules = (posixpath.join(parent, name) for name in (".user.ini", ".htaccess"))
        if match := _PREPENDED_SCRIPT.search(folder.read_for_search(settings)):
            raise DetectionError(
                f"{settings}: its {match[1]} cannot be deployed into a volume or secret; move it to {rules}, as"
                f" `php_value {match[1]} FILE`"
            )


def warn_of_hidden_code(hidden: dict[str, list[str]]) -> Iterator[str]:
    for top, paths in hidden.items():
        code = [path for path in paths if path.endswith(_CODE_ENDINGS)]
        if code == [top]:
            yield f"a secret is mounted at /app/{top}, so changes of the project's {top} are not deployed"
        # An index.php only keeps visitors from listing its folder.
        elif name := next((path for path in code if posixpath.basename(path) != "index.php"), None):
            yield (
                f"the volume at {posixpath.normpath(f'/app/{top}')} hides the project's files there, so changes of"
                f" {name} and others are not deployed; copy them with `hivemind cp`, or mount volumes only on folders"
                " without code"
            )


def compute_file_digests(folder: BoundedProjectFolder, hidden: dict[str, list[str]]) -> FileDigests:
    ignored, paths = folder.read_dockerignore_rules(), {*folder.walk(_DEPTH)}.union(*hidden.values())
    rules = (path for path in paths if posixpath.basename(path) in ACCESS_RULE_FILES and not ignored.ignores(path))
    code = {top: _compute_code_digests(folder, top, each) for top, each in hidden.items()}
    return FileDigests(
        access_rules={path: _compute_digest(folder, path) for path in sorted(rules)},
        hidden_code={top: each for top, each in code.items() if len(each) <= _MAX_CODE_DIGESTS},
    )


def _compute_code_digests(folder: BoundedProjectFolder, top: str, paths: Sequence[str]) -> dict[str, str]:
    groups: dict[str, list[str]] = {}
    for path in sorted(path for path in paths if path.endswith(_CODE_ENDINGS)):
        group = "/".join(path.split("/")[: top.count("/") + 1 + _CODE_DIGEST_DEPTH])
        groups.setdefault(group, []).append(f"{path!a} {_compute_digest(folder, path)}")
    return {group: compute_file_digest("\n".join(lines).encode()) for group, lines in groups.items()}


def _compute_digest(folder: BoundedProjectFolder, path: str) -> str:
    """Return the digest of a file that is known to be regular, and inside the folder."""
    try:
        if folder.is_file_too_large(path):
            return str((folder.path / path).stat().st_size)
        return compute_file_digest((folder.path / path).read_bytes())
    except OSError as error:
        raise DetectionError(f"{path}: cannot be read: {error.strerror}") from error

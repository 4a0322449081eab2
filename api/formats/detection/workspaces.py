"""Finds the packages of an npm, pnpm, Yarn or Bun workspace, by the patterns that the workspace declares."""

import posixpath
import re
from fnmatch import fnmatchcase
from typing import Any

import yaml

from api.formats import go_yaml
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError

_SIMPLE_PATTERN = re.compile(r"[\w@.+*/ -]{1,200}")
_MAX_STEPS = 20_000
_MAX_MEMBERS = 1000


def list_workspace_patterns(folder: BoundedProjectFolder, declared: Any) -> list[Any]:
    """Return the workspace's package patterns, or [] if the project is a single package.

    `declared` is the `workspaces` field of package.json.
    """
    try:
        of_pnpm = go_yaml.load(folder.read_text("pnpm-workspace.yaml"))
    except (yaml.YAMLError, ValueError) as error:
        raise DetectionError(f"pnpm-workspace.yaml: {error}") from None
    return [*get_declared_package_patterns(declared), *get_declared_package_patterns(of_pnpm)]


def get_declared_package_patterns(declared: Any) -> list[Any]:
    """Return the patterns in a list, or in the `packages` of a mapping."""
    patterns = declared.get("packages") if isinstance(declared, dict) else declared
    return patterns if isinstance(patterns, list) else []


def find_member_package_files(folder: BoundedProjectFolder, patterns: list[Any]) -> list[str] | None:
    """Return the package.json files in the build context that match `patterns`, or None if some might be missed.

    Exclusions are not applied, because copying a further package.json is harmless. Raises DetectionError and OSError.
    """
    wanted = [each for each in patterns if not (isinstance(each, str) and each.startswith("!"))]
    if not all(isinstance(each, str) and _SIMPLE_PATTERN.fullmatch(each) and ".." not in each for each in wanted):
        return None
    waiting = [("", tuple(part for part in each.split("/") if part not in ("", "."))) for each in wanted]
    found, steps = set[str](), 0
    for place, parts in waiting:
        if steps > _MAX_STEPS or len(found) > _MAX_MEMBERS or (place and (folder.path / place).is_symlink()):
            return None
        if not parts:
            found.add(posixpath.join(place, "package.json"))
            continue
        first, folders = parts[0], folder.list_folders(place)
        steps += 1 + len(folders)
        waiting += [(place, parts[1:])] * (first == "**")
        # As in the package managers, wildcards match neither hidden folders nor installed libraries.
        names = (name for name in folders if name == first or _matches_wildcard(name, first))
        waiting += [(posixpath.join(place, name), parts if first == "**" else parts[1:]) for name in names]
    ignored = folder.read_dockerignore_rules()
    return [name for name in sorted(found - {"package.json"}) if folder.has(name) and not ignored.ignores(name)]


def _matches_wildcard(name: str, pattern: str) -> bool:
    return name[0] != "." and name != "node_modules" and fnmatchcase(name, pattern)

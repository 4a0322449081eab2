"""Detects a compose file that is meant for development, such as one that runs a database but not the application."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from api.formats.detection.compose_generation import generate_project
from api.formats.detection.languages import list_server_manifests
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe_choice import PYTHON_PROJECTS
from api.formats.detection.server_code import SOURCE_ENDINGS
from consensus.model.build_settings import BaseImages

_CODE_SUFFIXES = (
    ".js",
    ".mjs",
    ".cjs",
    ".ts",
    ".py",
    ".html",
    "package.json",
    *(f".{each}" for each in SOURCE_ENDINGS),
)
_UNBUILDABLE = "needs a Dockerfile or build settings"
_MAIL_CATCHER = re.compile(r"\b(?:mailhog|mailpit|mailcatcher|maildev|smtp4dev)\b")
_MAIN_FILES = {
    "node": ("package.json",),
    "python": ("requirements.txt", "pyproject.toml", "Pipfile", "manage.py"),
    "php": ("composer.json",),
}
_DEVELOPMENT_SERVER = re.compile(
    r"\b(?:manage\.py runserver|nodemon|(?:(?:npm|pnpm|yarn|bun)(?: run)?|next|nuxt|nuxi|astro|vite|fastapi) dev)\b"
)
_PRODUCTION_FILES = tuple(
    f"{name}{separator}{stage}.{ending}"
    for name in ("compose", "docker-compose")
    for separator in ".-"
    for stage in ("prod", "production")
    for ending in ("yaml", "yml")
)


def warn_of_unused_production_file(folder: BoundedProjectFolder, files: Sequence[Path]) -> list[str]:
    """Return a warning if the folder has a compose file for production, but `files` do not include one."""
    name = folder.find_first_existing(*_PRODUCTION_FILES)
    if not name or any(file.name in _PRODUCTION_FILES for file in files):
        return []
    return [
        f"this deploys {files[0].name}, which may be for development, without {name}; to use that, give"
        f" `--file {name}`, after `--file {files[0].name}` if it only overrides settings"
    ]


def warn_of_development_servers(document: Mapping[str, Any]) -> list[str]:
    """Return a warning for each compose service that runs a development server, a debugger or a mail catcher."""
    warnings, advice = [], "remove that, or deploy a compose file for production with --file"
    for name, service in document["services"].items():
        command = service.get("command") or ""
        found = _DEVELOPMENT_SERVER.search(command if isinstance(command, str) else " ".join(map(str, command)))
        if found and service.get("build"):
            warnings.append(
                f"service {name} runs a development server (`{found[0]}`), which can show visitors its code and"
                " settings; change its `command`, or deploy a compose file for production with --file"
            )
        mounted = (str(each.get("source")) for each in service.get("volumes", ()))
        if any("xdebug" in text.lower() for text in (*service.get("environment", ()), *mounted)):
            warnings.append(f"service {name} is set up for Xdebug, which can let visitors run code; {advice}")
        if service.get("ports") and (catcher := _MAIL_CATCHER.search(service.get("image") or "")):
            warnings.append(f"service {name} publishes {catcher[0]}, which shows all mail to anyone; {advice}")
    return warnings


def find_undeployed_application(folder: BoundedProjectFolder, document: Mapping[str, Any]) -> str:
    """Return the summary of the application in `folder` that no service builds or mounts; "" if there is none.

    `document` is a loaded compose project, with absolute paths.
    """
    try:
        if any(_contains_application_code(folder, path) for path in _list_build_and_mount_paths(document)):
            return ""
    except OSError:
        # A service mounts a folder that we may not read, which could hold the application.
        return ""
    return summarize_application(folder)


def summarize_application(folder: BoundedProjectFolder) -> str:
    """Return a summary of the application in `folder`, or "" if it has none."""
    try:
        recipe = generate_project(folder, BaseImages()).recipe
    except OSError:
        return ""
    except DetectionError:
        manifests = [name for name, _ in list_server_manifests(folder.list_names())]
        if re.search(r'"dependencies"\s*:\s*\{\s*"', folder.read_for_search("package.json")):
            manifests.append("package.json")  # Without dependencies, it only has tools.
        name = folder.find_first_existing(*manifests, *PYTHON_PROJECTS)
        return name and f"{name}: {_UNBUILDABLE}"
    name = folder.find_first_existing(*_MAIN_FILES.get(recipe.method, ("package.json",) * (recipe.method == "static")))
    return f"{name}: {recipe.summary}" if name else recipe.summary


def warn_of_undeployed_application(application: str, chosen: str, remedy: str) -> list[str]:
    """Return a warning that deploying `chosen` omits `application`, with `remedy` as a suggestion.

    Return [] if `application` is "".
    """
    problem = f"this deploys {chosen}, and nothing builds the application in the same folder ({application})"
    if application.endswith(_UNBUILDABLE):
        return [f"{problem}; add it to {chosen} as a service, or see `hivemind help other-languages`"]
    return [f"{problem}; {remedy} deploys it instead"] if application else []


def _list_build_and_mount_paths(document: Mapping[str, Any]) -> Iterator[Path]:
    for service in document["services"].values():
        if build := service.get("build"):
            yield Path(build.get("context", "."))
        for mount in service.get("volumes", ()):
            # Databases run the scripts in docker-entrypoint-initdb.d.
            if mount["type"] == "bind" and mount.get("source") and "initdb" not in mount.get("target", ""):
                yield Path(mount["source"])


def _contains_application_code(folder: BoundedProjectFolder, path: Path) -> bool:
    top, path = Path(os.path.realpath(folder.path)), Path(os.path.realpath(folder.path / path))
    if top.is_relative_to(path):
        return True
    if not path.is_relative_to(top):
        return False
    return any(
        name.endswith(_CODE_SUFFIXES) for name in (BoundedProjectFolder(path).walk(2) if path.is_dir() else [path.name])
    )

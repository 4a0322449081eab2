"""Decides whether a folder is a compose project, a chart, manifests, or an application to build."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

from api.formats.compose.loader.errors import ComposeError
from api.formats.compose.loader.loading import find_files_in, read_project_variables
from api.formats.detection.folder import DetectionError, Folder
from api.formats.detection.generation import is_application
from api.formats.text_files import MANIFEST_ENDINGS

Format = Literal["compose", "helm", "kubernetes", "dockerfile"]
_SERVICES = re.compile(rb"""^["']?(services|include)["']?\s*:""", re.MULTILINE)
_KIND = re.compile(r"""(?:^|[{,]\s*)["']?kind["']?\s*:""", re.MULTILINE)
_PACKAGE_FILES = frozenset({"package.json", "package-lock.json", "pnpm-lock.yaml", "composer.json"})


def detect_format(folder: Folder, files: Sequence[Path] = ()) -> Format:
    """Return the format of `files`, or else of the folder. Raises DetectionError and OSError.

    `dockerfile` is the last choice, so it takes no folder away from the formats that earlier versions deployed.
    """
    if not files and (find_files_in(folder.path) or "COMPOSE_FILE" in _read_env(folder)):
        return "compose"
    if (folder.path / "Chart.yaml").exists():
        return "helm"
    if files:
        return "compose" if files[0].is_file() and _SERVICES.search(folder.read(files[0])) else "kubernetes"
    manifests = list_manifests(folder.path)
    # A package file has always made the deploy of manifests fail.
    if is_application(folder) and any(path.name in _PACKAGE_FILES for path in manifests):
        return "dockerfile"
    has_objects = any(path.is_dir() or _KIND.search(folder.read_source(path.name)) for path in manifests)
    return "kubernetes" if has_objects else "dockerfile"


def list_manifests(folder: Path) -> list[Path]:
    """Hidden files are settings of other tools, such as .gitlab-ci.yml."""
    return sorted(path for path in folder.iterdir() if path.suffix in MANIFEST_ENDINGS and path.name[0] != ".")


def _read_env(folder: Folder) -> dict[str, str]:
    try:
        return read_project_variables(folder.path, None, folder.read)
    except ComposeError as error:
        raise DetectionError(str(error)) from None

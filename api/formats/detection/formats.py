"""Detects whether a folder is a compose project, a Helm chart, Kubernetes manifests or an application to build."""

import re
from collections.abc import Sequence
from itertools import islice
from pathlib import Path
from typing import Literal

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import find_compose_files, read_project_variables
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe_choice import has_common_application, is_buildable_application
from api.formats.text_files import MANIFEST_ENDINGS, decode_file

Format = Literal["compose", "helm", "kubernetes", "dockerfile"]
_SERVICES = re.compile(r"""^["']?(services|include)["']?\s*:""", re.MULTILINE)
_JSON_TOKEN = re.compile(
    r"""(?P<key>"(?:services|include)"\s*:)|"(?:[^"\\]++|\\.)*+"?|(?P<open>[{\[])|(?P<close>[}\]])"""
)
_MAX_JSON_TOKENS = 200_000
_KIND = re.compile(r"""(?:^|[{,]\s*)["']?kind["']?\s*:""", re.MULTILINE)
_PACKAGE_FILES = frozenset({"package.json", "package-lock.json", "pnpm-lock.yaml", "composer.json"})
_OTHER_FORMAT_FILE_NAME = re.compile(r"((docker-)?compose(\..+)?|Chart|values)\.ya?ml")


def detect_format(folder: BoundedProjectFolder, files: Sequence[Path] = ()) -> Format:
    """Return the deploy format of `files`, or of the folder if no files are given. Raises DetectionError and OSError.

    `dockerfile` has the lowest priority, so that a folder which earlier versions deployed in another format keeps that
    format.
    """
    if not files and is_deployable_as(folder, "compose"):
        return "compose"
    if is_deployable_as(folder, "helm"):
        return "helm"
    if files:
        return "compose" if is_deployable_as(folder, "compose", files) else "kubernetes"
    # A folder with a package file could never be deployed as manifests, so this breaks no existing deploy.
    if has_common_application(folder) and folder.find_first_existing(*_PACKAGE_FILES):
        return "dockerfile"
    return "kubernetes" if is_deployable_as(folder, "kubernetes") else "dockerfile"


def is_deployable_as(folder: BoundedProjectFolder, kind: Format, files: Sequence[Path] = ()) -> bool:
    """Return whether `files` (or the folder, if none are given) can be deployed as `kind`.

    Raises DetectionError and OSError.
    """
    if kind == "dockerfile":
        return not files and is_buildable_application(folder)
    return bool(find_format_marker_file(folder, kind, files))


def find_format_marker_file(folder: BoundedProjectFolder, kind: Format, files: Sequence[Path] = ()) -> str:
    """Return the name of the file that indicates `kind`; "" if there is none. Raises DetectionError and OSError."""
    match kind:
        case "dockerfile":
            return ""
        case "helm":
            return "Chart.yaml" if (folder.path / "Chart.yaml").exists() else ""
        case _ if files:
            is_compose = files[0].is_file() and _has_compose_key(folder.read(files[0]))
            return files[0].name if is_compose == (kind == "compose") else ""
        case "compose":
            found = find_compose_files(folder.path)
            return (
                found[0].name if found else "COMPOSE_FILE" if "COMPOSE_FILE" in _read_dot_env_variables(folder) else ""
            )
        case _:
            return next((path.name for path in list_manifests(folder) if _has_kubernetes_objects(folder, path)), "")


def _has_compose_key(data: bytes) -> bool:
    """Return whether YAML or JSON has `services` or `include` at its top level, even if it has syntax errors."""
    try:
        text = decode_file(data)
    except ValueError:
        # The deploy reports the encoding.
        text = data.decode(errors="replace")
    if _SERVICES.search(text) is not None:
        return True
    if not text.lstrip().startswith("{"):
        return False
    depth = 0
    for token in islice(_JSON_TOKEN.finditer(text), _MAX_JSON_TOKENS):
        if token.lastgroup == "key" and depth == 1:
            return True
        depth += (token.lastgroup == "open") - (token.lastgroup == "close")
    return False


def list_manifests(folder: BoundedProjectFolder) -> list[Path]:
    """List the folder's Kubernetes manifests, skipping hidden files (.gitlab-ci.yml) and files of other formats."""
    paths = sorted(path for path in folder.path.iterdir() if path.suffix in MANIFEST_ENDINGS and path.name[0] != ".")
    return [path for path in paths if not _is_non_kubernetes_file(folder, path)]


def _is_non_kubernetes_file(folder: BoundedProjectFolder, path: Path) -> bool:
    has_other_name = path.name in _PACKAGE_FILES or _OTHER_FORMAT_FILE_NAME.fullmatch(path.name) is not None
    return has_other_name and not _has_kubernetes_objects(folder, path)


def _has_kubernetes_objects(folder: BoundedProjectFolder, path: Path) -> bool:
    if path.is_dir():
        return True
    # No manifest may be that large, so it is the application's data.
    if folder.is_file_too_large(path.name) and is_buildable_application(folder):
        return False
    return _KIND.search(folder.read_for_search(path.name)) is not None


def _read_dot_env_variables(folder: BoundedProjectFolder) -> dict[str, str]:
    try:
        return read_project_variables(folder.path, None, folder.read)
    except ComposeError as error:
        raise DetectionError(str(error)) from None

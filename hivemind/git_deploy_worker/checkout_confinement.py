"""Reject paths in a stack's files that escape the Git checkout.

This is needed because the node reads the files with the daemon's permissions.
"""

import errno
import os
from pathlib import Path
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from api.formats.compose.loader.built_images import is_folder, is_remote_context
from api.formats.compose.loader.loading import Project
from api.formats.compose.loader.mounted_paths import is_local
from hivemind.deploying.errors import InvalidInput

HOME = Path("/nonexistent")
"""The fake home directory that ``~`` expands to."""
ESCAPES_CHECKOUT_MESSAGE = "leads out of the repository"


class ConfinedCheckout(Struct, frozen=True):
    """A Git checkout, with access restricted to its own files. `root` is absolute and contains no symlinks.

    Attributes:
        used: the paths that were read or required, whether or not they exist, and their symlink targets.
    """

    root: Path
    used: set[Path] = field(default_factory=set)

    def list_used_paths_outside(self, folder: Path) -> list[str]:
        """Return the used paths that are outside `folder`, relative to the checkout's root."""
        outside = (path for path in self.used if path.is_relative_to(self.root) and not path.is_relative_to(folder))
        return sorted({str(path.relative_to(self.root)) if str(path).isprintable() else "." for path in outside})

    def _record_used_path(self, path: Path | str) -> None:
        self.used.update((Path(os.path.abspath(path)), Path(os.path.realpath(path))))

    def contains_path(self, path: Path | str) -> bool:
        """Return whether `path` is inside the checkout after following symlinks. The path need not exist."""
        return "\0" not in str(path) and Path(os.path.realpath(path)).is_relative_to(self.root)

    def require_inside(self, place: str, path: Path | str) -> None:
        """Raise InvalidInput, naming the field `place`, if `path` is outside the checkout."""
        if not self.contains_path(path):
            raise InvalidInput(f"{place}: {ESCAPES_CHECKOUT_MESSAGE}")
        self._record_used_path(path)

    def read(self, path: Path) -> bytes:
        """Read a file in the checkout. Raises OSError, including PermissionError for a path outside it."""
        if not self.contains_path(path):
            raise PermissionError(errno.EACCES, ESCAPES_CHECKOUT_MESSAGE, str(path))
        self._record_used_path(path)
        return path.read_bytes()

    def confine_project_paths(self, project: Project, folder: Path) -> Project:
        """Check that a compose project's paths stay inside the checkout. Raises InvalidInput.

        Returns `project` with all mounted checkout paths marked as project files. Otherwise, the paths of an included
        project outside `folder` would be treated as host paths.
        """
        own = set(project.beside)
        for kind in ("secrets", "configs"):
            for name, item in project.document.get(kind, {}).items():
                if "file" in item:
                    self.require_inside(f"{kind}.{name}.file", item["file"])
        for name, service in project.document["services"].items():
            if service.get("build"):
                self._check_build_paths(f"services.{name}.build", service["build"])
            for i, mount in enumerate(service.get("volumes", ())):
                place, source = f"services.{name}.volumes[{i}]", Path(mount.get("source") or "/")
                if mount["type"] == "bind" and source.is_relative_to(HOME):
                    raise InvalidInput(f"{place}: `~` is not supported in a deploy from git; use an absolute path")
                if is_local(project, folder, mount) or (mount["type"] == "bind" and source.is_relative_to(self.root)):
                    self.require_inside(place, source)
                    own.add(source)
        return replace(project, beside=frozenset(own))

    def _check_build_paths(self, place: str, build: dict[str, Any]) -> None:
        context = build.get("context", ".")
        self._check_build_context_path(f"{place}.context", context)
        for name, value in (build.get("additional_contexts") or {}).items():
            if value and (is_folder(value) or not value.startswith(("service:", "docker-image:", "oci-layout:"))):
                self._check_build_context_path(f"{place}.additional_contexts.{name}", value)
        for _, _, path in (entry.partition("=") for entry in build.get("ssh") or ()):
            if path and not self.contains_path(path):
                raise InvalidInput(
                    f"{place}.ssh: {ESCAPES_CHECKOUT_MESSAGE}; pass the key in `build.secrets`, from a secret variable"
                )
        self.require_inside(f"{place}.dockerfile", Path(context, build.get("dockerfile") or "Dockerfile"))

    def _check_build_context_path(self, place: str, context: str) -> None:
        if is_remote_context(context):
            raise InvalidInput(f"{place}: expected a directory: add the other repository as a submodule")
        self.require_inside(place, context)

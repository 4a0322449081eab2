"""Build settings for a stack without a compose file. Each overrides a value that is otherwise auto-detected."""

import hashlib
import re
from collections.abc import Iterator
from typing import Literal

import msgspec
from msgspec import Struct

from consensus.model.secret_references import PREFIX

Method = Literal["dockerfile", "static", "node", "python", "php", "hugo"]
NOT_FOR_BUILDS = frozenset({"PORT", "PATH", "HOME", "USER", "NODE_ENV"})
"""Variables that are meant for the running service and would break a build."""
SECRETS_ARGUMENT = "HIVEMIND_BUILD_SECRETS"
"""The build argument that carries a keyed digest of the build secrets, so that they affect BuildKit's cache keys."""
VARIABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_COMMANDS = ("install_command", "build_command", "start_command")
_MAX_COMMAND_CHARS = 4000
"""A line of a Dockerfile has at most 64 KiB, and escaping may lengthen a character twelvefold."""
_MAX_PACKAGES = 100
_MAX_SECRETS = 40
_MAX_DISCARD_PATHS = 200
_PATH = re.compile(r"(?!.*/\.\.?(/|\Z))/.{0,299}")
_PACKAGE = re.compile(r"[a-z0-9][a-z0-9+.-]{0,98}[a-z0-9+]")
_FOLDER = re.compile(r"[\w@.][\w@.+/-]{0,199}", re.ASCII)


class DeployedBuild(Struct, frozen=True, kw_only=True):
    """The facts about a stack's generated project that its next build considers.

    Attributes:
        runtimes: the version of each runtime, such as Node. It stays until the project asks for another.
        volume_paths: the paths at which the service `web` has mounts, including secrets and config files.
    """

    runtimes: dict[str, str] = {}
    volume_paths: list[str] = []


class StackBuild(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How to build a project that has no compose file. Null values are detected automatically.

    Attributes:
        build_method: `dockerfile` uses the project's own Dockerfile. Setting any method also makes deploys ignore a
            compose file.
        install_command, build_command: shell commands. An empty command skips its step.
        start_command: the shell command of the service `web`.
        output_folder: the folder to serve as a static site, or the document root if the method is `php`.
        system_packages: Debian packages to install in the image that runs these commands.
        publish_server_code: whether a static site includes files that look like server code.
        ignore_env_file: whether deploys ignore the project's ``.env``, even if the project has a compose file.
        discard_paths: the paths in a PHP site's containers whose written files may be deleted. They do not affect
            the build.
        secrets: the variables to pass to the install and build steps as build secrets.
    """

    build_method: Method | None = None
    install_command: str | None = None
    build_command: str | None = None
    start_command: str | None = None
    output_folder: str | None = None
    system_packages: tuple[str, ...] = ()
    publish_server_code: bool = False
    ignore_env_file: bool = False
    discard_paths: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()

    @property
    def is_static_site(self) -> bool:
        """Whether the settings ask for a static site."""
        return self.build_method in ("static", "hugo") or (
            self.output_folder is not None and self.build_method != "php"
        )

    @property
    def digest(self) -> str:
        """A digest of the settings that affect the build, which generated files record. It is "" for the defaults."""
        built = msgspec.structs.replace(self, discard_paths=())
        return "" if built == StackBuild() else hashlib.sha256(msgspec.json.encode(built)).hexdigest()[:16]

    def list_differing_fields(self, other: StackBuild) -> list[str]:
        """Return the names of the fields that differ and affect the build."""
        names = (name for name in self.__struct_fields__ if name != "discard_paths")
        return [name for name in names if getattr(self, name) != getattr(other, name)]

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        for field in _COMMANDS:
            command = getattr(self, field) or ""
            if len(command) > _MAX_COMMAND_CHARS or "\0" in command:
                yield field, f"expected at most {_MAX_COMMAND_CHARS} characters, and no NUL"
            if PREFIX in command:
                yield field, "expected no secret reference, which would stay in the image; write $NAME instead"
        if self.start_command is not None and not self.start_command.strip():
            yield "start_command", "expected a command, such as 'node server.js'"
        if self.start_command is not None and self.is_static_site:
            other = "build_method" if self.output_folder is None else "output_folder"
            yield "start_command", f"a static site has none; unset either this or {other}"
        folder = self.output_folder
        if folder is not None and (not _FOLDER.fullmatch(folder) or ".." in folder.split("/")):
            yield "output_folder", f"expected a path in the project, such as apps/web/dist, got {folder[:80]!r}"
        if len(self.system_packages) > _MAX_PACKAGES:
            yield "system_packages", f"expected at most {_MAX_PACKAGES}"
        for name in [name for name in self.system_packages if not _PACKAGE.fullmatch(name)][:1]:
            yield "system_packages", f"expected the name of a Debian package, such as ffmpeg, got {name[:80]!r}"
        if len(self.discard_paths) > _MAX_DISCARD_PATHS:
            yield "discard_paths", f"expected at most {_MAX_DISCARD_PATHS}"
        for path in [path for path in self.discard_paths if not (_PATH.fullmatch(path) and path.isprintable())][:1]:
            yield "discard_paths", f"expected a path in the container, such as /app/thumbnails, got {path[:80]!r}"
        if len(self.secrets) > _MAX_SECRETS:
            yield "secrets", f"expected at most {_MAX_SECRETS}"
        for name in self.secrets[:_MAX_SECRETS]:
            if name in NOT_FOR_BUILDS or name == SECRETS_ARGUMENT:
                yield "secrets", f"builds never get {name}, because they set it themselves"
            elif not VARIABLE_NAME.fullmatch(name) or len(name) > 64:
                yield "secrets", f"expected at most 64 letters, digits and underscores, got {name[:80]!r}"

"""The build recipe that detection produces for an application, and helpers for generating Dockerfiles."""

import json
import posixpath
import re
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import Any

from msgspec import Struct

from api.formats.compose.loader.built_images import GENERATED_MARKER
from api.formats.compose.loader.file_digests import FileDigests
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from consensus.model.build_settings import BaseImages
from consensus.model.stack_build_settings import DeployedBuild, Method, StackBuild

DEFAULT_DOCKERIGNORE = """\
**/.git
**/.env
**/.env.local
**/.env.*.local
**/node_modules
**/__pycache__
**/.venv
/venv
/.next
/.nuxt
"""
"""Patterns excluded from a generated Dockerfile's build context, in addition to those in ``.dockerignore``."""
KEEPS_ENV_FILE = "# The framework reads .env, so the image has that file."
"""The line of a generated Dockerfile that exempts the project's own ``.env`` from `DEFAULT_DOCKERIGNORE`."""
OWNER = "1000:1000"
"""The user and group that the application runs as. Numeric, so that the base image needs no such account."""
COPY_ALL = f"COPY --chown={OWNER} . ."
_MAX_COMMAND_CHARS = 128 * 1024
"""Linux's limit on the length of one program argument."""
_PLAIN_PATH = re.compile(r"[\w@.][\w@.+ /-]*")
_PORT_FLAG = re.compile(r"(?:(?:--port|\s-p|\bPORT)[= ]|(?:0\.0\.0\.0|\[::\]|\s|=):)([0-9]{2,5})\b")


class DetectionInputs(Struct, frozen=True, kw_only=True):
    """The inputs to build detection, apart from the project's files.

    Attributes:
        processes: the Procfile's commands, keyed by process name.
        arguments: the names of the variables that the build step receives.
        secrets: the names of the build secrets, which the install step also receives.
        build: the stack's build settings. Their start command is included in `processes`.
        set_command: the CLI command for changing the build settings, without flags.
        variables: the names of the variables that the services get with a value.
    """

    images: BaseImages
    processes: dict[str, str]
    arguments: Collection[str]
    secrets: tuple[str, ...] = ()
    build: StackBuild = StackBuild()
    set_command: str = "hivemind set web"
    stack: str = ""
    variables: Collection[str] = ()
    deployed: DeployedBuild = DeployedBuild()

    def format_suggested_command(self, flags: str) -> str:
        """Format the CLI command that changes a build setting with `flags`, in backticks, for use in a message."""
        return f"`{self.set_command} {flags}`"


class BuildRecipe(Struct, frozen=True, kw_only=True):
    """How to build and start an application.

    Attributes:
        summary: a human-readable description, such as ``Node 24 with pnpm``.
        dockerfile: the generated Dockerfile; "" if the folder has its own.
        arguments: the build arguments that the Dockerfile declares.
        starts_web: whether the image's command is the web process. Otherwise, the Procfile defines the processes.
        secrets: the build secrets that the Dockerfile mounts.
        install_command, build_command, start_command, output_folder: the detected or configured values; None if the
            method has none.
        framework: the PHP framework, if any.
        is_saved_php: whether the folder's own Dockerfile starts with the first line of one generated for PHP.
    """

    method: Method
    summary: str
    dockerfile: str = ""
    port: int
    arguments: tuple[str, ...] = ()
    starts_web: bool = True
    warnings: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()
    install_command: str | None = None
    build_command: str | None = None
    start_command: str | None = None
    output_folder: str | None = None
    framework: str = ""
    is_saved_php: bool = False
    file_digests: FileDigests = FileDigests()

    def to_build_settings(self) -> StackBuild:
        """Return the recipe's values that build settings can override. Long commands are truncated."""
        names = ("install_command", "build_command", "start_command", "output_folder")
        texts: dict[str, Any] = {name: text[:4000] for name in names if (text := getattr(self, name)) is not None}
        return StackBuild(build_method=self.method, **texts)


def choose_dockerignore(dockerfile: str) -> str:
    """Return the patterns to exclude from a generated Dockerfile's build context."""
    keeps_env_file = dockerfile.partition("\n")[2].startswith(KEEPS_ENV_FILE)
    patterns = DEFAULT_DOCKERIGNORE.replace("**/.env\n", "*/**/.env\n") if keeps_env_file else DEFAULT_DOCKERIGNORE
    # A project's .dockerignore may be for an image that needs no installation.
    return patterns + "!/composer.json\n!/composer.lock\n" * ("libapache2-mod-php" in dockerfile)


def choose_base_image(template: str, version: str, *, needs_tools: bool = False) -> str:
    """Return the base image for `version`, using the full variant instead of the slim one if `needs_tools`.

    Slim images lack a compiler, git and the OpenSSL library.
    """
    image = template.replace("{version}", version)
    return image.removesuffix("-slim") if needs_tools else image


def make_non_root_user_steps(*folders: str) -> list[str]:
    """Return the instructions that switch to a non-root user in /app. That user also owns `folders`."""
    owned = " ".join(("/app", "/home/app", *folders))
    # libpq and other libraries fail if they cannot look up the user's name.
    account = "grep -qs :x:1000: /etc/passwd || echo app:x:1000:1000::/home/app:/bin/sh >> /etc/passwd"
    return [
        f"RUN mkdir -p {owned} && chown {OWNER} {owned} && ({account})",
        "ENV HOME=/home/app USER=app",
        f"USER {OWNER}",
        "WORKDIR /app",
    ]


def make_copy_instructions(names: Iterable[str], folders: Iterable[str] = ()) -> Iterator[str]:
    """Yield the instructions that copy these files and folders to the same paths."""
    groups: dict[str, list[str]] = {}
    for name in dict.fromkeys(names):
        groups.setdefault(posixpath.dirname(name), []).append(name)
    for target, sources in (*groups.items(), *((name, [name]) for name in folders)):
        yield f"COPY --chown={OWNER} {json.dumps([*sources, f'./{target}/' if target else './'], ensure_ascii=False)}"


def is_safe_copy_path(name: str) -> bool:
    """Return whether `name` stays inside the folder and has no characters that COPY treats specially."""
    return bool(_PLAIN_PATH.fullmatch(name)) and ".." not in name.split("/")


def make_shell_argv(script: str) -> list[str]:
    """Return the argv that runs a shell command. A single program is run with `exec`, so that it gets signals.

    Raises DetectionError.
    """
    if len(script) > _MAX_COMMAND_CHARS:
        raise DetectionError(f"the command {script[:40]!r}…: expected at most {_MAX_COMMAND_CHARS >> 10} KiB")
    if not re.search(r"[;&|()`\n]|^\s*(exec|cd|export|source|\.)\s", script):
        script = f"exec env {script}" if re.match(r"\s*\w+=", script) else f"exec {script}"
    return ["sh", "-c", script]


def assemble_dockerfile(summary: str, lines: Iterable[str], port: int, command: list[str] | None) -> str:
    """Assemble a Dockerfile from `lines`, adding the header, the port and the start command."""
    start = [] if command is None else [f"CMD {json.dumps(command)}"]
    return "\n".join([f"{GENERATED_MARKER}: {summary}", *lines, f"ENV PORT={port}", f"EXPOSE {port}", *start, ""])


def parse_port(text: str) -> int | None:
    return int(text) if re.fullmatch("[0-9]{1,5}", text) and 0 < int(text) < 65536 else None


def find_port_in_command(command: str) -> int | None:
    """Return the fixed port in a command such as ``gunicorn -b :9000``."""
    found = _PORT_FLAG.search(command)
    return None if found is None else parse_port(found[1])


def join_names_truncated(names: Collection[str], limit: int = 5) -> str:
    """Join the first `limit` names for a message, and say how many more there are."""
    shown = ", ".join(name if name.isprintable() else repr(name) for name in islice(names, limit))
    return f"{shown} and {len(names) - limit} more" if len(names) > limit else shown


def read_version_file(folder: BoundedProjectFolder, name: str, tools: Collection[str]) -> str:
    """Return the first version in a file such as ``.nvmrc``, or that of one of `tools` in ``.tool-versions``."""
    lines = [words for line in folder.read_text(name).split("\n") if (words := line.partition("#")[0].split())]
    if name == ".tool-versions":
        lines = [words[1:] for words in lines if words[0] in tools and words[1:]]
    return lines[0][0] if lines else ""

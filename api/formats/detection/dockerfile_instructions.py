"""Generates the Dockerfile instructions for install commands, build commands and system packages.

Commands from the stack's settings are written in JSON form, so that their text cannot inject an instruction. Build
secrets are mounted as files and exported only to the step's shell, so they end up in no layer. BuildKit's cache ignores
the values of secrets, so each step that uses them is preceded by a build argument with their keyed digest.
"""

import json
import re
import shlex
from collections.abc import Collection, Sequence

from api.formats.detection.project_folder import BoundedProjectFolder
from api.formats.detection.recipe import DetectionInputs
from consensus.model.stack_build_settings import SECRETS_ARGUMENT

_SIMPLE_COMMAND = re.compile(r"[\w@=:,./+ -]*")
SOURCES_WARNING = "the install command may need the sources, so each edit reinstalls the dependencies"


def format_script_as_exec_form(script: str) -> str:
    """Return the JSON form of an instruction that runs a shell script."""
    # Some parsers would take `<<` for a here-document.
    return json.dumps(["sh", "-c", script]).replace("<<", "\\u003c\\u003c")


def make_run_instructions(command: str, inputs: DetectionInputs, *, is_trusted: bool = True) -> list[str]:
    """Return the instructions that run a shell command with the build secrets, or [] for an empty command.

    `is_trusted` says that Hivemind generated the command, so it needs no quoting.
    """
    if not command.strip():
        return []
    if not inputs.secrets:
        return [f"RUN {command if is_trusted else format_script_as_exec_form(command)}"]
    # `env=` would need Docker 27.3.
    mounts = " ".join(f"--mount=type=secret,id={name},uid=1000" for name in inputs.secrets)
    exports = " ".join(f'{name}="$(cat /run/secrets/{name})"' for name in inputs.secrets)
    return [f"ARG {SECRETS_ARGUMENT}", f"RUN {mounts} {format_script_as_exec_form(f'export {exports}; {command}')}"]


def make_file_step(text: str, path: str) -> str:
    """Return the instruction that writes a file. Here-documents would need a newer Dockerfile syntax."""
    quoted = " \\\n  ".join(map(shlex.quote, text.split("\n")))
    return f"RUN printf '%s\\n' \\\n  {quoted} > {path}"


def declare_arguments(inputs: DetectionInputs) -> list[str]:
    """Return the ARG instructions that pass the non-secret variables to later steps.

    They come after the install step, so that a changed value does not reinstall the dependencies.
    """
    return [f"ARG {name}" for name in sorted(inputs.arguments)]


def make_apt_install_step(names: Sequence[str]) -> list[str]:
    """Return the instruction that installs Debian packages. It needs root."""
    install = f"DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {' '.join(names)}"
    return [f"RUN apt-get update && {install} && rm -rf /var/lib/apt/lists/*"] if names else []


def needs_only_copied_files(
    folder: BoundedProjectFolder, command: str, installer: re.Pattern[str], copied: Collection[str]
) -> bool:
    """Return whether a command is a single call of `installer` that names no file besides the `copied` ones."""
    words = filter(None, re.split(r"[ =]", command))
    is_simple = _SIMPLE_COMMAND.fullmatch(command) and installer.match(command.strip())
    return bool(is_simple) and not any(word not in copied and (word[0] == "/" or folder.has(word)) for word in words)

"""Finds the port and the build arguments of a project's own Dockerfile."""

import posixpath
import re
from itertools import islice

from api.formats.compose.loader.built_images import GENERATED_MARKER, is_php_site
from api.formats.compose.web_ports import HTTP_PORTS
from api.formats.detection.procfile import WEB, has_only_workers
from api.formats.detection.project_folder import BoundedProjectFolder
from api.formats.detection.recipe import (
    BuildRecipe,
    DetectionInputs,
    find_port_in_command,
    join_names_truncated,
    parse_port,
)
from runtime.builds.dockerfile_parser import expand_variables, list_instructions

NAMES = ("Dockerfile", "dockerfile", "Containerfile")
_DEFAULT_PORT = 8080
_MAX_VALUE_CHARS = 100
"""Variable values are truncated to this length, since only ports matter and each use copies the value."""
_MAX_IMAGE_CHARS = 500
_PASSES_ARGUMENTS = re.compile(r"\$\{?[@*]")
_INITS = frozenset({"tini", "tini-static", "dumb-init", "catatonit", "env", "--", "-g", "-s"})
_ASSIGNMENT = re.compile(r"\b(\w++)=(\S+)")
_SECRET_ID = re.compile(r"[=,]id=(\w+)")
_SERVER_ON_80 = re.compile(r"(?:^|/)(?:nginx|httpd|caddy|wordpress)(?:[:@]|\Z)|(?:^|/)php:\S*apache")
_GENERATED_FOR_FRAMEWORK = re.compile(rf"{GENERATED_MARKER}: (Laravel|Symfony) on PHP")
"""The header of a saved Dockerfile, whose project must keep getting production's variables."""


def make_dockerfile_recipe(folder: BoundedProjectFolder, name: str, inputs: DetectionInputs) -> BuildRecipe:
    """Return a build recipe with the port and arguments of the existing Dockerfile `name`. Raises DetectionError."""
    text = folder.read_for_search(name)
    instructions, generated = list(list_instructions(text)), _GENERATED_FOR_FRAMEWORK.match(text)
    base, final = _resolve_last_stage(instructions)
    declared = [word.partition("=") for key, rest in instructions if key == "ARG" for word in rest.split()]
    known = {argument: default.strip("\"'")[:_MAX_VALUE_CHARS] for argument, _, default in declared if default}
    exposed: list[int] = []
    for key, rest in final:
        if key == "ENV":
            pairs = _ASSIGNMENT.findall(rest) if "=" in rest.partition(" ")[0] else [rest.partition(" ")[::2]]
            known |= {variable: expand_variables(value, known)[:_MAX_VALUE_CHARS] for variable, value in pairs}
        elif key == "EXPOSE":
            ports = (parse_port(word.removesuffix("/tcp")) for word in expand_variables(rest, known).split())
            exposed += filter(None, ports)
    command = " ".join(re.sub(r'[\[\]",]', "", rest) for key, rest in final if key in ("ENTRYPOINT", "CMD"))
    # A Procfile that is left over from another platform must not replace the image's own command.
    starts_web = bool(command) or not (WEB in inputs.processes or has_only_workers(inputs.processes))
    if inputs.build.start_command is not None:
        starts_web, command = False, ""
    mounts = " ".join(rest for key, rest in instructions if key == "RUN" and "type=secret" in rest)
    mounted = set(_SECRET_ID.findall(mounts))
    own = parse_port(known.get("PORT", ""))
    port = next((each for each in (own, *HTTP_PORTS, *exposed) if each in exposed), None) or own
    port = port or find_port_in_command(command or inputs.processes.get(WEB, ""))
    port = port or (80 if _SERVER_ON_80.search(base[:_MAX_IMAGE_CHARS]) else None)
    warning = f"{name} has no EXPOSE, so the service must listen on $PORT, which is {_DEFAULT_PORT} unless you set it"
    return BuildRecipe(
        method="dockerfile",
        summary=name,
        framework="" if generated is None else generated[1],
        is_saved_php=is_php_site(text),
        port=port or _DEFAULT_PORT,
        arguments=tuple(dict.fromkeys(argument for argument, _, _ in declared if argument.isidentifier())),
        starts_web=starts_web,
        secrets=tuple(name for name in inputs.secrets if name in mounted),
        start_command=None if starts_web else inputs.processes.get(WEB),
        warnings=(*([] if port else [warning]), *_warn_about_entrypoint(folder, final, inputs)),
    )


def _warn_about_entrypoint(
    folder: BoundedProjectFolder, instructions: list[tuple[str, str]], inputs: DetectionInputs
) -> list[str]:
    """Return a warning unless the image's ENTRYPOINT evidently runs the commands of the Procfile.

    The entrypoint is not replaced, because that would skip its setup, such as switching to another user.
    """
    entrypoint = next((rest for key, rest in reversed(instructions) if key == "ENTRYPOINT"), "[]")
    names = [name for name in inputs.processes if name != WEB]
    programs = {posixpath.basename(word) for word in re.findall(r'"([^"]*)"', entrypoint)} - _INITS
    if entrypoint.startswith("[") and names:
        scripts = (name for name in folder.walk(3) if posixpath.basename(name) in programs)
        if not programs or any(_PASSES_ARGUMENTS.search(folder.read_for_search(name)) for name in islice(scripts, 10)):
            return []
    warning = (
        f"the Procfile's commands for {join_names_truncated(names)} are only arguments of ENTRYPOINT"
        f" {entrypoint[:100]}, which"
        ' may ignore them: use CMD instead, or an entrypoint script that ends with `exec "$@"`'
    )
    return [warning] if names else []


def _resolve_last_stage(instructions: list[tuple[str, str]]) -> tuple[str, list[tuple[str, str]]]:
    """Return the last stage's base image and its instructions, preceded by those of the stages that it extends."""
    stages: list[tuple[str, str, list[tuple[str, str]]]] = []
    for key, rest in instructions:
        if key == "FROM":
            words = [word for word in rest.lower().split() if not word.startswith("--")] or [""]
            stages.append((words[2] if len(words) == 3 else "", words[0], []))
        elif stages:
            stages[-1][2].append((key, rest))
    _, base, final = stages.pop() if stages else ("", "", [])
    parts = [final]
    for name, parent, own in reversed(stages):
        if name == base:
            base = parent
            parts.append(own)
    return base, [instruction for part in reversed(parts) for instruction in part]

"""Generate a compose file for an application folder that has none, by detecting how to build it."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import asdict

from consensus.model.stack_build import StackBuild
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.stack_inputs import StackInputs

if TYPE_CHECKING:
    from api.formats.detection.generation import GeneratedProject


def is_application_folder(folder: Path) -> bool:
    """Return whether a folder without a compose file can be built. Raises InvalidInput."""
    from api.formats.detection.folder import Folder
    from api.formats.detection.generation import is_application

    try:
        return is_application(Folder(folder))
    except OSError as error:
        raise InvalidInput(f"{error.filename}: {error.strerror}") from None


def generate_compose_project(
    stack: str,
    folder: Path,
    read: Callable[[Path], bytes],
    inputs: StackInputs,
    variables: Mapping[str, str],
    git_secrets: Collection[str] = (),
) -> GeneratedProject:
    """Generate the compose file for an application folder. Raises InvalidInput.

    `variables` are passed to the services in addition to the stack's variables and those in ``.env``. `git_secrets`
    names the variables whose values a Git-deployed stack reads from secrets. Builds treat those variables as if they
    came from ``.env``.
    """
    from api.formats.compose.loader.errors import ComposeError
    from api.formats.compose.loader.loading import read_project_variables
    from api.formats.detection.folder import DetectionError, Folder
    from api.formats.detection.generation import generate_project

    try:
        env_files: list[Path] | None = [] if inputs.build.ignore_env_file else None
        of_file = read_project_variables(folder, env_files, read, {**variables, **inputs.variables})
        passed_on = variables.keys() - inputs.variables.keys()
        own = {name: text for name, text in inputs.variables.items() if name not in git_secrets}
        others = {**of_file, **variables, **inputs.variables}
        return generate_project(
            Folder(folder, read),
            inputs.base_images,
            own,
            others,
            passed_on,
            settings=inputs.build,
            secrets=inputs.build_secrets,
            stack=stack,
        )
    except (ComposeError, DetectionError) as error:
        raise InvalidInput(str(error)) from None
    except OSError as error:
        raise InvalidInput(f"{error.filename}: {error.strerror}") from None


def describe_detected_settings(stack: str, generated: GeneratedProject, settings: StackBuild) -> list[str]:
    """Return lines that show the build settings, whether each was detected or set, and how to correct them."""
    from api.formats.detection.generation import format_build_settings_command

    recipe, port = generated.recipe, generated.port
    lines = [f"detected: {recipe.summary}{'' if port is None else f'; service web listens on port {port}'}"]
    for field, value in asdict(recipe.to_build_settings()).items():
        if isinstance(value, str):
            origin = "detected" if getattr(settings, field) is None else "set"
            lines.append(f"  --{field.replace('_', '-')} {shlex.quote(value[:200])} ({origin})")
    lines += [f"  --system-package {name} (set)" for name in settings.system_packages]
    lines += [f"  build secrets: {', '.join(recipe.secrets)}"] * bool(recipe.secrets)
    return [
        *lines,
        f"  to correct a value, give its flag to `{format_build_settings_command(stack)}`, and deploy again",
    ]


def advise_failed_build(stack: str, generated: GeneratedProject) -> str:
    """Return a hint that lists the variables withheld from a failed build, or "" if there are none."""
    from api.formats.detection.generation import format_build_secret_command
    from api.formats.detection.recipe import join_names

    advice = f"if it needs one, run `{format_build_secret_command(stack)} NAME`"
    return f"the build did not get {join_names(generated.withheld, 30)}; {advice}" if generated.withheld else ""


def explain_missing_databases(stack: str, folder: Path, unset: Collection[str]) -> list[str]:
    """Return a warning for each `unset` database URL variable that the application's code reads."""
    from api.formats.detection.database_use import find_database_variables
    from api.formats.detection.folder import Folder
    from consensus.model.missing_database import URL_ENGINES, advise_adding_database

    found = find_database_variables(Folder(folder)) if unset else {}
    # Code often accepts several names for one database.
    provided = {URL_ENGINES[name] for name in found if name not in unset}
    return [
        f"{file} reads {name}, which is not set; {advise_adding_database(stack, name)}"
        for name, file in found.items()
        if URL_ENGINES[name] not in provided
    ]


def reject_chart_or_manifests(folder: Path) -> None:
    """Raise InvalidInput if the folder holds a Helm chart or Kubernetes manifests, which need other commands."""
    from api.formats.detection.folder import DetectionError, Folder
    from api.formats.detection.formats import detect_format

    try:
        kind = detect_format(Folder(folder))
    except (DetectionError, OSError) as error:
        raise InvalidInput(str(error)) from None
    if kind == "helm":
        raise InvalidInput("this directory has a chart, and no compose.yaml: use `hivemind helm install NAME .`")
    if kind == "kubernetes" and not is_application_folder(folder):
        raise InvalidInput("this directory has manifests, and no compose.yaml: use `hivemind apply -f .`")


def list_env_file_warnings(stack: str, values: Mapping[str, str], names: Collection[str]) -> list[str]:
    """Return the warning that lists the variables which a deploy takes from ``.env``."""
    from api.formats.detection.generation import warn_about_env_file

    return warn_about_env_file(values, names, stack)


def list_dev_compose_warnings(
    folder: Path, read: Callable[[Path], bytes], files: Sequence[Path], document: Mapping[str, Any], command: str
) -> list[str]:
    """Return warnings if the compose `files`, loaded as `document`, appear to be meant for development.

    `command` is the CLI command that the warnings suggest for deploying the folder's application instead.
    """
    from api.formats.detection import candidates
    from api.formats.detection.folder import Folder

    unused = candidates.find_unused_application(Folder(folder, read), document)
    return [
        *candidates.warn_of_unused_application(unused, "the compose file", f"`{command}`"),
        *candidates.warn_of_development_servers(document),
        *candidates.warn_of_production_file(Folder(folder, read), files),
    ]

"""Generate a compose file for an application folder that has none, by detecting how to build it."""

import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import asdict

from consensus.model.stack_build_settings import StackBuild
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.stack_inputs import StackVariablesResponse
lazy from api.compose_syntax.errors import ComposeError
lazy from api.formats.compose.loader.loading import read_project_variables
lazy from api.formats.detection import development_setup_warnings
lazy from api.formats.detection.compose_generation import (
    GeneratedProject,
    adapt_env_file,
    format_build_secret_command,
    format_build_settings_command,
    generate_project,
    warn_about_env_file,
)
lazy from api.formats.detection.formats import detect_format
lazy from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
lazy from api.formats.detection.recipe import join_names_truncated
lazy from api.formats.detection.recipe_choice import is_buildable_application
lazy from api.formats.detection.source_variables import find_database_url_variables
lazy from consensus.model.database_connection_errors import URL_ENGINES, advise_adding_database


def is_application_folder(folder: Path) -> bool:
    """Return whether a folder without a compose file can be built. Raises InvalidInput."""
    try:
        return is_buildable_application(BoundedProjectFolder(folder))
    except OSError as error:
        raise InvalidInput(f"{error.filename}: {error.strerror}") from None


def read_generated_env_file(
    path: Path, settings: StackBuild, read: Callable[[Path], bytes], decrypt: Callable[[Path, bytes], bytes]
) -> bytes:
    """Return the ``.env`` at `path` as the services of its folder's application get it. Raises OSError."""
    data = decrypt(path, stored := read(path))
    return adapt_env_file(BoundedProjectFolder(path.parent, read), settings, data, is_encrypted=data != stored)


def generate_compose_project(
    stack: str,
    folder: Path,
    read: Callable[[Path], bytes],
    inputs: StackVariablesResponse,
    variables: Mapping[str, str],
    git_secrets: Collection[str] = (),
) -> GeneratedProject:
    """Generate the compose file for an application folder. Raises InvalidInput.

    `variables` are passed to the services in addition to the stack's variables and those in ``.env``. `git_secrets`
    names the variables whose values a Git-deployed stack reads from secrets. Builds treat those variables as if they
    came from ``.env``.
    """
    try:
        env_files: list[Path] | None = [] if inputs.build.ignore_env_file else None
        of_file = read_project_variables(folder, env_files, read, {**variables, **inputs.variables})
        passed_on = variables.keys() - inputs.variables.keys()
        own = {name: text for name, text in inputs.variables.items() if name not in git_secrets}
        others = {**of_file, **variables, **inputs.variables}
        return generate_project(
            BoundedProjectFolder(folder, read),
            inputs.base_images,
            own,
            others,
            passed_on,
            settings=inputs.build,
            secrets=inputs.build_secrets,
            stack=stack,
            deployed=inputs.deployed,
        )
    except (ComposeError, DetectionError) as error:
        raise InvalidInput(str(error)) from None
    except OSError as error:
        raise InvalidInput(f"{error.filename}: {error.strerror}") from None


def describe_detected_settings(stack: str, generated: GeneratedProject, settings: StackBuild) -> list[str]:
    """Return lines that show the build settings, whether each was detected or set, and how to correct them."""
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


def hint_variables_withheld_from_build(stack: str, generated: GeneratedProject) -> str:
    """Return a hint that lists the variables withheld from a failed build, or "" if there are none."""
    advice = f"if it needs one, run `{format_build_secret_command(stack)} NAME`"
    return (
        f"the build did not get {join_names_truncated(generated.withheld, 30)}; {advice}" if generated.withheld else ""
    )


def warn_of_unset_database_urls(stack: str, folder: Path, unset: Collection[str]) -> list[str]:
    """Return a warning for each `unset` database URL variable that the application's code reads."""
    found = find_database_url_variables(BoundedProjectFolder(folder)) if unset else {}
    # Code often accepts several names for one database.
    provided = {URL_ENGINES[name] for name in found if name not in unset}
    return [
        f"{file} reads {name}, which is not set; {advise_adding_database(stack, name)}"
        for name, file in found.items()
        if URL_ENGINES[name] not in provided
    ]


def reject_chart_or_manifests(folder: Path) -> None:
    """Raise InvalidInput if the folder holds a Helm chart or Kubernetes manifests, which need other commands."""
    try:
        kind = detect_format(BoundedProjectFolder(folder))
    except (DetectionError, OSError) as error:
        raise InvalidInput(str(error)) from None
    if kind == "helm":
        raise InvalidInput("this directory has a chart, and no compose.yaml: use `hivemind helm install NAME .`")
    if kind == "kubernetes" and not is_application_folder(folder):
        raise InvalidInput("this directory has manifests, and no compose.yaml: use `hivemind apply -f .`")


def list_env_file_warnings(stack: str, values: Mapping[str, str], names: Collection[str]) -> list[str]:
    """Return the warning that lists the variables which a deploy takes from ``.env``."""
    return warn_about_env_file(values, names, stack)


def list_dev_compose_warnings(
    folder: Path, read: Callable[[Path], bytes], files: Sequence[Path], document: Mapping[str, Any], command: str
) -> list[str]:
    """Return warnings if the compose `files`, loaded as `document`, appear to be meant for development.

    `command` is the CLI command that the warnings suggest for deploying the folder's application instead.
    """
    unused = development_setup_warnings.find_undeployed_application(BoundedProjectFolder(folder, read), document)
    return [
        *development_setup_warnings.warn_of_undeployed_application(unused, "the compose file", f"`{command}`"),
        *development_setup_warnings.warn_of_development_servers(document),
        *development_setup_warnings.warn_of_unused_production_file(BoundedProjectFolder(folder, read), files),
    ]

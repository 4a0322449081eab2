"""Generates a compose file for an application that has none, so that it can be handled like any other stack."""

import re
from collections.abc import Collection, Mapping
from typing import Any

import yaml
from msgspec import Struct

from api.formats.compose.loader.built_images import (
    GENERATED_MARKER,
    PUBLIC_PREFIXES,
    SAVED_PHP_SUMMARY,
    format_build_settings_line,
)
from api.formats.compose.loader.file_digests import format_file_digests_line
from api.formats.detection.php_frameworks import override_development_mode
from api.formats.detection.procfile import RELEASE, WEB, read_procfile
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe import BuildRecipe, DetectionInputs, join_names_truncated, make_shell_argv, parse_port
from api.formats.detection.recipe_choice import choose_recipe, find_dockerfile
from api.formats.detection.runtime_versions import warn_of_end_of_life
from consensus.model.build_settings import BaseImages
from consensus.model.database_variables import FALLBACK_PREFIX, omit_database_variables
from consensus.model.secret_references import REFERENCE
from consensus.model.stack_build_settings import (
    NOT_FOR_BUILDS,
    SECRETS_ARGUMENT,
    VARIABLE_NAME,
    DeployedBuild,
    StackBuild,
)

_DEVELOPMENT_MODE = re.compile(
    r"(?:\w{0,60}_)?(?:(?:ENV|ENVIRONMENT|MODE|STAGE)=(?:dev|development|local|debug)|DEBUG=(?:1|true|yes|on))",
    re.IGNORECASE,
)
_MAX_NAMED_VARIABLES = 100


class GeneratedProject(Struct, frozen=True, kw_only=True):
    """The compose file generated for an application, with the build recipe that it uses.

    Attributes:
        port: the web service's port; None if the application has no web process.
        withheld: the stack variables that no build step receives.
    """

    recipe: BuildRecipe
    compose: str
    services: list[str]
    port: int | None
    warnings: list[str]
    withheld: list[str]


def generate_project(
    folder: BoundedProjectFolder,
    images: BaseImages,
    stack_variables: Mapping[str, str] = {},
    other_variables: Mapping[str, str] = {},
    passed_on: Collection[str] = (),
    *,
    settings: StackBuild = StackBuild(),  # noqa: B008
    secrets: Collection[str] = (),
    stack: str = "",
    deployed: DeployedBuild = DeployedBuild(),  # noqa: B008
) -> GeneratedProject:
    """Detect how to build the application in `folder`, and generate its compose file.

    Raises DetectionError and OSError.

    Args:
        stack_variables: the variables in the stack's settings, with references in place of secret values.
        other_variables: the variables from ``.env`` and from a git-deployed stack's secrets. Builds receive only the
            public ones.
        passed_on: the variables of the loader's environment that are passed to the services.
        secrets: the names in `settings.secrets` that have a value.
        stack: the stack's name, for the commands that messages suggest.
    """
    urls = {name.removeprefix(FALLBACK_PREFIX) for name in stack_variables if name.startswith(FALLBACK_PREFIX)}
    stack_variables = omit_database_variables(stack_variables)
    variables = {**other_variables, **stack_variables}
    secret = {name for name, text in stack_variables.items() if REFERENCE.search(text)}
    public = {name for name in variables if name.startswith(PUBLIC_PREFIXES)}
    usable = {name for name in {*stack_variables, *public} - secret if VARIABLE_NAME.fullmatch(name)}
    processes = {} if settings.is_static_site and not find_dockerfile(folder, settings) else read_procfile(folder)
    inputs = DetectionInputs(
        images=images,
        processes=processes | ({} if settings.start_command is None else {WEB: settings.start_command}),
        arguments=usable - NOT_FOR_BUILDS - {*secrets, SECRETS_ARGUMENT},
        secrets=tuple(sorted(secrets)),
        build=settings,
        set_command=format_build_settings_command(stack),
        stack=stack,
        variables={*urls, *(name for name, text in variables.items() if text)},
        deployed=deployed,
    )
    recipe = choose_recipe(folder, inputs)
    port = parse_port(variables.get("PORT") or str(recipe.port))
    if port is None:
        raise DetectionError("the variable PORT: expected a number from 1 to 65535")
    wanted = recipe.arguments if recipe.method == "dockerfile" else () if recipe.method == "python" else public
    remedy = "mount it as a build secret" if recipe.method == "dockerfile" else "pass it as a build secret"
    warnings = [
        f"{name} is secret, so the build does not get it; {remedy}, with `{format_build_secret_command(stack)} {name}`"
        for name in sorted(secret.intersection(wanted).difference(secrets))
    ]
    warnings += _warn_about_unused_settings(folder, recipe, inputs)
    warnings += warn_of_end_of_life(recipe.summary)
    of_file = {name for name, text in other_variables.items() if not REFERENCE.search(text)}
    if recipe.build_command and (lacking := sorted(of_file - {*stack_variables, *public, *secrets, *NOT_FOR_BUILDS})):
        warnings.append(
            f"the build does not get {join_names_truncated(lacking)} from .env, which may hold secrets;"
            " if it needs one, save"
            " that with `hivemind env set`"
        )

    arguments = [name for name in recipe.arguments if name not in {*secret, *secrets, SECRETS_ARGUMENT}]
    document = _make_compose_document(recipe, inputs, arguments, passed_on)
    text = yaml.dump(document, Dumper=_BlockStyleDumper, sort_keys=False, allow_unicode=True, width=10_000)
    text += format_file_digests_line(recipe.file_digests)
    known = {*stack_variables, *urls}
    known |= {name for name, value in omit_database_variables(variables).items() if REFERENCE.search(value)}
    has_steps = recipe.method == "dockerfile" or recipe.install_command is not None
    summary = SAVED_PHP_SUMMARY if recipe.is_saved_php else recipe.summary
    return GeneratedProject(
        recipe=recipe,
        compose=f"{GENERATED_MARKER}: {summary}\n{format_build_settings_line(settings)}{text}",
        services=list(document["services"]),
        port=port if WEB in document["services"] else None,
        warnings=[*recipe.warnings, *warnings],
        withheld=sorted(known - {*arguments, *recipe.secrets, *NOT_FOR_BUILDS, "SOPS_AGE_KEY"}) if has_steps else [],
    )


def _make_compose_document(
    recipe: BuildRecipe, inputs: DetectionInputs, arguments: list[str], passed_on: Collection[str]
) -> dict[str, Any]:
    """Return the compose project that builds `recipe` with `arguments`, and has a service for each process."""
    build: dict[str, Any] = {"context": "."}
    if recipe.dockerfile:
        build["dockerfile_inline"] = _escape_dollars(recipe.dockerfile)
    elif recipe.summary == "Containerfile":
        build["dockerfile"] = recipe.summary
    if arguments or recipe.secrets:
        build["args"] = arguments + [f"{SECRETS_ARGUMENT}=1"] * bool(recipe.secrets)
    if recipe.secrets:
        build["secrets"] = list(recipe.secrets)
    own_port = f"${{PORT:-{recipe.port}}}"
    shared: dict[str, Any] = {
        "build": build,
        "env_file": [{"path": ".env", "required": False}],
        "environment": {**dict.fromkeys(sorted(passed_on)), "PORT": own_port},
    }
    # As PID 1, a program ignores SIGTERM unless it handles the signal. Other images may have their own init.
    shared |= {"init": True} if recipe.method in ("node", "python", "php") else {}
    commands = {name: list(map(_escape_dollars, make_shell_argv(text))) for name, text in inputs.processes.items()}
    services: dict[str, dict[str, Any]] = {WEB: dict(shared)} if recipe.starts_web else {}
    services |= {name: {**shared, "command": command} for name, command in commands.items() if name not in services}
    for name, service in services.items():
        service["restart"] = "no" if name == RELEASE else "unless-stopped"
        if name != RELEASE and RELEASE in services:
            service["depends_on"] = {RELEASE: {"condition": "service_completed_successfully"}}
    if WEB in services:
        services[WEB]["expose"] = [own_port]
    document: dict[str, Any] = {"services": services}
    if recipe.secrets:
        document["secrets"] = {name: {"environment": name} for name in recipe.secrets}
    return document


def adapt_env_file(folder: BoundedProjectFolder, settings: StackBuild, data: bytes, *, is_encrypted: bool) -> bytes:
    """Return the contents of ``.env`` as the services of a generated project get them.

    Symfony's image has the file, because the framework gives it the lowest precedence. Laravel's is a developer's own.
    """
    if not (data and folder.has("composer.json")):
        return data
    try:
        framework = generate_project(folder, BaseImages(), settings=settings).recipe.framework
    except DetectionError, OSError:
        return data  # The generation that follows reports it.
    if framework == "Symfony" and not is_encrypted:
        return b""
    return override_development_mode(data) if framework == "Laravel" else data


def format_build_settings_command(stack: str) -> str:
    """Return the CLI command for changing a stack's build settings, to which the caller appends flags."""
    return f"hivemind set web -n {stack}" if stack else "hivemind set web"


def format_build_secret_command(stack: str) -> str:
    """Return the CLI command for making variables build secrets, to which the caller appends their names."""
    return f"hivemind env set -n {stack} --build" if stack else "hivemind env set --build"


def _warn_about_unused_settings(
    folder: BoundedProjectFolder, recipe: BuildRecipe, inputs: DetectionInputs
) -> list[str]:
    build, warnings = inputs.build, []
    is_used = {
        "install_command": recipe.install_command is not None,
        "build_command": recipe.build_command is not None or not build.build_command,
        "system_packages": recipe.install_command is not None,
        "output_folder": recipe.output_folder is not None,
    }
    if unused := [name for name in build.list_differing_fields(StackBuild()) if not is_used.get(name, True)]:
        reason = "a site without a build command has no such steps"
        if recipe.method == "dockerfile":
            reason = (
                f"{recipe.summary} is built as written;"
                f" {inputs.format_suggested_command('--build-method METHOD')} replaces it"
            )
        warnings.append(f"the build ignores the settings {', '.join(unused)}: {reason}")
    if recipe.method == "dockerfile":
        warnings += [
            f"{recipe.summary} does not use the build secret {name}; add `--mount=type=secret,id={name}` to a RUN step"
            for name in inputs.secrets
            if name not in recipe.secrets
        ]
    elif build.is_static_site and folder.has("Procfile"):
        warnings.append("the settings ask for a static site, so the Procfile is ignored")
    return warnings


def warn_about_env_file(values: Mapping[str, str], names: Collection[str], stack: str = "") -> list[str]:
    """Return a warning that lists the variables taken from ``.env``, since that file is often for local use."""
    listed = join_names_truncated(sorted(names), _MAX_NAMED_VARIABLES)
    modes = join_names_truncated(
        [name for name in sorted(names) if _DEVELOPMENT_MODE.fullmatch(f"{name}={values[name]}")]
    )
    risk = f", and by {modes} it runs in development mode, which can show visitors its settings" if modes else ""
    advice = (
        f"`hivemind env set` overrides them, and `{format_build_settings_command(stack)} --ignore-env-file`"
        " ignores the file"
    )
    return [f"the deploy takes {listed} from .env{risk}; {advice}"] if names else []


def _escape_dollars(text: str) -> str:
    return text.replace("$", "$$")


class _BlockStyleDumper(yaml.SafeDumper):
    """YAML dumper that writes multi-line strings as blocks, so that the inline Dockerfile is readable."""


def _represent_yaml_string(dumper: _BlockStyleDumper, text: str) -> yaml.ScalarNode:
    # YAML has further line breaks, such as U+0085, which only double quotes preserve.
    style = '"' if not text.replace("\n", "").isprintable() else "|" if "\n" in text else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)


_BlockStyleDumper.add_representer(str, _represent_yaml_string)

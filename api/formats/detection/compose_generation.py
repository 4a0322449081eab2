"""Generates a compose file for an application that has none, so that it can be handled like any other stack."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

import yaml
from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.loader.built_images import GENERATED_MARKER, PUBLIC_PREFIXES, format_build_settings_line
from api.formats.compose.loader.loading import FILE_NAMES
from api.formats.detection import dockerfile, python_install, static_site
from api.formats.detection.nodejs_recipe import make_node_recipe
from api.formats.detection.procfile import RELEASE, WEB, read_procfile
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.python_recipe import make_python_recipe
from api.formats.detection.recipe import BuildRecipe, DetectionInputs, join_names_truncated, make_shell_argv, parse_port
from consensus.model.build_settings import BuildSettings
from consensus.model.database_variables import FALLBACK_PREFIX, omit_database_variables
from consensus.model.secret_references import REFERENCE
from consensus.model.stack_build_settings import NOT_FOR_BUILDS, SECRETS_ARGUMENT, VARIABLE_NAME, StackBuild

_PYTHON_PROJECTS = (*python_install.MANIFESTS, "manage.py")
_PYTHON_SCRIPTS = ("main.py", "app.py", "server.py")
_OTHER_LANGUAGES = {
    "go.mod": "Go",
    "Cargo.toml": "Rust",
    "Gemfile": "Ruby",
    "_config.yml": "Jekyll",
    "hugo.toml": "Hugo",
    "composer.json": "PHP",
    ".php": "PHP",
    "pom.xml": "Java",
    "build.gradle": "Java",
    "build.gradle.kts": "Kotlin",
    "mix.exs": "Elixir",
    "deno.json": "Deno",
    ".csproj": ".NET",
}
"""Unsupported languages, keyed by file name suffix.

Serving such a folder as a static site would publish its source code.
"""
_WEAK_LANGUAGE_HINTS = {
    "hugo.yaml": "Hugo",
    "hugo.json": "Hugo",
    "archetypes": "Hugo",
    "go.work": "Go",
    "config.ru": "Ruby",
}
"""Weaker hints of a language, used only to improve the error for a folder that cannot be built."""
_OTHER_LANGUAGE_COMMAND = re.compile(
    r"(?:\w+=\S*\s+)*(?:\./)?(?:bundle|bin/|vendor/|php|java|mix|heroku-php|target/"
    r"|(?:ruby|rails|rake|rackup|puma|unicorn|go|hugo|jekyll|cargo|dotnet|deno|mvnw?|gradlew?)(?:\s|\Z))"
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


def is_buildable_application(folder: BoundedProjectFolder) -> bool:
    """Return whether the folder looks like an application that `generate_project` can build.

    Its files may still turn out to be incomplete.
    """
    return bool(
        folder.find_first_existing(*dockerfile.NAMES, "package.json", "Procfile", *_PYTHON_PROJECTS, *_PYTHON_SCRIPTS)
        or static_site.find_site_root(folder)
        or static_site.is_collection_of_pages(folder)
    )


def generate_project(
    folder: BoundedProjectFolder,
    images: BuildSettings,
    stack_variables: Mapping[str, str] = {},
    other_variables: Mapping[str, str] = {},
    passed_on: Collection[str] = (),
    *,
    settings: StackBuild = StackBuild(),  # noqa: B008
    secrets: Collection[str] = (),
    stack: str = "",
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
    processes = {} if settings.is_static_site and not _find_dockerfile(folder, settings) else read_procfile(folder)
    inputs = DetectionInputs(
        images=images,
        processes=processes | ({} if settings.start_command is None else {WEB: settings.start_command}),
        arguments=usable - NOT_FOR_BUILDS - {*secrets, SECRETS_ARGUMENT},
        secrets=tuple(sorted(secrets)),
        build=settings,
        set_command=format_build_settings_command(stack),
    )
    recipe = _choose_recipe(folder, inputs)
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
    of_file = {name for name, text in other_variables.items() if not REFERENCE.search(text)}
    if recipe.build_command and (lacking := sorted(of_file - {*stack_variables, *public, *secrets, *NOT_FOR_BUILDS})):
        warnings.append(
            f"the build does not get {join_names_truncated(lacking)} from .env, which may hold secrets;"
            " if it needs one, save"
            " that with `hivemind env set`"
        )

    build: dict[str, Any] = {"context": "."}
    if recipe.dockerfile:
        build["dockerfile_inline"] = _escape_dollars(recipe.dockerfile)
    elif recipe.summary == "Containerfile":
        build["dockerfile"] = recipe.summary
    arguments = [name for name in recipe.arguments if name not in {*secret, *secrets, SECRETS_ARGUMENT}]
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
    shared |= {"init": True} if recipe.method in ("node", "python") else {}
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
    text = yaml.dump(document, Dumper=_BlockStyleDumper, sort_keys=False, allow_unicode=True, width=10_000)
    known = {*stack_variables, *urls}
    known |= {name for name, value in omit_database_variables(variables).items() if REFERENCE.search(value)}
    has_steps = recipe.method == "dockerfile" or recipe.install_command is not None
    return GeneratedProject(
        recipe=recipe,
        compose=f"{GENERATED_MARKER}: {recipe.summary}\n{format_build_settings_line(settings)}{text}",
        services=list(services),
        port=port if WEB in services else None,
        warnings=[*recipe.warnings, *warnings],
        withheld=sorted(known - {*arguments, *recipe.secrets, *NOT_FOR_BUILDS, "SOPS_AGE_KEY"}) if has_steps else [],
    )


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


def _find_dockerfile(folder: BoundedProjectFolder, settings: StackBuild) -> str:
    """Return the name of the project's own Dockerfile, or "" if it has none or the settings choose another method."""
    return folder.find_first_existing(*dockerfile.NAMES) if settings.build_method in (None, "dockerfile") else ""


def _choose_recipe_from_settings(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the build recipe when the settings specify a method or an output folder. Raises DetectionError."""
    build = inputs.build
    if build.build_method == "dockerfile":
        raise DetectionError(
            "build_method: the project has no Dockerfile; add one, or run"
            f" {inputs.format_suggested_command('--build-method METHOD')}"
            " with node, python or static"
        )
    has_package = folder.has("package.json")
    if build.build_method == "python" or (
        build.build_method != "node" and not has_package and folder.find_first_existing(*_PYTHON_PROJECTS)
    ):
        if build.is_static_site and not (build.build_command or "").strip():
            return static_site.make_static_site_recipe(
                folder, static_site.choose_configured_site_root(folder, inputs), inputs
            )
        return make_python_recipe(folder, inputs)
    return make_node_recipe(folder, inputs)


def _choose_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    build = inputs.build
    if name := _find_dockerfile(folder, build):
        return dockerfile.make_dockerfile_recipe(folder, name, inputs)
    if build.build_method is not None or build.is_static_site:
        return _choose_recipe_from_settings(folder, inputs)
    names = folder.list_names()
    foreign = [(name, language) for end, language in _OTHER_LANGUAGES.items() for name in names if name.endswith(end)]
    has_package, commands = folder.has("package.json"), "\n".join(inputs.processes.values())
    # Next to a package.json, a lone Python script is assumed to be a helper tool.
    has_script = folder.find_first_existing(*_PYTHON_SCRIPTS) or re.search(
        r"^(python3?|gunicorn|uvicorn)\b", commands, re.MULTILINE
    )
    is_python = folder.find_first_existing(*_PYTHON_PROJECTS) or (has_script and not has_package)
    detectors = [make_python_recipe] * bool(is_python) + [make_node_recipe] * has_package
    if re.match(r"(\w+=\S*\s+)*(node|npm|npx|yarn|pnpm|bun)\b", inputs.processes.get(WEB, "")):
        detectors.reverse()
    errors = []
    for detector in detectors:
        try:
            recipe = detector(folder, inputs)
        except DetectionError as error:
            errors.append(error)
            continue
        # In a project of another language, package.json only builds the assets.
        is_other_command = bool(foreign) and _OTHER_LANGUAGE_COMMAND.match(inputs.processes.get(WEB, ""))
        if not (is_other_command or (recipe.method == "static" and (foreign or errors))):
            return recipe
    root = static_site.find_site_root(folder) or ("." if static_site.is_collection_of_pages(folder) else "")
    if not (foreign or errors or root):
        foreign = [(name, language) for name, language in _WEAK_LANGUAGE_HINTS.items() if name in names]
    if foreign:
        name, language = foreign[0]
        raise DetectionError(
            f"found {name} ({language}), but only static sites, Node and Python projects get a generated Dockerfile:"
            f" add a Dockerfile or {FILE_NAMES[0]}; `hivemind help other-languages` shows how. If the project is one of"
            f" these, choose it with {inputs.format_suggested_command('--build-method METHOD')}"
        )
    if errors:
        raise errors[0]
    if build.start_command is not None:
        raise DetectionError(
            "start_command: found no Node or Python project to run it in; choose one with"
            f" {inputs.format_suggested_command('--build-method node')} or `python`"
        )
    if build.build_command:
        return make_node_recipe(folder, inputs)
    if root:
        recipe = static_site.make_static_site_recipe(folder, root, inputs)
        return replace(recipe, warnings=(*_warn_about_other_projects(folder, root), *recipe.warnings))
    advice = f"or choose a build with {inputs.format_suggested_command('--build-method METHOD')}"
    raise DetectionError(f"{_describe_unrecognized_folder(folder, names)}, {advice}")


def _warn_about_other_projects(folder: BoundedProjectFolder, root: str) -> list[str]:
    """Warn if the static site in `root` may only be the documentation of other projects in the folder."""
    manifests = ("package.json", *dockerfile.NAMES, *FILE_NAMES, *_PYTHON_PROJECTS, *_OTHER_LANGUAGES)
    found = (name.partition("/") for name in folder.walk(2) if name.endswith(manifests))
    others = list(dict.fromkeys(top for top, below, _ in found if below and top != root))
    warning = (
        f"only the static site in {root}/ is deployed, and not the projects in"
        f" {join_names_truncated(others)}; to deploy one,"
        " run the command in its folder, or give --path for a repository"
    )
    return [warning] if others and root != "." else []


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


def list_project_folders(folder: BoundedProjectFolder) -> list[str]:
    """Return up to ten subfolders that look like projects."""
    known = {
        *FILE_NAMES,
        "Chart.yaml",
        *dockerfile.NAMES,
        "package.json",
        *python_install.MANIFESTS,
        "manage.py",
        "index.html",
    }
    found = (name.rpartition("/") for name in folder.walk(2))
    return list(dict.fromkeys(place for place, _, name in found if place and name in known))[:10]


def _describe_unrecognized_folder(folder: BoundedProjectFolder, names: list[str]) -> str:
    visible = [name for name in names if name[0] != "."]
    found = ", ".join(visible[:8]) + ", …" * (len(visible) > 8) if visible else "no files"
    text = (
        f"found {found}, but expected {FILE_NAMES[0]}, Chart.yaml or manifests, a Dockerfile, package.json,"
        " requirements.txt, pyproject.toml or index.html: add one of these"
    )
    below = list_project_folders(folder)
    return f"{text}, or deploy one of the folders {', '.join(below)}" if below else text


def _escape_dollars(text: str) -> str:
    return text.replace("$", "$$")


class _BlockStyleDumper(yaml.SafeDumper):
    """YAML dumper that writes multi-line strings as blocks, so that the inline Dockerfile is readable."""


def _represent_yaml_string(dumper: _BlockStyleDumper, text: str) -> yaml.ScalarNode:
    # YAML has further line breaks, such as U+0085, which only double quotes preserve.
    style = '"' if not text.replace("\n", "").isprintable() else "|" if "\n" in text else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style)


_BlockStyleDumper.add_representer(str, _represent_yaml_string)

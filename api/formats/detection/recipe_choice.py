"""Chooses how an application is built, from the stack's settings and the project's files."""

import posixpath
import re

from msgspec.structs import replace

from api.formats.compose.loader.loading import FILE_NAMES
from api.formats.detection import dockerfile, python_install, static_site
from api.formats.detection.hugo_recipe import find_hugo_configuration, make_hugo_recipe
from api.formats.detection.languages import FURTHER_MANIFESTS, OTHER_LANGUAGES, list_manifests, list_server_manifests
from api.formats.detection.nodejs_recipe import make_node_recipe
from api.formats.detection.php_project import find_document_root
from api.formats.detection.php_recipe import make_php_recipe
from api.formats.detection.procfile import WEB
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.python_recipe import make_python_recipe
from api.formats.detection.recipe import BuildRecipe, DetectionInputs, join_names_truncated
from consensus.model.stack_build_settings import StackBuild

PYTHON_PROJECTS = (*python_install.MANIFESTS, "manage.py")
_PYTHON_SCRIPTS = ("main.py", "app.py", "server.py")
_HUGO_PACKAGE = re.compile('"hugo-(?:bin|extended|installer)"')
_OTHER_LANGUAGE_COMMAND = re.compile(
    r"(?:\w+=\S*\s+)*(?:\./)?(?:bundle|bin/|vendor/|php|java|mix|heroku-php|target/"
    r"|(?:ruby|rails|rake|rackup|puma|unicorn|go|hugo|jekyll|cargo|dotnet|deno|mvnw?|gradlew?)(?:\s|\Z))"
)


class _AmbiguousSite(DetectionError):
    """A folder may be a static site or a server, so the user must choose."""


def is_buildable_application(folder: BoundedProjectFolder) -> bool:
    """Return whether the folder looks like an application that `generate_project` can build.

    Its files may still turn out to be incomplete.
    """
    return has_common_application(folder) or bool(find_document_root(folder) or find_hugo_configuration(folder))


def has_common_application(folder: BoundedProjectFolder) -> bool:
    """Return whether the folder has a Dockerfile, a Node or Python project, or a static site."""
    return bool(
        folder.find_first_existing(*dockerfile.NAMES, "package.json", "Procfile", *PYTHON_PROJECTS, *_PYTHON_SCRIPTS)
        or static_site.find_site_root(folder)
        or static_site.is_collection_of_pages(folder)
    )


def find_dockerfile(folder: BoundedProjectFolder, settings: StackBuild) -> str:
    """Return the name of the project's own Dockerfile, or "" if it has none or the settings choose another method."""
    return folder.find_first_existing(*dockerfile.NAMES) if settings.build_method in (None, "dockerfile") else ""


def _choose_recipe_from_settings(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the build recipe when the settings specify a method or an output folder. Raises DetectionError."""
    build = inputs.build
    if build.build_method == "dockerfile":
        raise DetectionError(
            "build_method: the project has no Dockerfile; add one, or run"
            f" {inputs.format_suggested_command('--build-method METHOD')}"
            " with node, python, php, hugo or static"
        )
    has_package = folder.has("package.json")
    if build.build_method == "python" or (
        build.build_method != "node" and not has_package and folder.find_first_existing(*PYTHON_PROJECTS)
    ):
        if build.is_static_site and not (build.build_command or "").strip():
            return static_site.make_static_site_recipe(
                folder, static_site.choose_configured_site_root(folder, inputs), inputs
            )
        return make_python_recipe(folder, inputs)
    return make_node_recipe(folder, inputs)


def choose_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the recipe of the folder's application. Raises DetectionError and OSError.

    PHP and Hugo are detected only if no other method applies, so that projects keep the method that they have had.
    """
    method = inputs.build.build_method
    if name := find_dockerfile(folder, inputs.build):
        return dockerfile.make_dockerfile_recipe(folder, name, inputs)
    if method in ("php", "hugo"):
        return (make_php_recipe if method == "php" else make_hugo_recipe)(folder, inputs)
    try:
        recipe = _choose_common_recipe(folder, inputs)
    except _AmbiguousSite:
        raise
    except DetectionError:
        if method is None and find_hugo_configuration(folder) and inputs.build.start_command is None:
            return make_hugo_recipe(folder, inputs)
        if method is None and _is_php_project(folder) and not inputs.build.is_static_site:
            return make_php_recipe(folder, inputs)
        raise
    return replace(recipe, warnings=(*recipe.warnings, *_suggest_other_method(folder, recipe, inputs)))


def _suggest_other_method(folder: BoundedProjectFolder, recipe: BuildRecipe, inputs: DetectionInputs) -> list[str]:
    """Return a warning if the guess is a Node or Python project, but its manifest may only serve a PHP or Hugo site."""
    if inputs.build.build_method is not None or recipe.install_command is None:
        return []
    if (name := find_hugo_configuration(folder)) and not _HUGO_PACKAGE.search(folder.read_for_search("package.json")):
        method = "hugo"
    elif root := find_document_root(folder):
        name, method = posixpath.normpath(f"{root}/index.php"), "php"
    else:
        return []
    command = inputs.format_suggested_command(f"--build-method {method}")
    return [f"found {name}, but this builds {recipe.summary}; if that is only a tool of the site, run {command}"]


def _is_php_project(folder: BoundedProjectFolder) -> bool:
    """Return whether PHP is the project's language, and not only that of a few files."""
    names = folder.list_names()
    languages = {language for _, language in list_server_manifests(names)}
    if folder.has("composer.json"):
        return languages == {"PHP"} or bool(find_document_root(folder))
    has_others = languages - {"PHP"} or folder.find_first_existing(*PYTHON_PROJECTS, *_PYTHON_SCRIPTS)
    # A folder such as www/ may be a part of any project, but no other method has accepted this one.
    return not has_others and bool(languages or find_document_root(folder))


def _choose_common_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    build = inputs.build
    if build.build_method is not None or build.is_static_site:
        return _choose_recipe_from_settings(folder, inputs)
    names = folder.list_names()
    foreign = list_manifests(names)
    has_package, commands = folder.has("package.json"), "\n".join(inputs.processes.values())
    # Next to a package.json, a lone Python script is assumed to be a helper tool.
    has_script = folder.find_first_existing(*_PYTHON_SCRIPTS) or re.search(
        r"^(python3?|gunicorn|uvicorn)\b", commands, re.MULTILINE
    )
    is_python = folder.find_first_existing(*PYTHON_PROJECTS) or (has_script and not has_package)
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
            return _refuse_declared_server(folder, recipe, inputs)
    root = static_site.find_site_root(folder) or ("." if static_site.is_collection_of_pages(folder) else "")
    if not (foreign or errors or root):
        foreign = list_manifests(names, FURTHER_MANIFESTS)
    if foreign:
        name, language = foreign[0]
        if language in ("PHP", "Hugo"):
            raise DetectionError(
                f"found {name} ({language}) beside the files of another kind of project; choose one with"
                f" {inputs.format_suggested_command(f'--build-method {language.lower()}')} or another method"
            )
        raise DetectionError(
            f"found {name} ({language}), but only Node, Python, PHP, Hugo and static sites get a generated Dockerfile:"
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
        return _refuse_declared_server(folder, make_node_recipe(folder, inputs), inputs)
    if root:
        recipe = _refuse_declared_server(folder, static_site.make_static_site_recipe(folder, root, inputs), inputs)
        return replace(recipe, warnings=(*_warn_about_other_projects(folder, root), *recipe.warnings))
    advice = f"or choose a build with {inputs.format_suggested_command('--build-method METHOD')}"
    raise DetectionError(f"{_describe_unrecognized_folder(folder, names)}, {advice}")


def _refuse_declared_server(folder: BoundedProjectFolder, recipe: BuildRecipe, inputs: DetectionInputs) -> BuildRecipe:
    """Return `recipe`, unless it is a guess that publishes a folder which declares a server. Raises DetectionError."""
    declared = ["Procfile"] * bool(inputs.processes) + [name for name, _ in list_server_manifests(folder.list_names())]
    if declared and "." in (recipe.output_folder or "").split(" or ") and not inputs.build.publish_server_code:
        raise _AmbiguousSite(
            f"found a page, but {declared[0]} declares a server, whose source a static site would publish. To run the"
            " server, add a Dockerfile; `hivemind help other-languages` shows how. For a static site, name its folder"
            f" with {inputs.format_suggested_command('--output-folder DIR')}, or choose --build-method static"
        )
    return recipe


def _warn_about_other_projects(folder: BoundedProjectFolder, root: str) -> list[str]:
    """Warn if the static site in `root` may only be the documentation of other projects in the folder."""
    manifests = ("package.json", *dockerfile.NAMES, *FILE_NAMES, *PYTHON_PROJECTS, *OTHER_LANGUAGES)
    found = (name.partition("/") for name in folder.walk(2) if name.endswith(manifests))
    others = list(dict.fromkeys(top for top, below, _ in found if below and top != root))
    warning = (
        f"only the static site in {root}/ is deployed, and not the projects in"
        f" {join_names_truncated(others)}; to deploy one,"
        " run the command in its folder, or give --path for a repository"
    )
    return [warning] if others and root != "." else []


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
        "composer.json",
        "hugo.toml",
    }
    found = (name.rpartition("/") for name in folder.walk(2))
    return list(dict.fromkeys(place for place, _, name in found if place and name in known))[:10]


def _describe_unrecognized_folder(folder: BoundedProjectFolder, names: list[str]) -> str:
    visible = [name for name in names if name[0] != "."]
    found = ", ".join(visible[:8]) + ", …" * (len(visible) > 8) if visible else "no files"
    text = (
        f"found {found}, but expected {FILE_NAMES[0]}, Chart.yaml or manifests, a Dockerfile, package.json,"
        " requirements.txt, pyproject.toml, index.php, hugo.toml or index.html: add one of these"
    )
    below = list_project_folders(folder)
    return f"{text}, or deploy one of the folders {', '.join(below)}" if below else text

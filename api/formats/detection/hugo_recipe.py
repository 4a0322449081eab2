"""Generates the Dockerfile for a Hugo site, which is built in Hugo's own image and served like any static site."""

import posixpath
import re
from collections.abc import Iterator

from msgspec.structs import replace

from api.formats.detection import runtime_versions, static_site
from api.formats.detection.dockerfile_instructions import declare_arguments, make_run_instructions
from api.formats.detection.nodejs_install import PackageJson, plan_dependency_install
from api.formats.detection.project_folder import BoundedProjectFolder
from api.formats.detection.recipe import (
    COPY_ALL,
    BuildRecipe,
    DetectionInputs,
    make_non_root_user_steps,
    read_version_file,
)

_ENDINGS = ("toml", "yaml", "yml", "json")
_OWN_FILES = tuple(
    f"{name}.{end}" for name in ("hugo", "config/_default/hugo", "config/_default/config") for end in _ENDINGS
)
_GENERAL_FILES = tuple(f"config.{end}" for end in _ENDINGS)
_BASE_URL = re.compile(r"""^\W*baseurl\W*[=:]\s*["']?([^"'\s,]*)""", re.IGNORECASE | re.MULTILINE)
_VERSION = re.compile(r"""\bhugo[_-]version["']?\s*[=:]\s*["']?v?(0\.[0-9]{1,3}(?:\.[0-9]{1,2})?)\b""", re.IGNORECASE)
_OLDEST_IMAGE = "0.136.5"
_BUILD = "hugo --gc --minify"
# The build's context has no .git, and the site's domain is not known yet. Without a domain, themes such as PaperMod
# write invalid JSON-LD, which the minifier would reject.
_ENVIRONMENT = (
    "HUGO_CACHEDIR=/home/app/.cache GOPATH=/home/app/go HUGO_ENABLEGITINFO=false HUGO_BASEURL=${HUGO_BASEURL:-/}"
    " HUGO_MINIFY_DISABLEJSON=true"
)
_USE_TRANSLATED_404_PAGE = (
    'RUN for page in public/en/404.html public/*/404.html; do [ -f public/404.html ] || [ ! -f "$page" ] ||'
    ' cp "$page" public; done'
)


def find_hugo_configuration(folder: BoundedProjectFolder) -> str:
    """Return the name of a Hugo site's configuration file, or "" if the folder is no such site."""
    if name := folder.find_first_existing(*_OWN_FILES):
        return name
    name = folder.find_first_existing(*_GENERAL_FILES)
    has_pages = folder.find_first_existing("content", "layouts", "archetypes")
    is_hugo = name and has_pages and (folder.has("archetypes") or _BASE_URL.search(folder.read_for_search(name)))
    return name if is_hugo else ""


def make_hugo_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the build recipe for a Hugo site. Raises DetectionError and OSError."""
    version, warnings = _choose_hugo_version(folder, inputs)
    package, own = folder.read_json("package.json", PackageJson), inputs.build.build_command
    lines, install, hooks, command = [*make_non_root_user_steps(), COPY_ALL], "", list[str](), _BUILD
    if folder.has("package.json") or inputs.build.install_command:
        # Hugo's image is not based on Debian, and has a Node of its own.
        settings = replace(inputs.build, system_packages=())
        installation = plan_dependency_install(folder, package, replace(inputs, build=settings), [])
        lines, install, hooks = installation.lines, installation.command, installation.hooks
        warnings += installation.warnings
        if script := package.get_script("build"):
            command = f"{installation.manager} run build" + f" && {_BUILD}" * ("hugo" not in script)
    command = command if own is None else own
    found = re.search(
        r"""^\W*publishdir\W*[=:]\s*["']?(\w[\w./-]*)""", _read_configuration(folder), re.IGNORECASE | re.MULTILINE
    )
    outputs = "public" if found is None else f"{posixpath.normpath(found[1])} public"
    removed = " ".join(each for each in outputs.split() if not each.startswith("."))
    stage = [
        f"FROM {inputs.images.hugo_image.replace('{version}', version)} AS build",
        "USER 0:0",
        *lines,
        *declare_arguments(inputs),
        f"ENV {_ENVIRONMENT}",
        *hooks,
        # A page from a local build may be a draft, and would hide that this one has made none.
        *[f"RUN rm -rf {removed}"] * bool(command.strip()),
        *make_run_instructions(command, inputs, is_trusted=own is None),
        _USE_TRANSLATED_404_PAGE,
    ]
    builder = BuildRecipe(
        method="hugo",
        summary=f"Hugo {version}",
        dockerfile="\n".join(stage),
        port=static_site.PORT,
        arguments=tuple(sorted(inputs.arguments)),
        secrets=inputs.secrets,
        warnings=(*warnings, *_list_warnings(folder, inputs)),
        install_command=install,
        build_command=command,
    )
    remedy = "check that the theme is there, as after git submodule update --init, or name the site's folder"
    recipe = static_site.make_built_site_recipe(
        folder, inputs, builder, outputs, "static", is_single_page=False, remedy=remedy
    )
    return replace(recipe, method="hugo")


def _read_configuration(folder: BoundedProjectFolder) -> str:
    name = find_hugo_configuration(folder)
    return folder.read_for_search(name) if name else ""


def _choose_hugo_version(folder: BoundedProjectFolder, inputs: DetectionInputs) -> tuple[str, list[str]]:
    """Return the version that the project's other tools use, or else the stack's or the default; and warnings."""
    workflows = folder.path / ".github/workflows"
    names = (
        BoundedProjectFolder(workflows).list_names()[:20] if workflows.is_dir() and not workflows.is_symlink() else []
    )
    pinned = read_version_file(folder, ".tool-versions", ("hugo", "gohugo")).removeprefix("extended").lstrip("_-")
    files = ("netlify.toml", "vercel.json", *(f".github/workflows/{name}" for name in names))
    texts = (f"hugo_version={pinned}", *map(folder.read_for_search, files))
    if (found := next(filter(None, map(_VERSION.search, texts)), None)) is None:
        return inputs.deployed.runtimes.get("Hugo", runtime_versions.get_default_version("Hugo")), []
    version = found[1] if found[1].count(".") == 2 else f"{found[1]}.0"
    if runtime_versions.parse_version(version) >= runtime_versions.parse_version(_OLDEST_IMAGE):
        return version, []
    return _OLDEST_IMAGE, [f"Hugo {version} has no official image, so the build uses {_OLDEST_IMAGE}"]


def _list_warnings(folder: BoundedProjectFolder, inputs: DetectionInputs) -> Iterator[str]:
    if inputs.build.system_packages:
        yield "the build ignores the setting system_packages, because Hugo's image is not based on Debian"
    if "HUGO_BASEURL" not in inputs.arguments:
        stack = f" -n {inputs.stack}" * bool(inputs.stack)
        yield (
            "the site is built for any domain, so its feeds and sitemap have no host name; to add one, run"
            f" `hivemind env set{stack} HUGO_BASEURL=https://DOMAIN/`, and deploy"
        )

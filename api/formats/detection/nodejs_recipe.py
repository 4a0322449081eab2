"""Generates the Dockerfile for a Node project: either a server, or a static site with a build step."""

import posixpath
import re
import shlex
from collections.abc import Mapping
from itertools import islice

from msgspec.structs import replace

from api.formats.detection import static_site, sveltekit
from api.formats.detection.base_path import BasePathOverride, plan_base_path_override
from api.formats.detection.dockerfile_instructions import declare_arguments, make_run_instructions
from api.formats.detection.nodejs_install import PackageJson, plan_dependency_install, read_members
from api.formats.detection.nodejs_port import find_hard_coded_port
from api.formats.detection.procfile import RELEASE, WEB, has_only_workers, warn_about_missing_web_process
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe import (
    BuildRecipe,
    DetectionInputs,
    assemble_dockerfile,
    find_port_in_command,
    is_safe_copy_path,
    join_names_truncated,
    make_shell_argv,
)
from api.formats.detection.server_code import is_node_server

_PORT = 3000
_MAX_FILES = 500
_DEVELOPMENT_SERVER = re.compile(
    r"(?:^|[\s;&/])(?:vite(?:\s+(?:dev|serve|preview|--\S+)|\s*\Z)|(?:react-scripts|craco|react-app-rewired|docusaurus)"
    r" start|(?:ng|vue-cli-service|webpack) serve|(?:astro|next|nuxt|nuxi|vitepress) dev|gatsby develop"
    r"|webpack-dev-server|parcel(?! build)|eleventy\s.{0,200}--serve|live-server)"
)
_WATCHER = re.compile(r"(?:^|[\s;&/])(?:gulp|grunt|browser-sync|lite-server)(?:\s(?!build)|\Z)")
"""Development tools that only cause a warning as the start command, because version 0.7 ran them as the server."""
_SITE_BUILDERS = {
    "next": ("out", False),
    "@sveltejs/adapter-static": ("build", False),
    "astro": ("dist", False),
    "gatsby": ("public", False),
    "@docusaurus/core": ("build", False),
    "@11ty/eleventy": ("_site", False),
    "vitepress": (".vitepress/dist docs/.vitepress/dist", False),
    "react-scripts": ("build", True),
    "@angular/core": ("dist/*/browser dist/*", True),
    "vite": ("dist", True),
}
"""For each site builder: its output folders, and whether it builds a single-page app. The first match wins."""
_OUTPUTS = "dist build out _site public"
_COPIED_FOLDERS = dict.fromkeys(("gatsby", "@docusaurus/core", "@sveltejs/adapter-static"), "static")
"""The folder that each site builder copies into its output, if that is not `public`."""
_SERVERS = {
    "nuxt": "node .output/server/index.mjs",
    "@sveltejs/adapter-node": "node build",
    "@astrojs/node": "node dist/server/entry.mjs",
}
_VITE_SERVERS = {
    **dict.fromkeys(("nitro", "@solidjs/start"), "node .output/server/index.mjs"),
    "@analogjs/platform": "node dist/analog/server/index.mjs",
    **dict.fromkeys(("@tanstack/react-start", "@tanstack/solid-start", "@react-router/dev", "@remix-run/dev"), ""),
    **dict.fromkeys(("@builder.io/qwik-city", "vike", "waku"), ""),
}
"""The frameworks that add a server to Vite, each with its start command if it has a fixed one."""
_MIGRATION = re.compile(r"\bmigrate\b|\bmigration:run\b|\b(?:prisma db|drizzle-kit) push\b")
_SERVER_LIBRARIES = (
    "express",
    "fastify",
    "koa",
    "hono",
    "@hapi/hapi",
    "@nestjs/core",
    "@remix-run/node",
    "@react-router/node",
)
_ENTRY_FILES = tuple(
    f"{place}{name}.{ending}"
    for place in ("", "src/")
    for name in ("server", "index", "app", "main")
    for ending in ("js", "mjs", "cjs")
)
_LISTENS = re.compile(r"\.listen\(|createServer\(|\bserve\(")
_OUTPUT_FLAG = re.compile(
    r"""(?:--(?:outDir|out-dir|dist-dir|dest|output(?:-path)?)[= ]|\bBUILD_PATH=)["']?([\w./-]+)"""
)
_BUILDS_MEMBERS = re.compile(
    r"(?:npx )?(?:turbo|lerna|nx|(?:pnpm|npm|yarn|bun)\b(?=.* (?:-r|--recursive|--filter|-ws?|-*workspaces?)\b))[^;&|]*"
)
_STARTS_SVELTEKIT = re.compile(r"\bnode (?:\./)?build(?:/(?:index(?:\.js)?)?)?\Z")
_OUTPUT_ABOVE = re.compile(r"\.\.\W{1,6}(?:dist|build|out|_site|public)\b")


def make_node_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the build recipe for a Node project. Raises DetectionError if there is nothing to start or build."""
    package, build = folder.read_json("package.json", PackageJson), inputs.build
    start = "" if build.is_static_site else inputs.processes.get(WEB) or _find_start_command(folder, package, inputs)
    port = None
    if not (start or build.is_static_site or has_only_workers(inputs.processes)):
        start, port = _find_workspace_start_command(folder, package, inputs)
    if start or has_only_workers(inputs.processes):
        recipe = _make_server_recipe(folder, package, inputs, "" if has_only_workers(inputs.processes) else start, port)
        return replace(recipe, warnings=(*recipe.warnings, *warn_about_missing_web_process(inputs.processes, start)))
    may_be_static = build.is_static_site or build.build_method is None
    has_build = package.get_script("build") if build.build_command is None else build.build_command.strip()
    if may_be_static and has_build:
        recipe = _make_built_site_recipe(folder, package, inputs)
    elif build.is_static_site:
        recipe = static_site.make_static_site_recipe(
            folder, static_site.choose_configured_site_root(folder, inputs), inputs
        )
    elif may_be_static and "vite" not in package.all_dependencies and (root := static_site.find_site_root(folder)):
        recipe = static_site.make_static_site_recipe(folder, root, inputs)
    else:
        found = "found package.json, but" if folder.has("package.json") else "the build method is node, but found"
        raise DetectionError(
            f"{found} nothing to start{' or build' * may_be_static}: for a server, add a `start` script, or run"
            f" {inputs.format_suggested_command('--start-command COMMAND')}; for a static site, give"
            " --build-command and --output-folder"
        )
    warnings = [] if build.is_static_site else _warn_about_unstarted_server(folder, package, inputs)
    return replace(recipe, warnings=(*warnings, *recipe.warnings))


def _warn_about_unstarted_server(
    folder: BoundedProjectFolder, package: PackageJson, inputs: DetectionInputs
) -> list[str]:
    """Return a warning if a project that is deployed as a static site seems to have a server."""
    scripts = (name for name in folder.walk(3) if name.endswith((".js", ".mjs", ".cjs", ".ts", ".mts")))
    names = [name for name in islice(scripts, _MAX_FILES) if is_node_server(folder.read_for_search(name))]
    found = join_names_truncated(names or [name for name in _SERVER_LIBRARIES if name in package.dependencies])
    advice = (
        f"to run the server, add a `start` script, or run {inputs.format_suggested_command('--start-command COMMAND')}"
    )
    return [f"found a server ({found}), but nothing starts it, so only static files are served; {advice}"] * bool(found)


def _find_start_command(folder: BoundedProjectFolder, package: PackageJson, inputs: DetectionInputs) -> str:
    """Return the command of the production server; "" if the project has none."""
    libraries, script = package.all_dependencies, package.get_script("start")
    if "next" in libraries:
        if re.search(r"^[^/*\n]*\boutput\W+export\b", _read_tool_config(folder, "next"), re.MULTILINE):
            return ""
        script = script if script and not _DEVELOPMENT_SERVER.search(script) else "next start"
    if "@nestjs/core" in libraries and package.get_script("start:prod"):
        return package.get_script("start:prod")
    if script and not _DEVELOPMENT_SERVER.search(script):
        # Run the script directly rather than through npm, so that the server receives the stop signal.
        return "npm start" if package.get_script("prestart") or "npm_" in script else script
    if "nuxt generate" not in package.get_script("build"):
        for library in filter(libraries.__contains__, _SERVERS):
            return _SERVERS[library]
    if sveltekit.list_replaced_adapters(package):
        return _SERVERS["@sveltejs/adapter-node"]
    if "@sveltejs/kit" in libraries and "@sveltejs/adapter-static" not in libraries:
        raise DetectionError(
            "found SvelteKit: add @sveltejs/adapter-node or @sveltejs/adapter-static to the project; for another"
            f" adapter, run {inputs.format_suggested_command('--start-command COMMAND')}"
        )
    if "vite" in libraries and not folder.has("index.html") and not inputs.build.build_command:
        for library in filter(libraries.__contains__, _VITE_SERVERS):
            if _VITE_SERVERS[library]:
                return _VITE_SERVERS[library]
            raise DetectionError(
                f"found {library}, which adds a server to Vite, but no `start` script: add one, or run"
                f" {inputs.format_suggested_command('--start-command COMMAND')}; for a static site, give"
                " --output-folder"
            )
    if not libraries.keys().isdisjoint(_SITE_BUILDERS):
        return ""
    main = [package.main] if isinstance(package.main, str) and is_safe_copy_path(package.main) else []
    is_site = bool(folder.find_first_existing("index.html", "src/index.html", "public/index.html"))
    for name in filter(folder.has, (*main, *_ENTRY_FILES)):
        # Next to an index.html, the file may be a browser script.
        if not is_site or _LISTENS.search(folder.read_for_search(name)):
            return f"node {shlex.quote(name)}"
    return f"node {shlex.quote(main[0])}" if main and package.get_script("build") and not is_site else ""


def _read_tool_config(folder: BoundedProjectFolder, tool: str) -> str:
    name = folder.find_first_existing(*_list_config_file_names(tool))
    return folder.read_for_search(name) if name else ""


def _list_config_file_names(*tools: str) -> list[str]:
    return [f"{tool}.config.{ending}" for tool in tools for ending in ("js", "mjs", "cjs", "ts", "mts")]


def _make_build_stage_recipe(
    folder: BoundedProjectFolder,
    package: PackageJson,
    inputs: DetectionInputs,
    commands: list[str],
    *,
    stage: str = "",
    after_install: str = "",
    base_path: BasePathOverride = BasePathOverride(),  # noqa: B008
) -> BuildRecipe:
    """Return a recipe whose Dockerfile installs and builds the project, but does not start it.

    `commands` are the commands that the services run.
    """
    installation, own = (
        plan_dependency_install(folder, package, inputs, commands, after_install),
        inputs.build.build_command,
    )
    script = next(filter(package.get_script, ("heroku-postbuild", "build")), "")
    command = (script and base_path.make_build_script_command(installation.manager, script)) if own is None else own
    steps = [*installation.hooks, *make_run_instructions(command, inputs, is_trusted=own is None)]
    migrates = own is None and RELEASE not in inputs.processes and _MIGRATION.search(package.get_script(script))
    migration = (
        f"the script {script} seems to migrate a database, which a build cannot reach; move that command to a line"
        " `release: COMMAND` in the Procfile"
    )
    lines = [
        f"FROM {installation.image}{stage}",
        *installation.lines,
        "ENV NODE_ENV=production NEXT_TELEMETRY_DISABLED=1",
        *(declare_arguments(inputs) if steps else ()),
        *steps,
    ]
    return BuildRecipe(
        method="node",
        summary=f"Node {installation.version} with {installation.manager}",
        dockerfile="\n".join(lines),
        port=_PORT,
        arguments=tuple(sorted(inputs.arguments)) if steps else (),
        secrets=inputs.secrets if steps or installation.command else (),
        warnings=(*installation.warnings, *base_path.warnings, *[migration] * bool(migrates)),
        install_command=installation.command,
        build_command=command,
    )


def _make_server_recipe(
    folder: BoundedProjectFolder, package: PackageJson, inputs: DetectionInputs, start: str, port: int | None
) -> BuildRecipe:
    """Return the build recipe for a Node project that runs as a server, with the command `start`.

    `port` is the hard-coded port of the workspace package that `start` runs, if there is one.
    """
    script = _resolve_start_script(package, start)
    adapters = sveltekit.list_replaced_adapters(package) if _STARTS_SVELTEKIT.search(script) else []
    after_install = sveltekit.make_adapter_install_command(package) if adapters else ""
    commands = [start, *inputs.processes.values()]
    builder = _make_build_stage_recipe(folder, package, inputs, commands, after_install=after_install)
    port = port or _find_server_port(folder, script) or _PORT
    # Node exits if the --env-file is missing. The container already has the variables.
    lines = [builder.dockerfile, *["RUN touch .env"] * ("--env-file" in script), "ENV HOST=0.0.0.0"]
    dockerfile = assemble_dockerfile(builder.summary, lines, port, make_shell_argv(start) if start else None)
    watcher = (
        f"`{script[:80]}` looks like a tool for development, which may serve all of the project's files; for a static"
        f" site, run {inputs.format_suggested_command('--build-method static')}, and for a server, give --start-command"
    )
    is_watcher = inputs.build.start_command is None and bool(_WATCHER.search(script))
    replaced = (
        f"{join_names_truncated(adapters)} builds no server, so the build uses @sveltejs/adapter-node"
        " instead; to choose its"
        " version and options, add it to the project"
    )
    return replace(
        builder,
        dockerfile=dockerfile,
        port=port,
        starts_web=bool(start),
        start_command=start or None,
        warnings=(*builder.warnings, *[watcher] * is_watcher, *[replaced] * bool(adapters)),
    )


def _resolve_start_script(package: PackageJson, start: str) -> str:
    """Return the script that a command such as `npm start` runs, or else the command itself."""
    return package.get_script("start") if re.fullmatch(r"\w+( run)? start", start) else start


def _find_server_port(folder: BoundedProjectFolder, script: str) -> int | None:
    return find_port_in_command(script) or find_hard_coded_port(folder, script)


def _read_workspace_packages(folder: BoundedProjectFolder, package: PackageJson) -> dict[str, PackageJson]:
    """Return the packages of the workspace, keyed by folder."""
    return {posixpath.dirname(name): each for name, each in read_members(folder, package)[0].items()}


def _builds_only_subpackages(
    folder: BoundedProjectFolder, package: PackageJson, members: Mapping[str, PackageJson]
) -> bool:
    """Return whether a workspace's build evidently builds only its packages, and produces no site in its root."""
    steps = ("prebuild", "postbuild", "heroku-postbuild")
    if not (members and _BUILDS_MEMBERS.fullmatch(package.get_script("build"))) or any(map(package.get_script, steps)):
        return False
    files = ("package.json", "angular.json", *_list_config_file_names("vite", "astro", "webpack", "next", "svelte"))
    texts = (folder.read_for_search(f"{place}/{name}") for place in members for name in files)
    has_page = folder.find_first_existing(*(f"{place}/index.html" for place in (".", *_OUTPUTS.split())))
    return not (has_page or members.keys() & _OUTPUTS.split() or any(map(_OUTPUT_ABOVE.search, texts)))


def _find_workspace_start_command(
    folder: BoundedProjectFolder, package: PackageJson, inputs: DetectionInputs
) -> tuple[str, int | None]:
    """Return the start command and hard-coded port of a workspace's only application.

    The command is "" unless the workspace has exactly one server.
    """

    def is_application(place: str, member: PackageJson) -> bool:
        # Libraries are built with Vite, too, but have no page.
        frameworks = member.all_dependencies.keys() & {*_SITE_BUILDERS, *_SERVERS, "@sveltejs/kit"} - {"vite"}
        has_page = folder.find_first_existing(f"{place}/index.html", f"{place}/public/index.html")
        is_server = member.dependencies.keys() & _SERVER_LIBRARIES
        return bool(member.get_script("start") or has_page or (member.get_script("build") and frameworks | is_server))

    members = _read_workspace_packages(folder, package)
    places = [place for place, member in members.items() if is_application(place, member)]
    if len(places) != 1 or not _builds_only_subpackages(folder, package, members):
        return "", None
    member, own = members[places[0]], BoundedProjectFolder(folder.path / places[0], folder.read)
    # Adapters are replaced only in the root.
    if not member.get_script("start") or sveltekit.list_replaced_adapters(member):
        return "", None
    start = _find_start_command(own, member, inputs)
    if not start or _WATCHER.search(script := _resolve_start_script(member, start)):
        return "", None
    command = f"cd {shlex.quote(places[0])} && export PATH=$PWD/node_modules/.bin:$PATH && {make_shell_argv(start)[-1]}"
    return command, _find_server_port(own, script)


def _check_workspace_site_output(
    folder: BoundedProjectFolder, package: PackageJson, inputs: DetectionInputs
) -> list[str]:
    """Raise DetectionError if a workspace's build produces no site in its root, or warn if that is uncertain."""
    members = _read_workspace_packages(folder, package)
    servers = [place for place, each in members.items() if each.get_script("start")]
    problem = (
        f"found a workspace ({join_names_truncated(servers or members)}), but its root has no `start`"
        " script: start a package"
        f" with {inputs.format_suggested_command('--start-command COMMAND')}, or serve its output with"
        " --output-folder DIR"
    )
    if _builds_only_subpackages(folder, package, members):
        raise DetectionError(problem)
    return [problem] if servers else []


def _make_built_site_recipe(folder: BoundedProjectFolder, package: PackageJson, inputs: DetectionInputs) -> BuildRecipe:
    is_guessed = inputs.build.output_folder is None and inputs.build.build_command is None
    warnings = _check_workspace_site_output(folder, package, inputs) if is_guessed else []
    builder = next(filter(package.all_dependencies.__contains__, _SITE_BUILDERS), "")
    outputs, is_single_page = _SITE_BUILDERS.get(builder, (f".output/public {_OUTPUTS}", True))
    configuration = _read_tool_config(folder, builder) if builder in ("vite", "astro") else ""
    base_path = plan_base_path_override(builder, configuration, package, inputs)
    stage = _make_build_stage_recipe(folder, package, inputs, [], stage=" AS build", base_path=base_path)
    stage = replace(stage, warnings=(*warnings, *stage.warnings))
    for key, pattern in (("outDir", "{}"), ("root", "{}/dist")):
        if (found := re.search(rf"\b{key}\s*:\s*[\"'`]([\w./-]+)[\"'`]", configuration)) is not None:
            outputs = f"{pattern.format(found[1].replace('../', ''))} {outputs}"
    script = f"{inputs.build.build_command or ''} {package.get_script('build')}"
    for named in map(posixpath.normpath, filter(is_safe_copy_path, _OUTPUT_FLAG.findall(script)[:5])):
        # A second build may write into a subfolder of the site.
        outputs = f"{outputs} {named}" if named.partition("/")[0] in outputs.split() else f"{named} {outputs}"
    if is_in_place := not builder and folder.has("index.html"):
        # The build may only generate a style sheet next to the existing page.
        outputs, is_single_page = f"{outputs} .", False
    root = "." if is_in_place and inputs.build.output_folder is None else _COPIED_FOLDERS.get(builder, "public")
    return static_site.make_built_site_recipe(folder, inputs, stage, outputs, root, is_single_page=is_single_page)

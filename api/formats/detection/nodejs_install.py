"""Chooses a Node project's version and package manager, and generates its Dockerfile's install steps."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

import semantic_version
from msgspec import Struct

from api.formats.detection import runtime_versions
from api.formats.detection.dockerfile_instructions import (
    SOURCES_WARNING,
    make_apt_install_step,
    make_run_instructions,
    needs_only_copied_files,
)
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe import (
    COPY_ALL,
    DetectionInputs,
    choose_base_image,
    is_safe_copy_path,
    make_copy_instructions,
    make_non_root_user_steps,
    read_version_file,
)
from api.formats.detection.workspaces import (
    find_member_package_files,
    get_declared_package_patterns,
    list_workspace_patterns,
)

_LOCK_FILES = {
    "pnpm-lock.yaml": "pnpm",
    "yarn.lock": "yarn",
    "bun.lock": "bun",
    "bun.lockb": "bun",
    "npm-shrinkwrap.json": "npm",
    "package-lock.json": "npm",
}
_TOOL_VERSIONS = {
    "pnpm": {"7": "7.33.7", "8": "8.15.9", "9": "9.15.9", "10": "10.34.11"},
    "yarn": {"1": "1.22.22", "3": "3.8.7", "4": "4.19.0"},
    "bun": {"1": "1.5.0"},
}
"""The release used for each major version of a package manager. Pinned, so that an unchanged commit keeps building."""
_CALLED_TOOLS = {"bun": "1", "pnpm": "10"}
"""Tools that Node's images lack, and that scripts may call regardless of the lock file."""
_PNPM_10_SETTINGS = re.compile(
    r"(?:only|never|ignored)-?Built-?Dependencies|allow-?(?:All-?)?Builds|strict-?Dep-?Builds", re.IGNORECASE
)
_CONFIGURATION = (".yarnrc", ".yarnrc.yml", "pnpm-workspace.yaml", ".pnpmfile.cjs", "bunfig.toml")
_INSTALL_FOLDERS = ("patches", ".yarn/releases", ".yarn/plugins", ".yarn/patches")
_MAX_COPIED_MEMBERS = 90
"""Each copied workspace member adds a layer, and overlay2 allows about 125, including the base image's."""
_INSTALLER = re.compile(r"(?:npm|pnpm|yarn|bun) (?:ci|install|i|workspaces focus)\b|yarn\Z")
_LIFECYCLE = ("preinstall", "install", "postinstall", "prepare")
_GIT_HOOKS = re.compile(r"husky|lefthook|git-hooks|hooksPath|only-allow")
_NEED_TOOLS = frozenset({"prisma", "@prisma/client", "node-gyp", "better-sqlite3", "sqlite3", "bcrypt", "canvas"})


class PackageJson(Struct, frozen=True, rename="camel"):
    """The relevant fields of a ``package.json``."""

    main: Any = None
    homepage: Any = None
    scripts: dict[str, Any] = {}
    dependencies: dict[str, Any] = {}
    dev_dependencies: dict[str, Any] = {}
    engines: Any = None
    dev_engines: Any = None
    volta: dict[str, Any] = {}
    package_manager: str = ""
    workspaces: Any = None

    @property
    def all_dependencies(self) -> dict[str, str]:
        return {name: str(version) for name, version in (self.dev_dependencies | self.dependencies).items()}

    def get_script(self, name: str) -> str:
        return script.strip() if isinstance(script := self.scripts.get(name), str) else ""


class InstallSteps(Struct, frozen=True, kw_only=True):
    """The Dockerfile steps that install a Node project's dependencies.

    After `lines`, all files and dependencies are in /app. `hooks` run the project's own install scripts.
    """

    version: str
    manager: str
    image: str
    command: str
    lines: list[str]
    hooks: list[str]
    warnings: list[str]


def plan_dependency_install(
    folder: BoundedProjectFolder,
    package: PackageJson,
    inputs: DetectionInputs,
    commands: list[str],
    after_install: str = "",
) -> InstallSteps:
    """Plan the steps that install a project's dependencies. Raises DetectionError.

    Args:
        commands: the commands that the services run.
        after_install: a further command for the dependency layer.
    """
    version = _choose_node_version(folder, package, inputs.deployed.runtimes)
    manager, lock, tool = _choose_package_manager(folder, package)
    members, is_complete = read_members(folder, package)
    others, has_workspaces = members.values(), bool(list_workspace_patterns(folder, package.workspaces))
    libraries = [each for one in (package, *others) for each in one.all_dependencies.items()]
    for name, source in package.all_dependencies.items():
        if (source.startswith("workspace:") and not has_workspaces) or re.match(r"(file:|link:)?\.\./", source):
            raise DetectionError(
                f"package.json: {name} is outside of this folder; deploy the workspace's root, and start this package"
                f" with {inputs.format_suggested_command('--start-command COMMAND')}"
            )
    needs_sources = (
        any(re.match(r"file:|link:|portal:|\./", source) for _, source in libraries)
        or any(other.get_script(name) for other in others for name in _LIFECYCLE)
        or not all(map(is_safe_copy_path, members))
        or not is_complete
        or len(members) > _MAX_COPIED_MEMBERS
    )
    scripts = [name for name in _LIFECYCLE if package.get_script(name)]
    install = _make_install_command(manager, tool, is_locked=bool(lock))
    if tool.startswith("pnpm@10") and not package.package_manager and _may_expect_pnpm_9(folder):
        install += " --config.dangerouslyAllowAllBuilds=true"
    install = install if folder.has("package.json") else ""
    own = inputs.build.install_command
    command = install = install if own is None else own.strip()
    scripts = scripts if install else []
    if scripts:
        # Install scripts may need the sources, so they run later. Copying all files restores package.json.
        install = f"npm pkg delete {' '.join(f'scripts.{name}' for name in scripts)} && {install}"
    files = [*filter(folder.has, ("package.json", *filter(None, [lock]), *_CONFIGURATION)), *members]
    files += [".npmrc*"] * folder.has(".npmrc")
    is_opaque = bool(own and install) and not needs_only_copied_files(folder, command, _INSTALLER, files)
    copies = (
        [COPY_ALL]
        if needs_sources or is_opaque
        else make_copy_instructions(files, filter(folder.has, _INSTALL_FOLDERS))
    )
    needs_tools = any(name in _NEED_TOOLS or re.match(r"git[+:]|github:", source) for name, source in libraries)
    called = _collect_script_words(
        package, [*commands, own or "", inputs.build.build_command or "", "build heroku-postbuild", *scripts]
    )
    tools = [tool] * bool(tool)
    tools += [
        pin_package_manager(name, major)
        for name, major in _CALLED_TOOLS.items()
        if name != manager and {name, f"{name}x"} & called
    ]
    lines = make_apt_install_step(inputs.build.system_packages)
    lines += [f"RUN npm install --global --force {' '.join(tools)}"] if tools else []
    lines += make_non_root_user_steps()
    # Plug'n'Play would hide the libraries from commands that Yarn does not start.
    lines += ["ENV YARN_NODE_LINKER=node-modules"] if tool.startswith("@yarnpkg") else []
    lines += [
        "ENV PATH=/app/node_modules/.bin:$PATH",
        *copies,
        *make_run_instructions(install, inputs, is_trusted=own is None),
        *make_run_instructions(after_install, inputs),
        COPY_ALL,
    ]
    hooks, warnings = _plan_install_scripts(package, scripts, inputs)
    generates = any("prisma generate" in package.get_script(name) for name in scripts)
    if install and "prisma" in package.all_dependencies and folder.has("prisma/schema.prisma") and not generates:
        hooks += make_run_instructions("prisma generate", inputs)
    warnings += [SOURCES_WARNING] * (is_opaque and not needs_sources)
    warnings += [] if lock or not libraries else ["there is no lock file, so builds may get other library versions"]
    warnings += ["local packages need their sources, so each edit reinstalls the dependencies"] * needs_sources
    image = choose_base_image(inputs.images.node_image, version, needs_tools=needs_tools)
    return InstallSteps(
        version=version, manager=manager, image=image, command=command, lines=lines, hooks=hooks, warnings=warnings
    )


def _collect_script_words(package: PackageJson, commands: list[str]) -> set[str]:
    """Return all words in `commands` and in the package scripts that they call, transitively."""
    words: set[str] = set()
    for command in (waiting := list(commands)):
        new = set(re.findall(r"[\w:./@-]+", command)) - words
        words |= new
        waiting += [package.get_script(f"{prefix}{word}") for word in new for prefix in ("pre", "", "post")]
    return words


def _plan_install_scripts(
    package: PackageJson, scripts: list[str], inputs: DetectionInputs
) -> tuple[list[str], list[str]]:
    """Return the steps for the install scripts, and warnings. Git hooks are left out, since builds have no .git."""
    hooks: list[str] = []
    warnings = []
    for name, script in ((name, package.get_script(name)) for name in scripts):
        if not _GIT_HOOKS.search(script):
            hooks += make_run_instructions(f"npm run --ignore-scripts {name}", inputs)
            continue
        parts = (part.strip() for part in re.split(r"&&|;", script))
        rest = " && ".join(part for part in parts if part and not (_GIT_HOOKS.search(part) or part.startswith("git ")))
        if rest and re.search(r"""["'`(){}\n]|\b(?:if|test)\s|\[ """, script):
            warnings.append(
                f"the script {name} installs git hooks, so the build skips it; move its other commands to `build`"
            )
        elif rest:
            # The remaining commands may only set up a developer's machine, so tolerate their failure.
            hooks += make_run_instructions(
                f"({rest}) || echo 'warning: the script {name} has failed' >&2", inputs, is_trusted=False
            )
    return hooks, warnings


def _may_expect_pnpm_9(folder: BoundedProjectFolder) -> bool:
    """Return whether the project may expect pnpm 9, because it has no pnpm 10 build settings.

    Versions 9 and 10 write the same lock file, but 10 runs only the install scripts that a project allows.
    """
    return not any(
        _PNPM_10_SETTINGS.search(folder.read_for_search(name))
        for name in ("package.json", "pnpm-workspace.yaml", ".npmrc")
    )


def read_members(folder: BoundedProjectFolder, package: PackageJson) -> tuple[dict[str, PackageJson], bool]:
    """Return the workspace's packages, keyed by package.json path, and whether the list is known to be complete."""
    names = find_member_package_files(folder, list_workspace_patterns(folder, package.workspaces))
    is_complete, members = names is not None, {}
    for name in (each for each in folder.walk(4) if each.endswith("/package.json")) if names is None else names:
        try:
            members[name] = folder.read_json(name, PackageJson)
        except DetectionError:
            # It may be an excluded template or test fixture. Otherwise, the package manager reports it.
            members[name] = PackageJson()
    # Yarn allows nested workspaces.
    return members, is_complete and not any(get_declared_package_patterns(each.workspaces) for each in members.values())


def _choose_package_manager(folder: BoundedProjectFolder, package: PackageJson) -> tuple[str, str, str]:
    """Return (package manager, lock file, npm package that installs the manager). The last two may be ""."""
    named = re.fullmatch(r"(npm|pnpm|yarn|bun)@([0-9]+(?:\.[0-9]+){0,2}(?:-[\w.]+)?)(?:\+.*)?", package.package_manager)
    if package.package_manager and named is None:
        raise DetectionError("package.json: packageManager: expected npm, pnpm, yarn or bun, such as pnpm@10.4.1")
    lock = folder.find_first_existing(
        *(name for name, owner in _LOCK_FILES.items() if named is None or owner == named[1])
    )
    manager, version = (named[1], named[2]) if named else (_LOCK_FILES.get(lock, "npm"), "")
    version = version or _find_manager_version(folder, package, manager)
    if manager == "pnpm" and not version:
        found = re.search(r"^lockfileVersion:\W*([0-9]+)", folder.read_for_search(lock), re.MULTILINE)
        version = {"5": "7", "6": "8"}.get(found[1] if found else "", "10")
    elif manager == "yarn" and not version:
        found = re.search(r"^__metadata:\s+version: ([0-9]+)", folder.read_for_search(lock), re.MULTILINE)
        version = "1" if found is None else "3" if len(found[1]) == 1 and int(found[1]) < 8 else "4"
    # Node comes with npm.
    return manager, lock, "" if manager == "npm" else pin_package_manager(manager, version or "1")


def _find_manager_version(folder: BoundedProjectFolder, package: PackageJson, manager: str) -> str:
    """Return the version of pnpm or Bun that the project names besides `packageManager`, or "".

    An open range counts only if it excludes our pinned releases. Yarn's lock file decides alone.
    """
    declared = package.dev_engines.get("packageManager") if isinstance(package.dev_engines, dict) else None
    hints = (
        declared.get("version") if isinstance(declared, dict) and declared.get("name") == manager else None,
        package.volta.get(manager),
        read_version_file(folder, ".tool-versions", (manager,)),
        package.engines.get(manager) if isinstance(package.engines, dict) else None,
    )
    text = next((str(each).strip()[:200] for each in hints if each), "") if manager in _CALLED_TOOLS else ""
    if re.fullmatch(r"[0-9]{1,3}\.[0-9]{1,3}\.[0-9]{1,3}", text):
        return text
    found = re.fullmatch(r"(>=|[\^~]?) ?([0-9]{1,3})(?:\.[0-9x*]+)*", text)
    is_newer = found is not None and int(found[2]) > int(_CALLED_TOOLS[manager])
    return found[2] if found and (is_newer or found[1] != ">=") else ""


def pin_package_manager(manager: str, version: str) -> str:
    """Return the npm package spec that installs a package manager. A bare major version maps to our pinned release."""
    name = "@yarnpkg/cli-dist" if manager == "yarn" and version.partition(".")[0] != "1" else manager
    return f"{name}@{_TOOL_VERSIONS[manager].get(version, version)}"


def _make_install_command(manager: str, tool: str, *, is_locked: bool) -> str:
    if manager == "npm":
        return f"npm {'ci' if is_locked else 'install'} --include=dev --no-audit --no-fund"
    flag = " --immutable" if tool.startswith("@yarnpkg") else " --frozen-lockfile"
    return f"{manager} install{flag if is_locked else ''}"


def _list_node_version_hints(folder: BoundedProjectFolder, package: PackageJson) -> Iterator[tuple[str, Any]]:
    for name in (".nvmrc", ".node-version", ".tool-versions"):
        yield name, read_version_file(folder, name, ("nodejs", "node"))
    yield "package.json: volta.node", package.volta.get("node")
    yield "package.json: engines.node", package.engines.get("node") if isinstance(package.engines, dict) else None


def _choose_node_version(folder: BoundedProjectFolder, package: PackageJson, deployed: Mapping[str, str]) -> str:
    """Return the tag of the Node image."""
    place, given = next(((place, text) for place, text in _list_node_version_hints(folder, package) if text), ("", "*"))
    text = str(given).strip().lower()[:200]
    if exact := re.fullmatch(r"=?v?([0-9]{1,3}(?:\.[0-9]+){0,2})(?:\.[x*])*", text):
        return exact[1]
    if text in ("lts/*", "lts", "node", "stable", "latest", "current"):
        newest = runtime_versions.find_newest_version("Node", is_lts=text.startswith("lts"))
        return runtime_versions.to_series("Node", deployed.get("Node", newest))
    for series in runtime_versions.RUNTIMES["Node"]:
        if series.lts_name and series.lts_name == text.removeprefix("lts/"):
            return series.version
    text = "*" if text == "system" else text
    try:
        wanted = semantic_version.NpmSpec(" ".join(re.sub(r"([<>=^~])\s*v?", r"\1", text).split()))
    except ValueError, AttributeError:
        raise DetectionError(f"{place}: expected a Node version such as 24 or >=22, got {text!r}") from None
    # The tag of a major or minor version means its newest release.
    minors = re.findall(r"(?<![0-9.])[0-9]{1,3}\.[0-9]+", text)
    for tag in (*runtime_versions.list_candidates("Node", deployed), *minors):
        if semantic_version.Version.coerce(".".join([*tag.split("."), "999", "999"][:3])) in wanted:
            return str(tag)
    raise DetectionError(f"{place}: no known Node version matches {text!r}; write one such as 24 into .nvmrc")

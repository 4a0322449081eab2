"""Chooses a Python project's version and package manager, and generates its Dockerfile's install steps."""

import json
import operator
import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from api.formats.detection import runtime_versions
from api.formats.detection.dockerfile_instructions import (
    SOURCES_WARNING,
    make_run_instructions,
    needs_only_copied_files,
)
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe import (
    COPY_ALL,
    DetectionInputs,
    is_safe_copy_path,
    join_names_truncated,
    make_copy_instructions,
    read_version_file,
)

_REQUIREMENTS = ("requirements.txt", "requirements/production.txt", "requirements/prod.txt", "requirements/base.txt")
MANIFESTS = (*_REQUIREMENTS, "pyproject.toml", "Pipfile", "setup.py")
_MANAGERS = {
    "uv": (("pyproject.toml", "uv.lock"), "uv sync --frozen --inexact --no-dev --no-install-project"),
    "poetry": (("pyproject.toml", "poetry.lock"), "poetry install --only main --no-root --no-interaction --no-cache"),
    "pdm": (("pyproject.toml", "pdm.lock"), "pdm install --prod --frozen-lockfile --no-self"),
    "pipenv": (("Pipfile", "Pipfile.lock"), "pipenv install --deploy"),
}
"""For each package manager: its manifest and lock file, and its install command."""
_TOOL_VERSIONS = {
    "uv": {8: "0.14.0"},
    "poetry": {10: "2.5.4", 9: "2.2.1", 8: "1.8.5"},
    "pdm": {10: "2.29.3", 9: "2.26.9", 8: "2.20.1"},
    "pipenv": {11: "2027.0.6", 10: "2026.10.3", 9: "2025.0.4", 8: "2024.4.1"},
}
"""The release of each package manager, keyed by the lowest Python 3 minor version that it supports.

They are pinned so that an unchanged commit keeps building.
"""
_FIRST_WHEELS: dict[str, dict[int, tuple[int, ...]]] = {
    "psycopg2-binary": {11: (2, 9, 5), 12: (2, 9, 9), 13: (2, 9, 10)},
    "numpy": {11: (1, 23, 2), 12: (1, 26), 13: (2, 1)},
    "pandas": {11: (1, 5), 12: (2, 1, 1), 13: (2, 2, 3)},
    "pillow": {11: (9, 2), 12: (10,), 13: (10, 4)},
    "pydantic-core": {13: (2, 20)},
}
"""For each compiled library and Python 3 minor version, the first release that ships a wheel."""
_PIN = re.compile(r"[\w.-]++\s*+==\s*+([0-9]{1,4})\.([0-9]{1,4})\.([0-9]{1,4})\s*+(?:\\|--|\Z)")
_UNBOUNDED = re.compile(r"[\w.-]++(?:\[[^\]]*+\])?\s*+(?:\*|>=?[^<,]*+)?")
VERSION_CLAUSE = re.compile(r"(\^|~=|~|[<>=!]=|[<>]|)\s*([0-9]{1,3})(?:\.([0-9]{1,3}))?(?:\.([0-9]{1,3}))?(\.\*)?")
_ORDER = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_MAX_INCLUDES = 50
_INSTALLER = re.compile(r"(?:uv )?pip3? install |pipenv (?:install|sync)\b|.* --no-(?:install-project|root|self)\b")
"""Commands that install the dependencies, but not the project itself."""


class _ProjectTable(Struct, frozen=True, rename="kebab"):
    requires_python: str = ""
    dependencies: list[str] = []
    dynamic: list[str] = []
    scripts: dict[str, Any] = {}


class _PoetryTable(Struct, frozen=True):
    dependencies: dict[str, Any] = {}
    scripts: dict[str, Any] = {}


class _ToolTable(Struct, frozen=True):
    poetry: _PoetryTable | None = None


class _PyProject(Struct, frozen=True):
    project: _ProjectTable = _ProjectTable()
    tool: _ToolTable = _ToolTable()


class _Pipfile(Struct, frozen=True):
    packages: dict[str, Any] = {}
    requires: dict[str, str] = {}


class InstallSteps(Struct, frozen=True, kw_only=True):
    """The Dockerfile steps that install a Python project's dependencies into its virtual environment.

    Attributes:
        libraries: the normalised names of the direct production dependencies.
        command: the install command that `lines` run; "" if there is nothing to install.
        tool: the package that provides the package manager; "" for pip.
        after_copy: the instructions that must run after the sources are copied.
        needs_tools: whether a dependency must be compiled, or is fetched from git.
        max_minor: the newest Python 3 minor version that has wheels for the pinned libraries; None if no limit is
            known.
    """

    manager: str
    libraries: frozenset[str]
    command: str
    tool: str = ""
    lines: list[str]
    after_copy: list[str] = []
    needs_tools: bool
    max_minor: int | None = None
    warnings: list[str] = []


def make_pip_install_steps(arguments: Iterable[str], inputs: DetectionInputs) -> list[str]:
    """Return the instructions that run `pip install` with the build secrets."""
    words = ["pip", "install", *arguments]
    return make_run_instructions(shlex.join(words), inputs) if inputs.secrets else [f"RUN {json.dumps(words)}"]


def pin_package_manager(manager: str, python: str) -> str:
    """Return the pinned pip requirement for a package manager, given the Python image's tag `python`."""
    minor = int(python.split(".")[1])
    # This extra pins PDM's own dependencies, whose newest releases have broken it.
    name = "pdm[locked]" if manager == "pdm" else manager
    version = next((version for lowest, version in _TOOL_VERSIONS[manager].items() if minor >= lowest), "")
    # Older Python versions get no new tool releases, so they need no pin.
    return f"{name}=={version}" if version else manager


def plan_dependency_install(folder: BoundedProjectFolder, inputs: DetectionInputs) -> InstallSteps:
    """Choose the package manager and plan the install steps. Raises DetectionError.

    A lock file takes precedence over requirements.txt, which is often exported from it.
    """
    pyproject, requirements = folder.read_toml("pyproject.toml", _PyProject), folder.find_first_existing(*_REQUIREMENTS)
    poetry = pyproject.tool.poetry
    manager = next((name for name, (files, _) in _MANAGERS.items() if all(map(folder.has, files))), "")
    if not (manager or requirements):
        manager = "pipenv" if folder.has("Pipfile") else "" if poetry is None else "poetry"
    declared, warnings = list(pyproject.project.dependencies), []
    if manager:
        table = poetry.dependencies if poetry else {}
        table = folder.read_toml("Pipfile", _Pipfile).packages if manager == "pipenv" else table
        declared += [f"{name} {details}" for name, details in table.items()]
        files, command = _MANAGERS[manager]
        present = list(filter(folder.has, (*files, *(["uv.toml"] if manager == "uv" else []))))
        is_local = bool(
            re.search(
                r'(?:editable|directory|virtual|path|url)"?\s*[=:] "(?!\.?"|https?:|git|ssh:)',
                "".join(map(folder.read_text, present)),
            )
        )
        command = command if folder.has(files[1]) else command.replace("--deploy", "--skip-lock")
        if manager == "uv" and (missing := _list_missing_from_uv_lock(folder, declared)):
            command = command.replace(" --frozen", "")
            warnings.append(
                f"uv.lock lacks {join_names_truncated(missing)}, so the build updates it; run `uv lock` and commit it"
            )
        install = make_run_instructions(f"/opt/tools/bin/{command}", inputs)
    elif requirements:
        present, declared, is_local = _read_requirements(folder, requirements)
        command, install = f"pip install -r {requirements}", make_pip_install_steps(["-r", requirements], inputs)
    else:
        present, is_local = [], "dependencies" in pyproject.project.dynamic or (folder.has("setup.py") and not declared)
        wanted = ["."] if is_local else declared
        command, install = (
            (f"pip install {shlex.join(wanted)}", make_pip_install_steps(wanted, inputs)) if wanted else ("", [])
        )
    warnings += ["local packages need their sources, so each edit reinstalls the dependencies"] * is_local
    is_locked = bool(manager) and folder.has(_MANAGERS[manager][0][1])
    names = (_normalise_package_name(each) for each in declared if _UNBOUNDED.fullmatch(each))
    if not is_locked and (loose := list(filter(None, names))):
        warnings.append(
            f"{join_names_truncated(loose)}: no version is pinned, so builds get the newest, which may not work"
        )
    if (own := inputs.build.install_command) is not None:
        command, install = own.strip(), make_run_instructions(own, inputs, is_trusted=False)
        manager = next((word for word in re.findall(r"[\w.-]+", own) if word in _MANAGERS), manager)
        if command and not (is_local or needs_only_copied_files(folder, command, _INSTALLER, present)):
            is_local = True
            warnings.append(SOURCES_WARNING)
    has_scripts = bool(pyproject.project.scripts or (poetry and poetry.scripts))
    needs_tools = any(map(_needs_compiler_or_git, declared))
    return InstallSteps(
        manager=manager or "pip",
        libraries=frozenset(filter(None, map(_normalise_package_name, declared))),
        command=command,
        tool=manager,
        lines=[*([COPY_ALL] if is_local else make_copy_instructions(present)), *install],
        after_copy=make_pip_install_steps(["--no-deps", "--editable", "."], inputs)
        if has_scripts and (folder.has("Procfile") or inputs.processes)
        else [],
        needs_tools=needs_tools,
        max_minor=None if needs_tools else min(_list_max_pythons_with_wheels(declared), default=None),
        warnings=warnings,
    )


def _list_missing_from_uv_lock(folder: BoundedProjectFolder, declared: list[str]) -> list[str]:
    """Return the dependencies that were added after uv.lock was written. `--frozen` would leave them out."""
    locked = set(re.findall(r'^name = "([^"\n]+)"', folder.read_text("uv.lock"), re.MULTILINE))
    # The lock file omits a dependency whose marker never holds.
    wanted = {_normalise_package_name(each) for each in declared if ";" not in each}
    return sorted(wanted - locked) if locked else []


def _list_max_pythons_with_wheels(requirements: list[str]) -> Iterator[int]:
    for requirement in requirements:
        if (pin := _PIN.match(requirement)) is not None:
            wheels = _FIRST_WHEELS.get(_normalise_package_name(requirement), {})
            yield from (minor - 1 for minor, first in wheels.items() if tuple(map(int, pin.groups())) < first)


def _normalise_package_name(requirement: str) -> str:
    found = re.match(r"[A-Za-z0-9][\w.-]*", requirement.strip())
    return re.sub(r"[_.-]+", "-", found[0]).lower() if found else ""


def _needs_compiler_or_git(requirement: str) -> bool:
    name = _normalise_package_name(requirement)
    is_compiled = name in ("psycopg2", "mysqlclient", "uwsgi") or (name == "psycopg" and "binary" not in requirement)
    return is_compiled or "git+" in requirement or "'git':" in requirement


def _read_requirements(folder: BoundedProjectFolder, first: str) -> tuple[list[str], list[str], bool]:
    """Parse the requirements file `first` and the files that it includes.

    Returns all these file names, their requirements, and whether any requirement refers to local files.
    """
    files, requirements, is_local = [first], [], False
    for name in files:
        for line in (each.partition(" #")[0].strip() for each in folder.read_text(name).split("\n")):
            if included := re.fullmatch(r"(?:-[rc]|--requirement|--constraint)[\s=]*(?!https?:)([^\s=]+)", line):
                path = posixpath.normpath(posixpath.join(posixpath.dirname(name), included[1]))
                if not (is_safe_copy_path(path) and folder.has(path)) or len(files) > _MAX_INCLUDES:
                    raise DetectionError(f"{name}: expected a file in this folder, got {included[1][:200]!r}")
                files += [] if path in files else [path]
            elif (
                re.match(r"(?:(?:-e|--editable)[\s=]*)?(?:\.|file:|[\w-]+/)", line)
                or re.search(r"(?:^|\s)(?:-f|--find-links)[\s=]*(?!https?:)[^\s=]", line)
                or "@ file:" in line
            ):
                is_local = True
            elif line and line[0] != "#":
                requirements.append(line)
    return files, requirements, is_local


def _list_python_version_hints(folder: BoundedProjectFolder) -> Iterator[tuple[str, str]]:
    for name in (".python-version", "runtime.txt", ".tool-versions"):
        yield name, read_version_file(folder, name, ("python",))
    requires = folder.read_toml("Pipfile", _Pipfile).requires
    yield "Pipfile: requires", requires.get("python_full_version") or requires.get("python_version", "")
    pyproject = folder.read_toml("pyproject.toml", _PyProject)
    yield "pyproject.toml: requires-python", pyproject.project.requires_python
    if pyproject.tool.poetry is not None:
        yield (
            "pyproject.toml: tool.poetry.dependencies.python",
            str(pyproject.tool.poetry.dependencies.get("python", "")),
        )


def choose_python_version(folder: BoundedProjectFolder, max_minor: int | None, deployed: Mapping[str, str]) -> str:
    """Return the tag of the Python image. Versions up to `max_minor` are preferred. Raises DetectionError."""
    known = [int(each.partition(".")[2]) for each in runtime_versions.list_candidates("Python", deployed)]
    minors = sorted(known, key=lambda minor: max_minor is not None and minor > max_minor)
    place, text = next(((place, text) for place, text in _list_python_version_hints(folder) if text), ("", "*"))
    text = text.strip()[:200]
    if exact := re.fullmatch(r"(?:c?python[-@]?|==\s*)?(3\.[0-9]+(?:\.[0-9]+)?)", text):
        return exact[1]
    text = text.removeprefix("python-")
    if text in ("*", "system"):
        return f"3.{minors[0]}"
    if not VERSION_CLAUSE.search(text) or VERSION_CLAUSE.sub("", text).strip(" ,|"):
        raise DetectionError(f"{place}: expected a Python version such as 3.13 or >=3.11, got {text!r}")
    for minor in minors:
        # The tag of a minor version means its newest release.
        if any(
            all(satisfies_version_clause((3, minor, 999), each) for each in VERSION_CLAUSE.finditer(part))
            for part in re.split(r"\|+", text)
        ):
            return f"3.{minor}"
    raise DetectionError(
        f"{place}: expected Python 3.{min(known)} or later, got {text!r}; for another version, add a Dockerfile"
    )


def satisfies_version_clause(version: tuple[int, ...], clause: re.Match[str]) -> bool:
    """Return whether `version` satisfies one clause of PEP 440, or of Poetry's ``^`` and ``~``."""
    sign, given = clause[1], tuple(int(part) for part in clause.group(2, 3, 4) if part)
    if sign in _ORDER:
        return bool(_ORDER[sign](version, given))
    fixed = {"^": 1, "~": 2, "~=": len(given) - 1}.get(sign, len(given))
    is_equal = version[: min(fixed, len(given))] == given[:fixed] and version >= given
    return is_equal != (sign == "!=")

"""Generates the Dockerfile for a Python project: Django, an ASGI or WSGI application, or a Procfile command."""

import re
import shlex
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from api.formats.detection import static_site
from api.formats.detection.dockerfile_instructions import (
    declare_arguments,
    make_apt_install_step,
    make_run_instructions,
)
from api.formats.detection.procfile import RELEASE, WEB, has_only_workers, warn_about_missing_web_process
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.python_install import (
    MANIFESTS,
    InstallSteps,
    choose_python_version,
    make_pip_install_steps,
    pin_package_manager,
    plan_dependency_install,
)
from api.formats.detection.recipe import (
    COPY_ALL,
    BuildRecipe,
    DetectionInputs,
    assemble_dockerfile,
    choose_base_image,
    find_port_in_command,
    make_non_root_user_steps,
    make_shell_argv,
)

_PORT = 8000
_OUTPUTS = "site _site output build/html _build/html public dist build"
_MODULES = ("main", "app", "wsgi", "asgi", "server", "api", "application", "run", "__init__")
"""Conventional names of the module that defines the application, in order of preference."""
_MODULE_PATH = re.compile(r"(?:[A-Za-z_][A-Za-z0-9_-]*/)*[A-Za-z_][A-Za-z0-9_]*\.py")
_APPLICATION = re.compile(
    r"^([A-Za-z_][A-Za-z0-9_]*)(?::[^=\n]++)? *= *(?:\w+\.)?(FastAPI|Starlette|Litestar|Quart|Flask|create_app)\(",
    re.MULTILINE,
)
_ASGI = ("fastapi", "starlette", "litestar", "quart")
_MAX_FILES = 200
# Only the cluster's proxy and the stack's own services reach the port.
_GUNICORN = "gunicorn {} --bind 0.0.0.0:$PORT --threads 4 --access-logfile - --forwarded-allow-ips '*'"
_UVICORN = "uvicorn {} --host 0.0.0.0 --port $PORT --forwarded-allow-ips '*'"
_STREAMLIT = "streamlit run {} --server.address 0.0.0.0 --server.port $PORT --server.headless true"
_IMPORTS_STREAMLIT = re.compile(r"^(?:import|from) streamlit\b", re.MULTILINE)
_STARTS_STREAMLIT = re.compile(r"""streamlit\.web|["']streamlit["', ]{1,5}run""")


class _ServerCommand(Struct, frozen=True, kw_only=True):
    """The command that starts a Python project's server, and its prerequisites.

    Attributes:
        needs: the pip requirements that the command needs, keyed by library. The build adds any that the project does
            not list.
        before: Django's `collectstatic` command. It runs before each start of the web process, unless the start command
            already includes it.
    """

    framework: str = ""
    command: str = ""
    needs: dict[str, str] = {}
    before: str = ""
    warnings: list[str] = []


def make_python_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the build recipe for a Python project. Raises DetectionError if there is nothing to start."""
    installation = plan_dependency_install(folder, inputs)
    if inputs.build.is_static_site:
        stage = _make_build_stage_recipe(folder, inputs, installation, [], " AS build")
        return static_site.make_built_site_recipe(folder, inputs, stage, _OUTPUTS, "static", is_single_page=False)
    server = _detect_django_server(folder, inputs) or _detect_application_server(folder, installation.libraries)
    start = "" if has_only_workers(inputs.processes) else inputs.processes.get(WEB) or server.command
    needs = {name: name for name in ("gunicorn", "uvicorn") if re.search(rf"\b{name}\b", start)} | server.needs
    added = [requirement for name, requirement in needs.items() if name not in installation.libraries]
    builder = _make_build_stage_recipe(folder, inputs, installation, added)
    if not (start or has_only_workers(inputs.processes)):
        raise DetectionError(
            "found a Python project, but no Django, FastAPI, Flask or Streamlit application, and no main.py: run"
            f" {inputs.format_suggested_command('--start-command COMMAND')} with a server that listens on"
            " $PORT; for a static site, give"
            " --build-command and --output-folder"
        )
    warnings = [*builder.warnings, *server.warnings]
    warnings += warn_about_missing_web_process(inputs.processes, server.command if server.framework else "")
    warnings += [f"the project does not list {' and '.join(added)}, so the build adds them"] * bool(added)
    if folder.has("package.json") and inputs.build.build_command is None:
        flags = "--system-package npm --build-command 'npm ci && npm run build'"
        warnings.append(f"package.json is ignored; to build its assets, run {inputs.format_suggested_command(flags)}")
    command = make_shell_argv(start) if start else None
    before = f"{server.before} && " if server.before and "collectstatic" not in start else ""
    if command is not None:
        command[-1] = before + command[-1]
    summary = f"{server.framework}{' on ' * bool(server.framework)}{builder.summary}"
    port = find_port_in_command(start) or _PORT
    return replace(
        builder,
        summary=summary,
        dockerfile=assemble_dockerfile(summary, [builder.dockerfile], port, command),
        port=port,
        starts_web=bool(start),
        warnings=tuple(warnings),
        start_command=before + start if start else None,
    )


def _make_build_stage_recipe(
    folder: BoundedProjectFolder, inputs: DetectionInputs, installation: InstallSteps, added: list[str], stage: str = ""
) -> BuildRecipe:
    """Return a recipe whose Dockerfile installs and builds the project, but does not start it.

    `added` lists extra requirements to install.
    """
    version = choose_python_version(folder, installation.max_minor, inputs.deployed.runtimes)
    command = inputs.build.build_command or ""
    lines = [
        f"FROM {choose_base_image(inputs.images.python_image, version, needs_tools=installation.needs_tools)}{stage}",
        *make_apt_install_step(inputs.build.system_packages),
        *make_non_root_user_steps("/opt/venv", *(["/opt/tools"] if installation.tool else [])),
        "ENV PYTHONUNBUFFERED=1 PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1",
    ]
    if installation.tool:
        tool = shlex.quote(pin_package_manager(installation.tool, version))
        lines.append(f"RUN python -m venv /opt/tools && /opt/tools/bin/pip install {tool}")
    steps = make_run_instructions(command, inputs, is_trusted=False)
    lines += [
        "RUN python -m venv /opt/venv",
        f"ENV VIRTUAL_ENV=/opt/venv PATH=/opt/venv/bin:{'/opt/tools/bin:' * bool(installation.tool)}$PATH",
        *["ENV UV_PROJECT_ENVIRONMENT=/opt/venv UV_NO_SYNC=1"] * (installation.tool == "uv"),
        *installation.lines,
        # pip keeps the installed version if another library has already pulled it in.
        *(make_pip_install_steps(added, inputs) if added else []),
        COPY_ALL,
        *installation.after_copy,
        f"ENV PYTHONPATH={'/app:/app/src' if folder.has('src') else '/app'}",
        *(declare_arguments(inputs) if steps else ()),
        *steps,
    ]
    return BuildRecipe(
        method="python",
        summary=f"Python {version} with {installation.manager}",
        dockerfile="\n".join(lines),
        port=_PORT,
        arguments=tuple(sorted(inputs.arguments)) if steps else (),
        secrets=inputs.secrets if steps or added or installation.command or installation.after_copy else (),
        warnings=tuple(installation.warnings),
        install_command=installation.command,
        build_command=command,
    )


def _list_modules(folder: BoundedProjectFolder) -> list[str]:
    return list(filter(_MODULE_PATH.fullmatch, folder.walk(3)))


def _path_to_module_name(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def _detect_django_server(folder: BoundedProjectFolder, inputs: DetectionInputs) -> _ServerCommand | None:
    modules = _list_modules(folder)
    manage = next((name for name in modules if name.rpartition("/")[2] == "manage.py"), "")
    if not manage or "django" not in (script := folder.read_for_search(manage)):
        return None
    root = manage.removesuffix("manage.py")
    named = re.search(r"DJANGO_SETTINGS_MODULE\W+([A-Za-z0-9_]+)", script)
    own = [name for name in modules if name.startswith(f"{root}{named[1]}/" if named else root)]
    settings = "\n".join(islice((folder.read_for_search(name) for name in own if "settings" in name), _MAX_FILES))
    command, place = "", root.rstrip("/")
    for ending, pattern, flag in (("/wsgi.py", _GUNICORN, "--chdir"), ("/asgi.py", _UVICORN, "--app-dir")):
        if not command and (
            found := [name for name in (*own, *modules) if name.startswith(root) and name.endswith(ending)]
        ):
            command = pattern.format(f"{_path_to_module_name(found[0].removeprefix(root))}:application")
            command += f" {flag} {place}" if place else ""
    # `startproject` generates no requirements file, but records the Django version in the settings.
    made_by = re.search(r"using Django ([0-9]+\.[0-9]+)", settings)
    has_list = folder.find_first_existing(*MANIFESTS)
    warnings = []
    if re.search(r"^ALLOWED_HOSTS *= *\[\]", settings, re.MULTILINE):
        warnings.append("ALLOWED_HOSTS is empty in the Django settings, so requests for your domain get status 400")
    if {each.strip() for each in re.findall(r"^[ \t]*+DEBUG *=([^#\n]*)", settings, re.MULTILINE)} == {"True"}:
        warnings.append("DEBUG is True in the Django settings, so visitors see debug pages with your settings")
    if RELEASE not in inputs.processes and "migrate" not in inputs.processes.get(WEB, ""):
        warnings.append(f"no migrations run: add a Procfile with `release: python {manage} migrate`")
    return _ServerCommand(
        framework="Django",
        command=command,
        needs={} if has_list else {"django": f"Django~={made_by[1]}.0" if made_by else "Django"},
        # Run this at startup, because the settings often need secret variables, which builds get only on request.
        before=f"python {manage} collectstatic --noinput" if re.search("^STATIC_ROOT", settings, re.MULTILINE) else "",
        warnings=warnings,
    )


def _detect_application_server(folder: BoundedProjectFolder, libraries: frozenset[str]) -> _ServerCommand:
    def rank(path: str) -> tuple[bool, int, int]:
        name = path.rpartition("/")[2].removesuffix(".py")
        return name not in _MODULES, path.count("/"), _MODULES.index(name) if name in _MODULES else 0

    factory = None
    for path in sorted(_list_modules(folder), key=rank)[:_MAX_FILES]:
        source, module = folder.read_for_search(path), _path_to_module_name(path.removeprefix("src/"))
        if found := _APPLICATION.search(source):
            is_made = found[2] == "create_app"
            is_asgi = not libraries.isdisjoint(_ASGI) if is_made else found[2] != "Flask"
            return _ServerCommand(
                framework="" if is_made else found[2],
                command=(_UVICORN if is_asgi else _GUNICORN).format(f"{module}:{found[1]}"),
                needs={} if is_made or libraries else {found[2].lower(): found[2].lower()},
            )
        if factory is None and re.search(r"^def create_app\(", source, re.MULTILINE):
            if "Flask(" in source:
                factory = _ServerCommand(framework="Flask", command=_GUNICORN.format(f"'{module}:create_app()'"))
            elif "FastAPI(" in source:
                factory = _ServerCommand(framework="FastAPI", command=_UVICORN.format(f"--factory {module}:create_app"))
    script = folder.find_first_existing("main.py", "app.py", "server.py")
    return (
        factory
        or _find_streamlit(folder, script, libraries)
        or _ServerCommand(command=f"python {script}" if script else "")
    )


def _find_streamlit(folder: BoundedProjectFolder, script: str, libraries: frozenset[str]) -> _ServerCommand | None:
    """Return the server for a Streamlit application, or None if the project is not one.

    `script` is the file that would run otherwise. It may start Streamlit itself, or be the real application.
    """
    if script and _STARTS_STREAMLIT.search(folder.read_for_search(script)):
        return None
    others = (name for name in folder.walk(1) if name.endswith(".py") and not name.startswith("pages/"))
    usual = ("streamlit_app.py", "main.py", "app.py", "server.py", "Home.py", "Hello.py")
    for name in (*usual, *(() if script else islice(others, _MAX_FILES))):
        if _IMPORTS_STREAMLIT.search(folder.read_for_search(name)):
            needs = {} if libraries else {"streamlit": "streamlit"}
            return _ServerCommand(framework="Streamlit", command=_STREAMLIT.format(shlex.quote(name)), needs=needs)
    return None

"""Projects from the frameworks' own generators, and base images that build them without a network.

Each function downloads the packages of its project into a cache, which becomes part of the base image.
"""

import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Mapping
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from msgspec import Struct

from api.formats.detection import nodejs_install, python_install
from tests.applications.images import assemble
from tests.lab.engines import unpack_package
from tests.support.program_images import libraries
from tests.support.wheels import FOR_IMAGES, find_pip

_PATH = "PATH=/usr/local/bin:/usr/bin:/bin:/busybox"
_GENERATORS = {
    "express": "express-generator@4.16.1 --no-view project",
    "vite": "create-vite@7 project --template react-ts",
    "next": "create-next-app@15 project --ts --app --empty --no-tailwind --no-eslint --no-src-dir --no-turbopack"
    " --import-alias @/* --use-npm --skip-install --disable-git",
}
_PAGES = {
    "express": ("public/index.html", "Welcome to Express"),
    "vite": ("index.html", "<title>"),
    "next": ("app/page.tsx", "Hello world!"),
}
_NODE_TOOLS = {"pnpm": ("pnpm", "10"), "yarn": ("yarn", "1"), "berry": ("yarn", "4"), "bun": ("bun", "1")}
_FASTAPI = 'from fastapi import FastAPI\n\napp = FastAPI()\n\n\n@app.get("/")\ndef index():\n    return "Hello"\n'

_INDEX_IN_IMAGE = """
import sys
if sys.prefix == "/opt/tools":
    import contextlib, functools, http.server, threading
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory="/cache/index")
    # A child process finds the port taken by its parent.
    with contextlib.suppress(OSError):
        server = http.server.ThreadingHTTPServer(("127.0.0.1", %d), handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
"""


class Project(Struct, frozen=True, kw_only=True):
    """A generated project.

    Attributes:
        image: the archive of the base image `name`, for the setting `builds.<language>_image`.
        page, text: a file with a text that the response for `path` has.
        install: a part of the instruction that installs the dependencies.
    """

    folder: Path
    language: str
    name: str
    image: bytes
    page: str
    text: str
    path: str = "/"
    install: str


def _run(folder: Path, *command: str | Path, env: Mapping[str, str] = {}) -> str:
    env = {**os.environ, "CI": "1", "NEXT_TELEMETRY_DISABLED": "1", **env}
    done = subprocess.run(command, cwd=folder, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def make_node_project(work: Path, framework: str, manager: str) -> Project:
    """The Next.js template `--empty` has no web fonts."""
    folder, cache = work / "project", work / "cache"
    _run(work, "npx", "--yes", *_GENERATORS[framework].split())

    def locate(root: str | Path) -> dict[str, str]:
        places = {"npm_config_cache": "npm", "npm_config_store_dir": "pnpm", "YARN_CACHE_FOLDER": "yarn"}
        places |= {"BUN_INSTALL_CACHE_DIR": "bun", **({"YARN_GLOBAL_FOLDER": "berry"} if manager == "berry" else {})}
        return {name: f"{root}/{place}" for name, place in places.items()}

    # The caches know packages by their URLs.
    registry = _run(work, "npm", "config", "get", "registry")
    settings = {
        "npm_config_registry": registry,
        "YARN_NPM_REGISTRY_SERVER" if manager == "berry" else "YARN_REGISTRY": registry,
    }
    # Without its URLs in the lock file, `npm ci` asks the registry in a way that the cache does not cover.
    settings["npm_config_omit_lockfile_registry_resolved"] = "false"
    program, major = _NODE_TOOLS.get(manager, ("npm", ""))
    if major:
        tool = nodejs_install.pin_package_manager(program, major)
        _run(work, "npm", "install", "--global", "--prefix", work / "tools", tool, env=locate(cache))
    # With CI set, Yarn 2+ would refuse to write the lock file.
    first = {"YARN_NODE_LINKER": "node-modules", "YARN_ENABLE_IMMUTABLE_INSTALLS": "false"}
    _run(folder, work / "tools/bin" / program if major else "npm", "install", env=locate(cache) | settings | first)
    node, npm = (Path(shutil.which(name) or name).resolve() for name in ("node", "npm"))
    (work / "links").mkdir()
    (work / "links/npm").symlink_to("../lib/node_modules/npm/bin/npm-cli.js")
    shutil.copy(node, work / "links/node")
    # Compiled modules link to these parts of the C library.
    needed = [path for name in ("dl", "rt", "pthread", "util") for path in Path("/lib").glob(f"*/lib{name}.so.*")]
    sources = {str(path)[1:]: path.resolve() for path in (*libraries([node]), *needed)}
    sources |= {"usr/local/bin": work / "links", "usr/local/lib/node_modules/npm": npm.parents[1], "cache": cache}
    offline = {**locate("/cache"), **settings, "npm_config_offline": "true"}
    # pnpm would link to root's files in the cache, whose mode the build's user cannot change.
    offline["npm_config_package_import_method"] = "copy"
    name = f"node:{framework}-{manager}"
    image = assemble(name, sources, writable="cache", Env=[_PATH, *map("=".join, offline.items())])
    page, text = _PAGES[framework]
    install = "npm ci" if manager == "npm" else f"{program} install"
    return Project(folder=folder, language="node", name=name, image=image, page=page, text=text, install=install)


def make_python_project(work: Path, framework: str, manager: str) -> Project:
    """FastAPI has no generator, so its project is the tutorial's first file."""
    folder, cache = work / "project", work / "cache"
    folder.mkdir()
    wanted = {"django": ["django~=5.2.0", "gunicorn"], "fastapi": ["fastapi", "uvicorn"]}[framework]
    download = ("download", "--quiet", *FOR_IMAGES, "-d", cache / "wheels")
    tools = [] if manager == "pip" else [python_install.pin_package_manager(manager, "3.11")]
    for requirements in filter(None, (wanted, tools)):
        _run(work, *find_pip(work), *download, *requirements)
    _run(work, sys.executable, "-m", "venv", "tools")
    _run(work, *find_pip(work, work / "tools/bin/python"), "install", "--quiet", *(tools or wanted[:1]))
    extra: dict[str, Path] = {}
    if framework == "django":
        _run(work, work / "tools/bin/django-admin", "startproject", "shop", folder)
        with (folder / "shop/settings.py").open("a") as settings:
            settings.write('DEBUG = False\nALLOWED_HOSTS = ["*"]\nSTATIC_ROOT = BASE_DIR / "static"\n')
        with (folder / "shop/urls.py").open("a") as urls:
            urls.write('admin.site.site_header = "Hello"\n')
    elif manager == "uv":
        env = {"UV_CACHE_DIR": str(cache / "uv"), "UV_PYTHON_DOWNLOADS": "never"}
        _run(folder, work / "tools/bin/uv", "init", "--vcs", "none", "--python", "3.11", env=env)
        _run(folder, work / "tools/bin/uv", "add", *wanted, env=env)
    elif manager != "pip":
        extra["startup/sitecustomize.py"] = _lock_with_local_index(work, manager, wanted)
    else:
        (folder / "requirements.txt").write_text("fastapi\n")
    if framework == "fastapi":
        (folder / "main.py").write_text(_FASTAPI)
    (work / "python").symlink_to("/usr/bin/python3")
    sources = {".": unpack_package("bookworm", "python3-venv"), "usr/local/bin/python": work / "python", "cache": cache}
    sources |= extra
    # Django needs it, and the official images have it.
    sources["usr/share/zoneinfo/UTC"] = Path("/usr/share/zoneinfo/UTC").resolve()
    offline = ["PIP_NO_INDEX=1", "PIP_FIND_LINKS=/cache/wheels", "UV_OFFLINE=1", "UV_CACHE_DIR=/cache/uv"]
    offline.append("PYTHONPATH=/startup")
    name = f"python:{framework}-{manager}"
    return Project(
        folder=folder,
        language="python",
        name=name,
        image=assemble(name, sources, writable="cache", Env=[_PATH, *offline]),
        page="shop/urls.py" if framework == "django" else "main.py",
        text="Hello",
        path="/admin/login/" if framework == "django" else "/",
        install={"uv": "uv sync", "pip": '"pip", "install"'}.get(manager, f"{manager} install"),
    )


def _lock_with_local_index(work: Path, manager: str, wanted: list[str]) -> Path:
    """Write the manifest and the lock file. Returns a `sitecustomize` module that serves the same index in a build.

    Poetry, PDM and Pipenv ask their index even for locked packages, so it runs on loopback.
    """
    for wheel in (work / "cache/wheels").iterdir():
        place = work / "cache/index" / wheel.name.partition("-")[0].lower().replace("_", "-")
        place.mkdir(parents=True, exist_ok=True)
        shutil.copy(wheel, place)
    handler = partial(SimpleHTTPRequestHandler, directory=work / "cache/index")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f'url = "http://127.0.0.1:{server.server_port}/"\n'
        if manager == "pipenv":
            packages = "".join(f'{name} = "*"\n' for name in wanted)
            name, text = "Pipfile", f'[[source]]\nname = "own"\nverify_ssl = false\n{url}[packages]\n{packages}'
        else:
            project = f'[project]\nname = "a"\nversion = "1"\nrequires-python = "==3.11.*"\ndependencies = {wanted}\n'
            # In PDM, this name replaces the default index.
            source = "pypi" if manager == "pdm" else "own"
            name, text = "pyproject.toml", f'{project}[[tool.{manager}.source]]\nname = "{source}"\n{url}'
        (work / "project" / name).write_text(text)
        env = {"HOME": str(work), "VIRTUAL_ENV": str(work / "tools"), "PDM_CHECK_UPDATE": "0"}
        try:
            _run(work / "project", work / "tools/bin" / manager, "lock", env=env | {"PIP_CONFIG_FILE": os.devnull})
        finally:
            server.shutdown()
    (work / "sitecustomize.py").write_text(_INDEX_IN_IMAGE % server.server_port)
    return work / "sitecustomize.py"

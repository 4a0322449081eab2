"""Projects from the frameworks' own generators, and base images that build them without a network.

Each function downloads the packages of its project into a cache, which becomes part of the base image.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from tests.applications.images import assemble
from tests.lab.engines import unpack_package
from tests.support.program_images import libraries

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
_NODE_TOOLS = {"pnpm": "pnpm@10", "yarn": "yarn@1"}
_FASTAPI = 'from fastapi import FastAPI\n\napp = FastAPI()\n\n\n@app.get("/")\ndef index():\n    return "Hello"\n'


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
        return {name: f"{root}/{place}" for name, place in places.items()}

    # The caches know packages by their URLs.
    registry = _run(work, "npm", "config", "get", "registry")
    settings = {"npm_config_registry": registry, "YARN_REGISTRY": registry}
    # Without its URLs in the lock file, `npm ci` asks the registry in a way that the cache does not cover.
    settings["npm_config_omit_lockfile_registry_resolved"] = "false"
    if tool := _NODE_TOOLS.get(manager):
        _run(work, "npm", "install", "--global", "--prefix", work / "tools", tool, env=locate(cache))
    _run(folder, work / "tools/bin" / manager if tool else "npm", "install", env=locate(cache) | settings)
    node, npm = (Path(shutil.which(name) or name).resolve() for name in ("node", "npm"))
    (work / "links").mkdir()
    (work / "links/npm").symlink_to("../lib/node_modules/npm/bin/npm-cli.js")
    shutil.copy(node, work / "links/node")
    # Compiled modules link to these parts of the C library.
    needed = [path for name in ("dl", "rt", "pthread", "util") for path in Path("/lib").glob(f"*/lib{name}.so.*")]
    sources = {str(path)[1:]: path.resolve() for path in (*libraries([node]), *needed)}
    sources |= {"usr/local/bin": work / "links", "usr/local/lib/node_modules/npm": npm.parents[1], "cache": cache}
    offline = {**locate("/cache"), **settings, "npm_config_offline": "true"}
    name = f"node:{framework}-{manager}"
    image = assemble(name, sources, writable="cache", Env=[_PATH, *map("=".join, offline.items())])
    page, text = _PAGES[framework]
    install = "npm ci" if manager == "npm" else f"{manager} install"
    return Project(folder=folder, language="node", name=name, image=image, page=page, text=text, install=install)


def make_python_project(work: Path, framework: str, manager: str) -> Project:
    """FastAPI has no generator, so its project is the tutorial's first file."""
    folder, cache = work / "project", work / "cache"
    folder.mkdir()
    wanted = {"django": ["django~=5.2.0", "gunicorn"], "fastapi": ["fastapi", "uvicorn"]}[framework]
    download = ("download", "--quiet", "--only-binary=:all:", "--python-version=3.11", "-d", cache / "wheels")
    _run(work, sys.executable, "-m", "pip", *download, *wanted, *([] if manager == "pip" else [manager]))
    _run(work, sys.executable, "-m", "venv", "tools")
    _run(work, work / "tools/bin/pip", "install", "--quiet", wanted[0] if manager == "pip" else manager)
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
    else:
        (folder / "requirements.txt").write_text("fastapi\n")
    if framework == "fastapi":
        (folder / "main.py").write_text(_FASTAPI)
    (work / "python").symlink_to("/usr/bin/python3")
    sources = {".": unpack_package("bookworm", "python3-venv"), "usr/local/bin/python": work / "python", "cache": cache}
    # Django needs it, and the official images have it.
    sources["usr/share/zoneinfo/UTC"] = Path("/usr/share/zoneinfo/UTC").resolve()
    offline = ["PIP_NO_INDEX=1", "PIP_FIND_LINKS=/cache/wheels", "UV_OFFLINE=1", "UV_CACHE_DIR=/cache/uv"]
    name = f"python:{framework}-{manager}"
    return Project(
        folder=folder,
        language="python",
        name=name,
        image=assemble(name, sources, writable="cache", Env=[_PATH, *offline]),
        page="shop/urls.py" if framework == "django" else "main.py",
        text="Hello",
        path="/admin/login/" if framework == "django" else "/",
        install="uv sync" if manager == "uv" else '"pip", "install"',
    )

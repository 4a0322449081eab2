"""Finds server-side code among a static site's files, so that nginx does not publish its source and passwords."""

import os
import posixpath
import re
from collections.abc import Iterator
from itertools import islice

from msgspec import Struct

from api.formats.detection.languages import list_server_manifests
from api.formats.detection.project_folder import BoundedProjectFolder

SOURCE_ENDINGS = (
    *("php", "php3", "php4", "php5", "php7", "php8", "phtml", "phar", "inc", "cgi", "pl", "py", "pyc", "wsgi", "rb"),
    *("erb", "go", "rs", "java", "jsp", "kt", "cs", "cshtml", "asp", "aspx", "ashx", "cfm", "ex", "exs"),
    *("php~", "php.bak", "php.old", "php.orig", "php.save"),
)
_MANIFESTS = frozenset({"requirements.txt", "pyproject.toml", "Pipfile", "manage.py", "Procfile"})
_SERVER_LIBRARIES = r"express|fastify|koa|hono|restify|polka|@hapi/hapi|@nestjs/core|@hono/node-server"
_IMPORTS_SERVER = re.compile(rf"""(?:\brequire\(|\bfrom)\s*+["'](?:(?:node:)?http[s2]?|{_SERVER_LIBRARIES})["']""")
_LISTENS = re.compile(r"\.listen\(|\bcreateServer\(|\bserve\(|\bRouter\(|\bexpress\(\)")
_SERVES_ITSELF = re.compile(r"\b(?:Bun|Deno)\.serve\(")
_FUNCTION = re.compile(
    r"\bexports\.handler\b|\bexport (?:const|(?:async )?function) (?:handler|onRequest)"
    r"|\(req\w{0,4}\b[^()]{0,40}, *res(?:ponse)?\b"
)
_NEEDS_SERVER = re.compile(rf'"dependencies"\s*+:\s*+\{{[^{{}}]*?"(?:{_SERVER_LIBRARIES}|next|nuxt)"')
_LINK = re.compile(r"""\b(?:src|href)\s*+=\s*+["']?([^\s"'<>?#]{1,300})""", re.IGNORECASE)
_PYTHON_IN_BROWSER = re.compile("pyscript|pyodide|brython", re.IGNORECASE)
_SCRIPTS = (".js", ".mjs", ".cjs", ".ts", ".mts")
_NEVER_COPIED = ("node_modules", "__pycache__")
_MAX_FILES = 100_000
_MAX_READ = 2000
_MAX_LINE_CHARS = 2000


class ServerSideFiles(Struct, frozen=True, kw_only=True):
    """The server-side files that a static site must omit. Paths are relative to the site's root.

    Attributes:
        paths: the folders of server projects, and Node server scripts outside such folders.
        sources: the remaining files that match `patterns`.
        patterns: glob patterns for files in server-side languages.
        is_complete: whether the search saw all file names.
    """

    paths: list[str]
    sources: list[str]
    patterns: list[str]
    is_complete: bool


def is_node_server(source: str) -> bool:
    """Return whether `source` is a Node server. Minified browser bundles with the same keywords do not count."""
    has_server = _SERVES_ITSELF.search(source) or (_IMPORTS_SERVER.search(source) and _LISTENS.search(source))
    return bool(has_server) and max(map(len, source.split("\n"))) <= _MAX_LINE_CHARS


def find_server_code(folder: BoundedProjectFolder, root: str) -> ServerSideFiles:
    """Search the folder `root` recursively for server-side code. Raises DetectionError and OSError."""
    names, is_complete = list_site_files(folder, root)

    def read_all(*endings: str) -> Iterator[tuple[str, str]]:
        wanted = islice((name for name in names if name.endswith(endings)), _MAX_READ)
        return ((name, folder.read_for_search(f"{root}/{name}")) for name in wanted)

    servers = [name for name, text in read_all(*_SCRIPTS) if _is_server_script(name, text)]
    with_server = {place for name in servers for place in _list_parent_folders(name)}
    manifests = [name for name in names if posixpath.basename(name) in _MANIFESTS]
    manifests += [name for name, _ in list_server_manifests(names) if not name.endswith(".php")]
    projects = set(map(posixpath.dirname, manifests))
    servers += _list_declared_files(folder, root, manifests, names)
    for name, text in read_all("/package.json"):
        if posixpath.dirname(name) in with_server or _NEEDS_SERVER.search(text):
            projects.add(posixpath.dirname(name))
    projects.discard("")

    # Browser libraries have such manifests too. If the site links into a folder, omit only its server files.
    used = {posixpath.dirname(name) for name in names if name.endswith("/index.html")}
    runs_python = _PYTHON_IN_BROWSER.search(folder.read_for_search("index.html")) is not None
    if servers or projects or any(name.endswith(".py") for name in names):
        for name, text in read_all(".html", ".htm"):
            used.update(
                place for link in set(_LINK.findall(text)) for place in _list_link_target_and_parents(name, link)
            )
            runs_python = runs_python or _PYTHON_IN_BROWSER.search(text) is not None
    folders = projects - used

    def is_left(name: str) -> bool:
        return folders.isdisjoint(_list_parent_folders(name))

    endings = tuple(f".{each}" for each in SOURCE_ENDINGS if not (each == "py" and runs_python))
    return ServerSideFiles(
        paths=[name for name in (*sorted(folders), *dict.fromkeys(servers)) if name not in used and is_left(name)],
        sources=[name for name in names if name.lower().endswith(endings) and is_left(name)],
        patterns=[f"*{each}" for each in endings],
        is_complete=is_complete,
    )


def _list_declared_files(folder: BoundedProjectFolder, root: str, manifests: list[str], names: list[str]) -> list[str]:
    """Return the files that are a server in any language: Rack's and Plack's, and the programs in a Procfile."""
    found, known = [name for name in manifests if name.endswith(("config.ru", ".psgi", "Procfile"))], set(names)
    for procfile in [name for name in found if name.endswith("Procfile")][:_MAX_READ]:
        words = set(re.findall(r"[\w./-]+", folder.read_for_search(f"{root}/{procfile}")))
        paths = (posixpath.normpath(posixpath.join(posixpath.dirname(procfile), word)) for word in words)
        found += sorted(path for path in paths if path in known and not path.endswith((".html", ".htm")))
    return found


def _is_server_script(name: str, source: str) -> bool:
    # Hosting platforms run the files in these folders as serverless functions.
    is_function = name.startswith(("api/", "functions/", "netlify/")) and _FUNCTION.search(source) is not None
    return is_function or is_node_server(source)


def _list_parent_folders(name: str) -> list[str]:
    return [name[:index] for index, char in enumerate(name) if char == "/"]


def _list_link_target_and_parents(page: str, link: str) -> set[str]:
    """Return a link's target and the target's parent folders, except the folders that contain the page."""
    target = posixpath.normpath(posixpath.join("/", posixpath.dirname(page), link)).lstrip("/")
    return {target, *_list_parent_folders(target)}.difference(_list_parent_folders(page))


def list_site_files(folder: BoundedProjectFolder, root: str) -> tuple[list[str], bool]:
    """List the files that nginx could serve, breadth first, and say whether the list is complete."""
    if not folder.exists_inside_folder(root):
        return [], not folder.has(root)
    names, waiting, ignored = list[str](), [""], folder.read_dockerignore_rules()
    top = "" if root == "." else f"{root}/"
    for prefix in waiting:
        if len(names) + len(waiting) > _MAX_FILES:
            return names, False
        place = folder.path / root / prefix
        if place.is_dir() and os.access(place, os.R_OK):
            entries = sorted((each for each in os.scandir(place) if each.name[0] != "."), key=lambda each: each.name)
            files = (each for each in entries if each.is_file(follow_symlinks=False) and os.access(each, os.R_OK))
            names += [prefix + each.name for each in files if not ignored.ignores(top + prefix + each.name)]
            below = (each.name for each in entries if each.is_dir(follow_symlinks=False))
            waiting += [
                f"{prefix}{name}/"
                for name in below
                if name not in _NEVER_COPIED and not ignored.can_skip_folder(top + prefix + name)
            ]
    return names, True

"""Reads a PHP project: its document root, its framework, and the version and extensions that it needs."""

import re
from collections.abc import Mapping
from typing import Any, Literal

from msgspec import Struct

from api.formats.detection import runtime_versions
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.python_install import VERSION_CLAUSE, satisfies_version_clause

Framework = Literal["Laravel", "Symfony", ""]
_DOCUMENT_ROOTS = ("public", "web", "public_html", "webroot", ".", "www", "html", "htdocs", "httpdocs", "docroot")
"""The folders to search for index.php. Those that frameworks use win over a script in the root that leads to them."""
_USUAL_PACKAGES = ("bcmath", "curl", "gd", "intl", "mbstring", "mysql", "pgsql", "redis", "sqlite3", "xml", "zip")
"""Plain sites declare no extensions. These include the drivers of all databases that a stack can add."""
_PACKAGE_OF = {
    **dict.fromkeys(("dom", "simplexml", "xmlreader", "xmlwriter", "xsl"), "xml"),
    **dict.fromkeys(("mysqli", "mysqlnd", "pdo_mysql"), "mysql"),
    "pdo_pgsql": "pgsql",
    "pdo_sqlite": "sqlite3",
    "pdo_odbc": "odbc",
    "pdo_dblib": "sybase",
    "pdo_firebird": "interbase",
}
_BUILT_IN = frozenset(
    {"calendar", "core", "ctype", "date", "exif", "ffi", "fileinfo", "filter", "ftp", "gettext", "hash", "iconv"}
    | {"json", "libxml", "opcache", "openssl", "pcntl", "pcre", "pdo", "phar", "posix", "random", "readline"}
    | {"reflection", "session", "shmop", "sockets", "sodium", "spl", "standard", "sysvmsg", "sysvsem", "sysvshm"}
    | {"tokenizer", "uri", "zend-opcache", "zlib"}
)
_EXTENSION = re.compile(r"ext-([a-z0-9][a-z0-9_-]{0,40})")
_MAX_EXTENSIONS = 100
_MAX_PLACEHOLDER_CHARS = 2000
_NO_CODE = re.compile(r"<\?php|\?>|/\*.*?\*/|(?://|#)[^\n]*|\b(?:exit|die)(?:\(\))?;", re.DOTALL)


class Package(Struct, frozen=True):
    """The relevant fields of ``composer.json``, or of a package in ``composer.lock``. PHP writes {} as []."""

    name: Any = ""
    require: dict[str, Any] | list[Any] = {}
    config: dict[str, Any] | list[Any] = {}
    repositories: Any = None
    extra: dict[str, Any] | list[Any] = {}

    @property
    def requirements(self) -> dict[str, str]:
        given = self.require if isinstance(self.require, dict) else {}
        return {name.lower(): str(version) for name, version in given.items()}


class _LockFile(Struct, frozen=True):
    packages: list[Package] = []


class PhpProject(Struct, frozen=True):
    """A project's ``composer.json``, and the locked packages that production needs."""

    root: Package
    locked: list[Package]
    framework: Framework

    def uses(self, library: str) -> bool:
        return library in self.root.requirements or any(each.name == library for each in self.locked)


def read_php_project(folder: BoundedProjectFolder) -> PhpProject:
    """Read Composer's files, which may be missing. Raises DetectionError and OSError."""
    root, locked = folder.read_json("composer.json", Package), folder.read_json("composer.lock", _LockFile).packages
    plain = PhpProject(root, locked, "")
    if folder.has("artisan") and plain.uses("laravel/framework"):
        return PhpProject(root, locked, "Laravel")
    is_symfony = folder.has("bin/console") and any(map(plain.uses, ("symfony/framework-bundle", "symfony/symfony")))
    return PhpProject(root, locked, "Symfony") if is_symfony else plain


def find_document_root(folder: BoundedProjectFolder) -> str:
    """Return the folder that visitors see, or "" if the project is no PHP site."""
    if roots := [each for each in _DOCUMENT_ROOTS if folder.has(f"{each}/index.php")]:
        return next((each for each in roots if _has_code(folder.read_for_search(f"{each}/index.php"))), roots[0])
    has_scripts = any(name.endswith(".php") for name in folder.list_names())
    return "." if has_scripts and folder.find_first_existing("index.html", "index.htm") else ""


def _has_code(script: str) -> bool:
    """Return False for an index.php that only keeps visitors from listing its folder."""
    return len(script) > _MAX_PLACEHOLDER_CHARS or bool(_NO_CODE.sub("", script).strip())


def find_folder_with_start_page(folder: BoundedProjectFolder) -> str:
    """Return the document root of a site of HTML pages with a few scripts, or "" if there is none."""
    return next((each for each in _DOCUMENT_ROOTS if folder.has(f"{each}/index.html")), "")


def list_extension_packages(project: PhpProject) -> list[str]:
    """Return the Debian packages of the usual extensions, and of those that the project or its libraries require."""
    required = (name for package in (project.root, *project.locked) for name in package.requirements)
    names = {found[1] for found in map(_EXTENSION.fullmatch, required) if found} - _BUILT_IN
    if len(names) > _MAX_EXTENSIONS:
        raise DetectionError(f"composer.json: expected at most {_MAX_EXTENSIONS} extensions")
    packages = {_PACKAGE_OF.get(name, name).replace("_", "-") for name in names}
    return [f"php-{name}" for name in sorted({*packages, *_USUAL_PACKAGES})]


def choose_php_version(project: PhpProject, deployed: Mapping[str, str]) -> str:
    """Return a series that the project accepts, and if possible all locked libraries. Raises DetectionError."""
    wanted = project.root.requirements.get("php", "*")[:200]
    of_libraries = {each.requirements.get("php", "*")[:200] for each in project.locked}
    for ranges in ({wanted, *of_libraries}, {wanted}):
        for series in runtime_versions.list_candidates("PHP", deployed):
            if all(_is_in_range(series, each) for each in ranges):
                return series
    known = ", ".join(sorted(each.version for each in runtime_versions.RUNTIMES["PHP"]))
    raise DetectionError(
        f"composer.json: require.php: expected a range with one of {known}, got {wanted!r}; for another version, add a"
        " Dockerfile"
    )


def _is_in_range(series: str, constraint: str) -> bool:
    """Return whether the newest release of a series satisfies a Composer constraint."""
    newest = (*runtime_versions.parse_version(series), 999)
    text = re.sub(r"([0-9.]+) +- +([0-9]+)(\.[0-9]+)?[0-9.]*", _format_range, constraint).replace("~", "~=")
    # An exact release stands for its series, since distributions have only the newest.
    text = re.sub(r"(?<![\w.<>=!^~])(?<![<>=!^~] )([0-9]+\.[0-9]+)\.[0-9]+", r"\1", text.replace("v", ""))
    return any(
        all(satisfies_version_clause(newest, clause) for clause in VERSION_CLAUSE.finditer(part))
        for part in re.split(r"\|+", text)
    )


def _format_range(found: re.Match[str]) -> str:
    return f">={found[1]} <={found[2]}{found[3] or '.999'}.999"

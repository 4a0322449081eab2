"""Finds the variables that an application's source code reads from its environment, such as database URLs."""

import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from consensus.model.database_connection_errors import URL_ENGINES

_SOURCE_SUFFIXES = (
    ".py",
    ".js",
    ".mjs",
    ".cjs",
    ".ts",
    ".mts",
    ".prisma",
    ".rb",
    ".go",
    ".rs",
    ".php",
    ".exs",
    "bin/www",
)
"""The ends of file names. Express's generator starts its server in `bin/www`."""
_MAX_FILES = 300
_DATABASE_VARIABLE_READ = re.compile(
    rf"(?i:env\w{{0,30}})(?:\.\w+|::var)?(?:\.|[(\[]\s*[\"'])({'|'.join(URL_ENGINES)})\b"
)
_READ_BY_LIBRARY = re.compile(r"\bdj_database_url\.config\(|\benv\.db(?:_url)?\((?![\"'])")
"""These Django helpers read DATABASE_URL without naming it."""
_NAME = r"([A-Z][A-Z0-9_]{0,99})"
_READ_WITHOUT_DEFAULT = re.compile(
    # Python's `os.environ["A"]`, but not an assignment to it.
    rf"""\benviron\[\s*["']{_NAME}["']\s*\](?!\s*=[^=])"""
    # django-environ, python-decouple, Prisma, Ruby and Elixir, with the name as the only argument.
    rf"""|(?<![\w.])(?:env(?:\.(?:str|int|bool|list))?|config|ENV\.fetch|System\.fetch_env!)"""
    rf"""\(\s*["']{_NAME}["']\s*\)(?![ \t]*(?:\{{|do\b))"""
    # Node has no form that fails, so any read counts that is not followed by a fallback, a test or an assignment.
    rf"""|\bprocess\.env(?:\.{_NAME}\b|\[["']{_NAME}["']\])(?![\s)]{{0,40}}(?:\|\||&&|\?|!?=))"""
)
_SET_BY_RUNTIME = frozenset({"CI", "HOME", "HOSTNAME", "NODE_ENV", "PATH", "PORT", "PWD", "TZ", "USER"})


def find_database_url_variables(folder: BoundedProjectFolder) -> dict[str, str]:
    """Map each database URL variable to the first source file that reads it."""
    found: dict[str, str] = {}
    for name, source in _read_sources(folder):
        for variable in _list_database_url_variables(source):
            found.setdefault(variable, name)
    return found


def find_needed_variables(folder: BoundedProjectFolder) -> list[str]:
    """Return the database URLs that the code reads, and the other variables that it reads without a default."""
    found: list[str] = []
    for file, source in _read_sources(folder):
        found += _list_database_url_variables(source)
        # Laravel's `env` returns null, and its configuration reads dozens of optional variables with it.
        if not file.endswith(".php"):
            found += ("".join(groups) for groups in _READ_WITHOUT_DEFAULT.findall(source))
    return [name for name in dict.fromkeys(found) if name not in _SET_BY_RUNTIME]


def _list_database_url_variables(source: str) -> list[str]:
    return [*_DATABASE_VARIABLE_READ.findall(source), *["DATABASE_URL"] * bool(_READ_BY_LIBRARY.search(source))]


def _read_sources(folder: BoundedProjectFolder) -> Iterator[tuple[str, str]]:
    """Yield the name and text of each source file. The results are only hints, so unreadable files are skipped."""
    with suppress(OSError):
        for name in islice((name for name in folder.walk(3) if name.endswith(_SOURCE_SUFFIXES)), _MAX_FILES):
            with suppress(DetectionError, OSError):
                yield name, folder.read_for_search(name)

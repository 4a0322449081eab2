"""Finds the database URLs that an application's source code reads from its environment."""

from __future__ import annotations

import re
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


def find_database_url_variables(folder: BoundedProjectFolder) -> dict[str, str]:
    """Map each database URL variable to the first source file that reads it.

    The result is only a hint, so unreadable files are skipped.
    """
    found: dict[str, str] = {}
    with suppress(OSError):
        for name in islice((name for name in folder.walk(3) if name.endswith(_SOURCE_SUFFIXES)), _MAX_FILES):
            with suppress(DetectionError, OSError):
                source = folder.read_for_search(name)
                for variable in (
                    *_DATABASE_VARIABLE_READ.findall(source),
                    *["DATABASE_URL"] * bool(_READ_BY_LIBRARY.search(source)),
                ):
                    found.setdefault(variable, name)
    return found

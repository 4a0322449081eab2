"""Finds the environment variables and the schema that a program's last log lines complain about."""

import re
from collections.abc import Container, Sequence

_NAME = r"[A-Z][A-Z0-9_]{1,63}"
_QUOTED = rf"[\"'`]?\$?\b({_NAME})\b[\"'`]?"
_MISSING = (
    # Python's os.environ, and Ruby's ENV.fetch.
    re.compile(rf"(?:KeyError|key not found): {_QUOTED}"),
    re.compile(
        rf"{_QUOTED}(?i:(?: env\w*)?(?: var\w*)?:? (?:is )?(?:not set|unset|not defined|required|missing|must be set))"
    ),
    re.compile(rf"{_QUOTED}(?: not found\. Declare it|: (?:unbound variable|parameter not set))"),
    re.compile(rf"(?i:missing(?: required)? (?:env\w* )?var\w*|environment variable not found):? {_QUOTED}"),
    re.compile(rf"Set the {_QUOTED} environment variable"),
)
_REJECTION = re.compile(r"invalid|wrong|incorrect|malformed|must be|too short", re.IGNORECASE)
_NEWER_SCHEMA = re.compile(
    # Alembic, Flyway, golang-migrate, Knex and sqlx.
    "Can't locate revision identified by|applied migration not resolved locally|no migration found for version"
    "|migration directory is corrupt, the following files are missing|previously applied but is missing"
)
_LOG_LEVELS = ("ERROR", "FATAL", "CRITICAL", "WARN", "WARNING", "INFO", "DEBUG", "PANIC")
_MAX_LINE_LENGTH = 1000


def find_missing_variable(lines: Sequence[str], given: Container[str]) -> str | None:
    """Return the last variable that the log calls missing, unless the container was `given` a value for it."""
    names = (name for line in reversed(lines) for each in _MISSING for name in each.findall(line[:_MAX_LINE_LENGTH]))
    return next((name for name in names if name not in given and name not in _LOG_LEVELS), None)


def reports_newer_schema(lines: Sequence[str]) -> bool:
    """Return whether a migration tool says that the database has a migration that the code lacks."""
    return any(_NEWER_SCHEMA.search(line[:_MAX_LINE_LENGTH]) for line in lines)


def find_rejected_variable(lines: Sequence[str], candidates: Container[str]) -> str | None:
    """Return the last of the `candidates` whose value the log calls invalid."""
    complaints = (line[:_MAX_LINE_LENGTH] for line in reversed(lines) if _REJECTION.search(line))
    names = (name for line in complaints for name in re.findall(rf"\b{_NAME}\b", line))
    return next((name for name in names if name in candidates and name not in _LOG_LEVELS), None)

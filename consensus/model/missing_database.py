"""Recognises an app that lacks the URL of its database, and words the advice for it."""

from __future__ import annotations

import re
from collections.abc import Sequence

URL_ENGINES = {"DATABASE_URL": "postgres", "REDIS_URL": "redis"}
"""By variable, the engine that `hivemind database add` should get."""
_PORTS = {"DATABASE_URL": 5432, "REDIS_URL": 6379}
_REFUSAL = re.compile("refused|no such file", re.IGNORECASE)


def list_logged_variables(lines: Sequence[str]) -> list[str]:
    """Return the variables whose absence would explain a container's last log lines."""

    def is_symptom(line: str, variable: str) -> bool:
        # Without a URL, client libraries try their default port on the container itself.
        local = rf"(localhost|127\.0\.0\.1|::1|\.s\.PGSQL)\b.{{0,40}}\b{_PORTS[variable]}\b"
        return bool(re.search(rf"\b{variable}\b", line) or (_REFUSAL.search(line) and re.search(local, line)))

    return [variable for variable in URL_ENGINES if any(is_symptom(line, variable) for line in lines)]


def advise_database(stack: str, variable: str) -> str:
    return f"`hivemind database add {URL_ENGINES[variable]} -n {stack}` adds a database and sets {variable}"

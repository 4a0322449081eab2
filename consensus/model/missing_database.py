"""Recognises an app that lacks the URL of its database, or demands TLS from it, and words the advice."""

from __future__ import annotations

import re
from collections.abc import Sequence

URL_ENGINES = {"DATABASE_URL": "postgres", "REDIS_URL": "redis"}
"""By variable, the engine that `hivemind database add` should get."""
_PORTS = {"DATABASE_URL": 5432, "REDIS_URL": 6379}
_REFUSAL = re.compile("refused|no such file", re.IGNORECASE)
_NO_TLS = re.compile("server does not support SSL|SSL is not enabled on the server|rejected SSL upgrade")
"""The errors of libpq and node-postgres, of Go's pq, and of asyncpg."""


def list_logged_variables(lines: Sequence[str]) -> list[str]:
    """Return the variables whose absence would explain a container's last log lines."""

    def is_symptom(line: str, variable: str) -> bool:
        # Without a URL, client libraries try their default port on the container itself.
        local = rf"(localhost|127\.0\.0\.1|::1|\.s\.PGSQL)\b.{{0,40}}\b{_PORTS[variable]}\b"
        return bool(re.search(rf"\b{variable}\b", line) or (_REFUSAL.search(line) and re.search(local, line)))

    return [variable for variable in URL_ENGINES if any(is_symptom(line, variable) for line in lines)]


def advise_plain_connection(service: str, lines: Sequence[str]) -> str:
    """Return advice if the log of an added database's client shows that it requires TLS; "" otherwise."""
    advice = (
        f"{service} requires TLS, which an added database does not offer; remove"
        " `sslmode=require`, `ssl_require=True` or `ssl` from its options, or add `?sslmode=disable` to the URL"
    )
    return advice if any(map(_NO_TLS.search, lines)) else ""


def advise_database(stack: str, variable: str) -> str:
    return f"`hivemind database add {URL_ENGINES[variable]} -n {stack}` adds a database and sets {variable}"

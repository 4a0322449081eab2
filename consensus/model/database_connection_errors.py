"""Diagnoses database connection errors in an app's log, and suggests a fix.

Two problems are recognised: the database URL variable is missing, or the app requires TLS from a database that has
none.
"""

import re
from collections.abc import Sequence

URL_ENGINES = {
    "DATABASE_URL": "postgres",
    "REDIS_URL": "redis",
    "POSTGRES_URL": "postgres",
    "POSTGRES_PRISMA_URL": "postgres",
    "MYSQL_URL": "mariadb",
    **dict.fromkeys(("MONGODB_URI", "MONGODB_URL", "MONGO_URI", "MONGO_URL"), "mongo"),
}
"""Maps the usual variables for a database's URL to engines. `hivemind database add` supports all but mongo."""
_PORTS = {"DATABASE_URL": 5432, "REDIS_URL": 6379}
"""The default ports for the variables that `hivemind database add` sets without `--variable`."""
_REFUSAL = re.compile("refused|no such file", re.IGNORECASE)
_DJANGO_WITHOUT_DATABASE = "settings.DATABASES is improperly configured"
"""What Django reports if `dj_database_url.config()` has found no URL."""
_NO_TLS = re.compile("server does not support SSL|SSL is not enabled on the server|rejected SSL upgrade")
"""The error messages of libpq and node-postgres, Go's pq, and asyncpg."""


def infer_missing_url_variables(lines: Sequence[str]) -> list[str]:
    """Return the database URL variables that seem to be missing, judging by a container's last log lines."""

    def is_symptom(line: str, variable: str) -> bool:
        if re.search(rf"\b{variable}\b", line):
            return True
        if variable == "DATABASE_URL" and _DJANGO_WITHOUT_DATABASE in line:
            return True
        if variable not in _PORTS:
            return False
        # Without a URL, client libraries try the default port on localhost.
        local = rf"(localhost|127\.0\.0\.1|::1|\.s\.PGSQL)\b.{{0,40}}\b{_PORTS[variable]}\b"
        return bool(_REFUSAL.search(line) and re.search(local, line))

    return [variable for variable in URL_ENGINES if any(is_symptom(line, variable) for line in lines)]


def advise_disabling_tls(service: str, lines: Sequence[str]) -> str:
    """Return advice if the log shows that the service requires TLS from its database, otherwise "".

    Databases created by `hivemind database add` do not offer TLS.
    """
    advice = (
        f"{service} requires TLS, which an added database does not offer; remove"
        " `sslmode=require`, `ssl_require=True` or `ssl` from its options, or add `?sslmode=disable` to the URL"
    )
    return advice if any(map(_NO_TLS.search, lines)) else ""


def advise_adding_database(stack: str, variable: str) -> str:
    """Return advice on how to give a stack the database URL `variable`, which is a key of `URL_ENGINES`."""
    if (command := make_add_database_command(stack, variable)) is None:
        return f"`hivemind env set -n {stack} --secret {variable}` saves the URL of your MongoDB server"
    return f"`hivemind {' '.join(command)}` adds a database and sets {variable}"


def make_add_database_command(stack: str, variable: str) -> tuple[str, ...] | None:
    """Return the CLI arguments that add a database with its URL in `variable`; None if its engine is unsupported."""
    if (engine := URL_ENGINES[variable]) == "mongo":
        return None
    return ("database", "add", engine, "-n", stack, *(() if variable in _PORTS else ("--variable", variable)))

"""Generates example shell commands for a database that was added with `hivemind database add`.

The commands connect to the database, import a dump, empty the database for that, and change the password.
"""

from msgspec import Struct

from consensus.model.database_connections import LOGINS, Engine

_LOCAL_PORT_OFFSET = 10_000
"""The offset of a forwarded local port from the database's default port, which may be in use locally."""
# Only root may import triggers and views that name another definer.
_MARIADB_ROOT_CLIENT = "MYSQL_PWD=$MYSQL_ROOT_PASSWORD exec mariadb -u root app"
# Dropping the database instead would fail while clients are connected. Dollar quoting keeps the statement one word in a
# shell's single quotes.
_POSTGRES_RESET = (
    "DO $$DECLARE s name; BEGIN FOR s IN SELECT nspname FROM pg_namespace "
    "WHERE nspname !~ $q$^pg_|^information_schema$q$ LOOP EXECUTE format($q$DROP SCHEMA %I CASCADE$q$, s); END LOOP; "
    "CREATE SCHEMA public; END$$"
)
_RESET_PURPOSE = "if tables already exist: delete ALL data in this database, then import again"


class DatabaseCommand(Struct, frozen=True):
    """A shell command, with a short description of its purpose."""

    purpose: str
    command: str


def choose_local_forwarding_port(engine: Engine) -> int:
    return _LOCAL_PORT_OFFSET + LOGINS[engine].port


def list_example_commands(stack: str, name: str, engine: Engine) -> list[DatabaseCommand]:
    """Return the commands to show to the user of an added database.

    The local clients prompt for the password. Stack and database names never need shell quoting.
    """
    target, port = f"{name} -n {stack}", choose_local_forwarding_port(engine)
    if engine == "postgres":
        client = f"psql -h 127.0.0.1 -p {port} -U postgres postgres"
        console = "psql -U postgres"
        imports = {
            "import an SQL dump": "psql -U postgres -v ON_ERROR_STOP=1 --single-transaction -f - < dump.sql",
            "import a pg_dump -Fc archive": "pg_restore -U postgres -d postgres --no-owner --no-acl -1 < dump.pgdump",
            _RESET_PURPOSE: f"psql -U postgres -c '{_POSTGRES_RESET}'",
        }
    elif engine == "mariadb":
        client = f"mariadb -h 127.0.0.1 -P {port} -u app -p app"
        console = f"sh -c '{_MARIADB_ROOT_CLIENT}'"
        imports = {
            "import an SQL dump": f"{console} < dump.sql",
            _RESET_PURPOSE: f"sh -c '{_MARIADB_ROOT_CLIENT} -e \"DROP DATABASE app; CREATE DATABASE app\"'",
        }
    else:
        client = f"redis-cli -h 127.0.0.1 -p {port} --askpass"
        console, imports = "redis-cli", {"import a file of commands": "redis-cli --pipe < dump.redis"}
    return [
        DatabaseCommand("open a console", f"hivemind exec -it {target} -- {console}"),
        DatabaseCommand("forward a local port", f"hivemind port-forward {target} {port}:{LOGINS[engine].port}"),
        DatabaseCommand("then connect a local client", client),
        DatabaseCommand("show the password and URL", f"hivemind database info {target} --show-url"),
        *(DatabaseCommand(purpose, f"hivemind exec -i {target} -- {text}") for purpose, text in imports.items()),
        DatabaseCommand("change the password", f"hivemind database password {target}"),
    ]

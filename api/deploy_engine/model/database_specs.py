"""The app specs of the add-on databases that a user can add to a stack: PostgreSQL, MariaDB and Redis.

The password is stored in its own secret, which specs only refer to. It is not part of the stack's settings, because it
must stay with the data when the settings are rolled back or the database is removed. The server sets that password at
each start, before it counts as ready. Server and secret therefore agree after a new secret version, a failover, a
clone, or a restore of older data.
"""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.added_database import SET_PASSWORD, make_password_secret_name
from consensus.model.added_database import make_data_volume_name as make_data_volume_name
from consensus.model.app_spec import AppSpec, Port
from consensus.model.database_connections import LOGINS, Engine, format_password_reference, make_password_reference_name
from consensus.model.health_check import HealthCheck, TcpProbe
from consensus.model.image import repository
from consensus.model.mounts import DataMount, VolumeMount

ENGINE_LABEL = "hivemind.database"
"""The volume label whose value is the database engine that wrote the data."""
_POSTGRES_DATA = "/var/lib/postgresql/data"
# The image trusts local logins. The commit must not wait for a standby, which connects only to a ready server. While
# the server replays its WAL, the statement fails, and the check is repeated.
_POSTGRES_CHECK = r"""export PGUSER=postgres PGDATABASE=template1 PGPASSWORD="${POSTGRES_PASSWORD:?}"
export PGOPTIONS='-c synchronous_commit=local -c default_transaction_read_only=off -c log_statement=none
 -c log_min_duration_statement=-1 -c log_min_error_statement=panic'
apply() {
  printf '%s\n' '\set password `printf %s "$PGPASSWORD"`' "ALTER ROLE postgres PASSWORD :'password'" |
    psql -X -w -q -v ON_ERROR_STOP=1 "$@"
}
pg_isready -q -h 127.0.0.1 && { apply || apply -h 127.0.0.1; }"""
# No login works without the old password, but the server runs `--init-file` with all privileges. The image creates the
# accounts of a new database itself.
_MARIADB_START = r"""if [ -d /var/lib/mysql/mysql ] && [ -n "$MYSQL_PASSWORD" ]; then
  file=/dev/shm/password.sql password=$(printf %s "$MYSQL_PASSWORD" | sed "s/['\\]/&&/g")
  printf "ALTER USER IF EXISTS %s IDENTIFIED BY '%s';\n" \
    "app@'%'" "$password" "root@'%'" "$password" root@localhost "$password" >$file
  set -- --init-file=$file "$@"
fi
server=mariadbd
command -v $server >/dev/null || server=mysqld
exec docker-entrypoint.sh $server "$@"
"""


class _ImageConventions(Struct, frozen=True, kw_only=True):
    """The conventions of a database's official image. `args` may contain the placeholder ``{password}``."""

    directory: str
    variable: str = "DATABASE_URL"
    env: Mapping[str, str] = {}
    password_variables: tuple[str, ...]
    args: tuple[str, ...] = ()


_KINDS: Mapping[Engine, _ImageConventions] = {
    "postgres": _ImageConventions(
        directory=_POSTGRES_DATA,
        # From version 18 on, the image's default is outside the volume.
        env={"PGDATA": _POSTGRES_DATA},
        password_variables=("POSTGRES_PASSWORD",),
    ),
    "mariadb": _ImageConventions(
        directory="/var/lib/mysql",
        env={"MYSQL_DATABASE": "app", "MYSQL_USER": "app"},
        # Only root can restore a dump with triggers.
        password_variables=("MYSQL_PASSWORD", "MYSQL_ROOT_PASSWORD"),
    ),
    "redis": _ImageConventions(
        directory="/data",
        variable="REDIS_URL",
        password_variables=("REDISCLI_AUTH",),
        args=("redis-server", "--appendonly", "yes", "--requirepass", "{password}"),
    ),
}


def make_password_mount(database: str) -> DataMount:
    """Return the secret mount that is needed to resolve references to the database's password."""
    return DataMount(name=make_password_secret_name(database), env=make_password_reference_name(database))


def get_default_url_variable(engine: Engine) -> str:
    return _KINDS[engine].variable


def make_database_app_spec(database: str, engine: Engine, image: str) -> AppSpec:
    """Build the app spec of an add-on database.

    A startup check suffices, because each of these servers opens its port only after initializing its data. There is no
    later health check, because a restart would not help a busy server, and MariaDB logs every probe.
    """
    kind, password = _KINDS[engine], format_password_reference(database)
    spec = AppSpec(
        name=database,
        image=image,
        args=[word.format(password=password) for word in kind.args] or None,
        env={**kind.env, **dict.fromkeys(kind.password_variables, password)},
        secrets=[make_password_mount(database)],
        ports=[Port(LOGINS[engine].port)],
        volumes=[VolumeMount(make_data_volume_name(database), kind.directory)],
        startup_check=HealthCheck(tcp=TcpProbe(), interval="2s", retries=1000),
        image_volumes="discard",
        stop_grace_period="1m",
        database="postgres" if engine == "postgres" else None,
    )
    # Other images may have another entrypoint.
    is_known = engine != "mariadb" or repository(image).rpartition("/")[2] in ("mariadb", "mysql")
    return add_set_password_step(spec, engine) if is_known else spec


def add_set_password_step(spec: AppSpec, engine: Engine) -> AppSpec:
    """Return `spec` with a step that sets the server's password from its secret at each start.

    Redis needs no such step, because it gets the password as an argument.
    """
    if engine == "postgres":
        command = ["sh", "-c", _POSTGRES_CHECK, SET_PASSWORD]
        return replace(spec, startup_check=HealthCheck(command=command, interval="2s", timeout="30s", retries=1000))
    return replace(spec, entrypoint=["sh", "-c", _MARIADB_START, SET_PASSWORD]) if engine == "mariadb" else spec

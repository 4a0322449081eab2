"""The spec and the connection URL of each kind of database that can be added to a stack. Pure.

The password is a secret of its own, and specs only refer to it. It is not among the settings, because it must stay
with the data when they are rolled back or the database is removed.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from consensus.model.added_database import name_password
from consensus.model.added_database import name_volume as name_volume
from consensus.model.app_spec import AppSpec, Port
from consensus.model.health_check import HealthCheck, TcpProbe
from consensus.model.mounts import DataMount, VolumeMount
from consensus.model.secret_references import PREFIX
from consensus.model.stack_settings import Engine

ENGINE_LABEL = "hivemind.database"
"""The label of the volume; its value is the engine that has written the data."""
_POSTGRES_DATA = "/var/lib/postgresql/data"


class _Kind(Struct, frozen=True, kw_only=True):
    """The conventions of an official image. `url` and `args` may contain ``{password}``."""

    port: int
    directory: str
    url: str
    variable: str = "DATABASE_URL"
    env: Mapping[str, str] = {}
    password_variables: tuple[str, ...]
    args: tuple[str, ...] = ()


_KINDS: Mapping[Engine, _Kind] = {
    "postgres": _Kind(
        port=5432,
        directory=_POSTGRES_DATA,
        url="postgresql://postgres:{password}@{address}/postgres",
        # From version 18 on, the image's default is outside the volume.
        env={"PGDATA": _POSTGRES_DATA},
        password_variables=("POSTGRES_PASSWORD",),
    ),
    "mariadb": _Kind(
        port=3306,
        directory="/var/lib/mysql",
        url="mysql://app:{password}@{address}/app",
        env={"MYSQL_DATABASE": "app", "MYSQL_USER": "app"},
        # Only root can restore a dump with triggers.
        password_variables=("MYSQL_PASSWORD", "MYSQL_ROOT_PASSWORD"),
    ),
    "redis": _Kind(
        port=6379,
        directory="/data",
        url="redis://default:{password}@{address}",
        variable="REDIS_URL",
        password_variables=("REDISCLI_AUTH",),
        args=("redis-server", "--appendonly", "yes", "--requirepass", "{password}"),
    ),
}


def mount_password(database: str) -> DataMount:
    """Return the mount that the references to the password need."""
    return DataMount(name=name_password(database), env=f"{PREFIX}PASSWORD_OF_{database.upper().replace('-', '_')}")


def get_default_variable(engine: Engine) -> str:
    return _KINDS[engine].variable


def make_url(database: str, engine: Engine) -> str:
    """Return the URL with a reference in place of the password."""
    kind = _KINDS[engine]
    return kind.url.format(password=_refer_to_password(database), address=f"{database}:{kind.port}")


def make_spec(database: str, engine: Engine, image: str) -> AppSpec:
    """Each of these servers opens its port only after it has set up its data.

    It has no later check, because a restart would not help a busy server, and MariaDB logs every probe.
    """
    kind, password = _KINDS[engine], _refer_to_password(database)
    return AppSpec(
        name=database,
        image=image,
        args=[word.format(password=password) for word in kind.args] or None,
        env={**kind.env, **dict.fromkeys(kind.password_variables, password)},
        secrets=[mount_password(database)],
        ports=[Port(kind.port)],
        volumes=[VolumeMount(name_volume(database), kind.directory)],
        startup_check=HealthCheck(tcp=TcpProbe(), interval="2s", retries=1000),
        image_volumes="discard",
        stop_grace_period="1m",
        database="postgres" if engine == "postgres" else None,
    )


def _refer_to_password(database: str) -> str:
    return f"$({mount_password(database).env})"

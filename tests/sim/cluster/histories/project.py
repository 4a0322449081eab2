"""The compose project of the stack `shop`, and its edits.

`db` writes to a volume, `migrate` depends on `db`, and `web` waits for `migrate`. `web` and `migrate` change in every
version, and `db` only if an edit says so. A container learns its role and version from its command.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

import yaml

STACK = "shop"
MIGRATION_S = 6
SLOW_MIGRATION_S = 65
PROGRESS_DEADLINE_S = 30
DEFAULT_PORT = 3000
WRONG = "wrong"
"""`web` exits if a stack variable has this value."""
VERSION_KEY = "x-version"
_POLICIES = {"plain": {}, "pooled": {"pooled": True, "copies": 1}, "copies": {"copies": 2}}


@dataclass(frozen=True)
class Database:
    """A database that a setting adds. Its clients get `url`, with the password, as `variable`."""

    engine: str
    variable: str
    url: str


DATABASES = {
    "redis": Database("redis", "REDIS_URL", "redis://default:{}@redis:6379"),
    "pg": Database("postgres", "DATABASE_URL", "postgresql://postgres:{}@pg:5432/postgres"),
}


EXTENSIONS = {"worker": {}, "cron": {"schedule": "0 0 29 2 *"}}
"""The services that extend `web`, with the further fields of their patches."""


@dataclass(frozen=True, kw_only=True)
class Project:
    """One version; the first that is deployed is 1.

    Attributes:
        migration_s: 0 without a migration.
        is_invalid: whether the files require a variable that only advice sets, so that they cannot be read.
        is_needy: whether `web` exits unless it has both the variable KEY and the URL of an added database.
        has_port: whether `web` exposes the port in the variable PORT, on which it listens.
    """

    version: int = 0
    db_version: int = 1
    password: str = "password-1"
    web: str = "web"
    db: str = "db"
    volume: str = "data"
    volume_kind: str = "plain"
    has_second_volume: bool = False
    replicas: int = 1
    migration_s: int = 0
    migration_fails: bool = False
    is_broken: bool = False
    is_invalid: bool = False
    is_needy: bool = False
    has_port: bool = False

    @property
    def can_succeed(self) -> bool:
        return not (self.is_broken or self.is_invalid or self.migration_fails)

    def edit(self, edits: Iterable[str]) -> Project:
        """Return the next version. It corrects invalid files, a failing service, and a failing or slow migration."""
        project = replace(
            self,
            version=self.version + 1,
            migration_s=min(self.migration_s, MIGRATION_S),
            migration_fails=False,
            is_broken=False,
            is_invalid=False,
            is_needy=False,
        )
        for name in edits:
            project = replace(project, **EDITS[name](project))
        return project

    def make_files(self) -> dict[str, Any]:
        """Return the files, as the API takes them."""
        return {"file": yaml.safe_dump(self._make_compose()), "files": {"password": {"content": self.password}}}

    def make_commit(self) -> dict[str, str]:
        """Return the files, as a repository has them."""
        return {"compose.yaml": self.make_files()["file"], "password": self.password}

    def _make_compose(self) -> dict[str, Any]:
        volumes = {self.volume: "/data"} | ({"logs": "/logs"} if self.has_second_volume else {})
        db = _make_server("db", self.db_version, self.volume)
        db["volumes"] = [f"{name}:{path}" for name, path in volumes.items()]
        needs = {self.db: {"condition": "service_healthy"}}
        web = _make_server("web", self.version, "broken" if self.is_broken else "needy" if self.is_needy else "good")
        web |= {"depends_on": dict(needs), "deploy": {"replicas": self.replicas}}
        variables = {"FLAVOR": "${FLAVOR:-}", "KEY": "${KEY:-}"}
        web["environment"] = variables | {"BROKER": "${HIVEMIND_DB_REDIS_URL:-}", "PORT": "${PORT:-}"}
        web |= {"expose": [f"${{PORT:-{DEFAULT_PORT}}}"]} if self.has_port else {}
        web["environment"] |= {"MISSING": "${MISSING:?}" if self.is_invalid else "${MISSING:-}"}
        services = {self.db: db, self.web: web}
        if self.migration_s:
            migrate = _make_service("migrate", self.version, self.migration_s, int(self.migration_fails))
            services["migrate"] = migrate | {"depends_on": dict(needs), "environment": variables}
            web["depends_on"]["migrate"] = {"condition": "service_completed_successfully"}
        return {
            VERSION_KEY: self.version,
            "services": services,
            "volumes": {name: {"x-hivemind": dict(_POLICIES[self.volume_kind])} for name in volumes},
            "secrets": {"password": {"file": "password"}},
        }


def _make_service(role: str, version: int, *arguments: object) -> dict[str, Any]:
    return {
        "image": f"shop-{'db' if role == 'db' else 'app'}:{version}",
        "command": [role, str(version), *map(str, arguments)],
        "secrets": ["password"],
        "x-hivemind": {"progress_deadline": f"{PROGRESS_DEADLINE_S}s"},
    }


def _make_server(role: str, version: int, argument: str) -> dict[str, Any]:
    check = {"test": ["CMD", "true"], "interval": "10s", "start_period": "5s", "start_interval": "1s"}
    return _make_service(role, version, argument) | {"restart": "unless-stopped", "healthcheck": check}


EDITS: Mapping[str, Callable[[Project], dict[str, Any]]] = {
    "good": lambda _: {},
    "broken": lambda _: {"is_broken": True},
    "invalid": lambda _: {"is_invalid": True},
    "needy": lambda _: {"is_needy": True},
    "migration": lambda _: {"migration_s": MIGRATION_S},
    "slow-migration": lambda _: {"migration_s": SLOW_MIGRATION_S},
    "bad-migration": lambda old: {"migration_s": old.migration_s or MIGRATION_S, "migration_fails": True},
    "no-migration": lambda _: {"migration_s": 0, "migration_fails": False},
    "db": lambda old: {"db_version": old.version},
    "secret": lambda old: {"password": f"password-{old.version}"},
    "rename": lambda old: {"web": "front" if old.web == "web" else "web"},
    "rename-db": lambda old: {"db": "postgres" if old.db == "db" else "db"},
    "replicas": lambda old: {"replicas": 3 - old.replicas},
    "other-volume": lambda old: {"volume": "data2" if old.volume == "data" else "data"},
    "second-volume": lambda old: {"has_second_volume": not old.has_second_volume},
    "pool": lambda old: {"volume_kind": "pooled" if old.volume_kind == "plain" else old.volume_kind},
}
"""The fields that each edit changes."""

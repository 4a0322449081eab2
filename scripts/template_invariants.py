"""The invariants that `scripts.plan_templates` checks on an installed template.

They read the cluster's state and the upstream file, and share no code with the catalogue's own checks, so that they
find what those miss.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import yaml
from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSpec
from consensus.model.http_route import NO_TIMEOUT
from consensus.model.namespace import strip_namespace
from consensus.model.volume_group import VolumePolicy

DOMAIN = "app.mine.test"
INVARIANTS = {
    "domain": "every route is at or below the domain",
    "https": "every public URL is HTTPS",
    "route": "every public URL has a route",
    "placeholder": "no placeholder is left",
    "restart": "restart policies match upstream",
    "timeout": "route timeouts match upstream",
    "data": "every official database image has its data directory in a mount",
    "dump": "every SQL server with a volume is dumped or archived",
    "snapshot": "every backup of files is read from a snapshot",
    "retention": "every schedule has a retention that the plan states",
    "failover": "the plan names each volume that can lose files, and promises commits only with a copy",
    "twice": "a second install is accepted with other ports",
}
_DATA_MOUNTS = {
    r"(postgres|postgis/postgis|pgvector/pgvector):(pg)?(9|1[0-7])\b.*": "/var/lib/postgresql/data",
    r"postgres(:.*)?": "/var/lib/postgresql",
    r"(mysql|mariadb)(:.*)?": "/var/lib/mysql",
    r"mongo(:.*)?": "/data/db",
}
"""Where the manuals of these images mount the volume. The first match counts."""
_SQL_MOUNT = re.compile(r"/var/lib/(postgresql|mysql)(/.*)?|/config")
_PLACEHOLDER = re.compile(
    r"(?<!ex)change.?(me|this)|replace.?(me|this)|your.?domain|^your[-_]|<(your|insert)|^\$\{[\w:]+\}$|^https?://([:/]|$)"
    r"|://([\w.-]+\.)?example\.(com|org)|\$\{(?-i:domain|main_domain|password|base64|hash|jwt|uuid)\b",
    re.IGNORECASE,
)
_POLICIES = {"unless-stopped": "always", "any": "always", "none": "no", "": "no"}


class Violation(Struct, frozen=True, order=True):
    """`invariant` is a key of `INVARIANTS`. A warning that names the violation contains `words`."""

    invariant: str
    words: str

    def is_named(self, warnings: Iterable[str]) -> bool:
        return any(self.words in each for each in warnings)


def find_violations(
    apps: Mapping[str, AppSpec], configs: Iterable[str], upstream: str, restart: str
) -> list[Violation]:
    """`apps` are by service. `upstream` is the template's compose file, and `restart` its platform's default policy."""
    return sorted(
        {*_check_addresses(apps, configs), *_check_placeholders(apps), *_check_restarts(apps, upstream, restart)}
    )


def find_broken_promises(
    apps: Mapping[str, AppSpec], policies: Sequence[VolumePolicy], schedules: Sequence[BackupSpec], plan: Sequence[str]
) -> list[Violation]:
    """Compare a new stack that was installed with backups with `plan`, the `protection` of its dry run."""
    found = {*_check_databases(apps, schedules), *_check_failover(apps, policies, plan)}
    pooled = {each.volume for each in policies if each.needs_storage_pool}
    for spec in schedules:
        name = strip_namespace(spec.volume)
        if spec.dump is None and spec.volume not in pooled:
            found.add(Violation("snapshot", f"volume {name}: its backups may be inconsistent"))
        if not any(line.startswith(f"Volume {name} ") and f"newest {spec.keep.count} " in line for line in plan):
            found.add(Violation("retention", f"volume {name}: the plan states no retention"))
    return sorted(found)


def _check_databases(apps: Mapping[str, AppSpec], schedules: Sequence[BackupSpec]) -> Iterator[Violation]:
    dumped = {each.volume for each in schedules if each.dump}
    for name, app in apps.items():
        image = app.image.removeprefix("docker.io/").removeprefix("library/")
        expected = next((path for pattern, path in _DATA_MOUNTS.items() if re.fullmatch(pattern, image)), None)
        paths = [each.mount_path.rstrip("/") for mounts in (app.volumes, app.binds) for each in mounts]
        is_client = app.entrypoint or re.search(r"\b(psql|sh|bash|mongosh)\b", str((app.command, app.args)))
        if expected and not is_client and expected not in paths and app.env.get("PGDATA") not in paths:
            yield Violation("data", f"{name}: its data directory")
        data = {each.name for each in app.volumes if _SQL_MOUNT.fullmatch(each.mount_path)}
        if re.search("postg|pgvec|timescale|mysql|mariadb", image) and data - dumped and not app.database:
            yield Violation("dump", f"{name}: it is not dumped")


def _check_failover(
    apps: Mapping[str, AppSpec], policies: Sequence[VolumePolicy], plan: Sequence[str]
) -> Iterator[Violation]:
    copied = {each.volume for each in policies if each.copies > 1}
    lossy = {word for line in plan if "can lose" in line for word in re.split("[ ,:]+", line)}
    for name, app in apps.items():
        mounts = [each for each in app.volumes if each.name in copied]
        safe = {each.name for each in mounts if app.database and _SQL_MOUNT.fullmatch(each.mount_path)}
        if not safe and any(line.startswith(f"{name} confirms each commit") for line in plan):
            yield Violation("failover", f"{name}: it can lose commits")
        for volume in {strip_namespace(each.name) for each in mounts if each.name not in safe} - lossy:
            yield Violation("failover", f"volume {volume}: it can lose files")


def _check_addresses(apps: Mapping[str, AppSpec], configs: Iterable[str]) -> Iterator[Violation]:
    routes = [route for app in apps.values() for route in app.routes]
    for route in routes:
        if route.domain != DOMAIN and not route.domain.endswith(f".{DOMAIN}"):
            yield Violation("domain", f"route {route.domain} is outside")
        if not route.address.startswith("https:"):
            yield Violation("https", f"http://{route.domain} is not HTTPS")
        if route.redirect is None and route.timeout != NO_TIMEOUT:
            yield Violation("timeout", f"route {route.domain} has a timeout")
    hosts = {route.domain for route in routes}
    texts = [text for app in apps.values() for text in (*app.env.values(), *(app.command or ()), *(app.args or ()))]
    for url in re.finditer(r"\b(?:http|ws)(s?)://([\w.-]+)(:[0-9]+)?", "\n".join([*texts, *configs])):
        secure, host, port = url.groups()
        if host in hosts or host.endswith(DOMAIN):
            if not secure:
                yield Violation("https", f"{url[0]} is not HTTPS")
            if host not in hosts or port not in (None, ":443" if secure else ":80"):
                yield Violation("route", f"{url[0]} has no route")


def _check_placeholders(apps: Mapping[str, AppSpec]) -> Iterator[Violation]:
    for app in apps.values():
        for name, text in app.env.items():
            if _PLACEHOLDER.search(text):
                yield Violation("placeholder", f"variable {name}: its")


def _check_restarts(apps: Mapping[str, AppSpec], upstream: str, default: str) -> Iterator[Violation]:
    services = _get(yaml.load(upstream, yaml.CBaseLoader), "services")
    for name, service in services.items():
        swarm = _get(_get(service, "deploy"), "restart_policy")
        text = (_get(swarm, "condition") or "any") if swarm else _get(service, "restart") or default
        policy = re.sub(r"\$\{\w+:?-(.*)\}", r"\1", text).partition(":")[0]
        # Services of other profiles are not installed.
        if (app := apps.get(name.lower())) and app.restart.policy != _POLICIES.get(policy, policy):
            yield Violation("restart", f"services.{name}.restart")


def _get(mapping: Any, key: str) -> Any:
    """Return a value of a mapping whose `<<` is not resolved; None if it has none."""
    if isinstance(mapping, list):
        return next(filter(None, (_get(each, key) for each in mapping)), None)
    return (mapping.get(key) or _get(mapping.get("<<"), key)) if isinstance(mapping, dict) else None

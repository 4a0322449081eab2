"""Indexes that find the rows of a table by what they contain, such as the specs that mount a volume.

Each is declared here, by a function from a row to its terms. The Draft keeps all of them current, and `State.find`
reads them. They are derived, never stored, so a new one needs no feature level.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from consensus.model.app import App
from consensus.model.app_spec import HOOK_LABEL, STACK_LABEL, AppSpec
from consensus.model.cluster_image import tagged
from consensus.model.http_route import AUTO, wildcard_of
from consensus.model.image import repository
from consensus.model.image_pin import images_of
from consensus.model.namespace import short, split
from consensus.model.secret import RELEASE_PREFIX
from consensus.model.versions import HELM_KIND, Versioned, find_object_key
from consensus.model.volume import COMPOSE_NAME_LABEL
from consensus.model.workload import WorkloadSpec
from consensus.store.persistent_map import EMPTY, Map

K = TypeVar("K")
SpecKey = tuple[str, int]
Members = tuple[Any, ...] | Map[Any, None]
"""The keys of the rows with one term. Most terms have few, and a sorted tuple takes a seventh of a map's memory."""
Lookups = Map[str, Map[Hashable, Members]]
"""By the name of the lookup, and by term. Neither level has empty entries."""
_FEW = 8
OWN_LABELS = "hivemind."
"""The prefix of the labels by which rows are found."""
_BY_TABLE: dict[str, list[Lookup[Any]]] = defaultdict(list)


@dataclass(frozen=True, slots=True)
class Lookup(Generic[K]):
    """An index of a table whose keys have the type `K`.

    Attributes:
        list_terms: `(key, row)` → the terms under which the row is found. It must depend on nothing else.
    """

    name: str
    list_terms: Callable[[Any, Any], Iterable[Hashable]]


def _declare(table: str, by: str, list_terms: Callable[[Any, Any], Iterable[Hashable]]) -> Lookup[Any]:
    lookup: Lookup[Any] = Lookup(f"{table} by {by}", list_terms)
    _BY_TABLE[table].append(lookup)
    return lookup


def _declare_all(
    tables: Iterable[str], by: str, list_terms: Callable[[Any], Iterable[Hashable]]
) -> Mapping[str, Lookup[Any]]:
    """Declare the same lookup for several tables. `list_terms` gets the spec of an app or a job, and other rows."""
    return {
        table: _declare(
            table,
            by,
            (lambda _, row: list_terms(row.spec)) if table in ("apps", "jobs") else (lambda _, row: list_terms(row)),
        )
        for table in tables
    }


def _list_bare_name(key: str) -> tuple[str, ...]:
    return (short(key),) if "/" in key else ()


def _list_objects(row: Versioned) -> list[tuple[str, str]]:
    owner, key = find_object_key(row)
    return [(row.namespace, owner)] if key else []


def _list_mounts(spec: WorkloadSpec) -> list[str]:
    return [*(mount.name for mount in spec.all_volumes), *spec.host_paths]


def _list_data(_key: SpecKey, spec: AppSpec) -> Iterator[tuple[str, str]]:
    for container in (spec, *spec.side_containers):
        yield from (("secrets", mount.name) for mount in container.secrets)
        yield from (("config_files", mount.name) for mount in container.configs)
    yield from (("secrets", route.basic_auth) for route in spec.routes if route.basic_auth is not None)


def _list_traits(_key: str, app: App) -> Iterator[str]:
    spec = app.spec
    if spec.is_global:
        yield "global"
    if spec.replicas > 1:
        yield "several replicas"
    if spec.internal:
        yield "internal"
    if spec.own_endpoint_mode or spec.virtual_services:
        yield "endpoint modes"
    if spec.routes and any(route.forward_auth is not None for route in spec.routes):
        yield "forward auth"


def _list_own_labels(row: Any) -> list[tuple[str, str, str]]:
    return [(row.namespace, name, value) for name, value in row.labels.items() if name.startswith(OWN_LABELS)]


_SPECS = ("apps", "jobs", "specs")
_NAMED = ("apps", "jobs", "services", "volumes", "secrets", "config_files", "certificates", "pipelines")

IN_NAMESPACE: Mapping[str, Lookup[Any]] = _declare_all(
    (
        *(*_NAMED, "specs", "cluster_images", "databases", "deployments"),
        *("kept_copies", "network_policies", "pipeline_runs"),
    ),
    "namespace",
    lambda row: (row.namespace,),
)
"""By table. See `tables.list_keys` for all tables."""
BY_BARE_NAME: Mapping[str, Lookup[str]] = {
    table: _declare(table, "bare name", lambda key, _: _list_bare_name(key)) for table in (*_NAMED, "backup_schedules")
}
"""By table: the keys that have a namespace, by their names without it."""
BY_LABEL: Mapping[str, Lookup[str]] = _declare_all(
    ("apps", "jobs", "volumes", "secrets", "network_policies"), "label", _list_own_labels
)
"""By table: by (namespace, label, value), for the labels that begin with OWN_LABELS."""
BY_MOUNT = _declare_all(_SPECS, "mount", _list_mounts)
"""By table: by the names in mounts of volumes, and by mounted paths of nodes. See `State.find_mounting`."""
BY_NETWORK = _declare_all(
    _SPECS[:2], "network", lambda spec: (term for name in spec.networks for term in (name, (name, spec.namespace)))
)
"""By table: by the name of each network, and by the name with the namespace."""
BY_IMAGE = _declare_all(_SPECS[:2], "image", lambda spec: {(spec.namespace, tagged(each)) for each in images_of(spec)})
"""By table: by the namespace with the tagged name of each image."""
BY_PRIORITY_CLASS = _declare_all(_SPECS[:2], "priority class", lambda spec: filter(None, (spec.priority_class,)))
DATABASES_BY_VOLUME: Lookup[str] = _declare(
    "databases", "volume", lambda _, row: () if row.data is None else (row.data.volume,)
)
DATABASE_SPECS: Lookup[SpecKey] = _declare("specs", "database", lambda _, spec: filter(None, (spec.database,)))
APPS_BY_DEPENDENCY: Lookup[str] = _declare("apps", "dependency", lambda _, app: (d.app for d in app.spec.depends_on))
DURABLE_APPS: Lookup[str] = _declare(
    "apps", "durable routes", lambda _, app: (app.spec.namespace,) if app.spec.has_durable_routes else ()
)
"""The apps that have a route with `durable_responses`, by namespace."""
GROUPS_BY_NAMESPACE: Lookup[str] = _declare("volume_groups", "namespace", lambda _, row: (row.namespace,))
APPS_BY_WILDCARD: Lookup[str] = _declare("apps", "wildcard", lambda _, app: map(wildcard_of, app.spec.domains))
"""By the wildcards that cover their domains."""
APPS_BY_CERTIFICATE: Lookup[str] = _declare(
    "apps",
    "certificate",
    lambda _, app: ((app.spec.namespace, short(each.tls)) for each in app.spec.routes if each.tls != AUTO),
)
"""By the namespace and the bare name in the `tls` of their routes."""
APPS_BY_BOUND_PORT: Lookup[str] = _declare(
    "apps", "bound port", lambda _, app: ((port.port, port.protocol) for port in app.spec.bound_ports)
)
"""By the ports and protocols that replicas with the network of their node take."""
APPS_BY_STACK: Lookup[str] = _declare(
    "apps", "stack", lambda _, app: (name,) if (name := app.spec.labels.get(STACK_LABEL)) == app.spec.namespace else ()
)
JOBS_BY_STACK: Lookup[str] = _declare(
    "jobs", "stack", lambda _, job: (name,) if (name := job.spec.labels.get(STACK_LABEL)) == job.spec.namespace else ()
)
JOBS_BY_DEPENDENCY: Lookup[str] = _declare("jobs", "dependency", lambda _, job: (d.app for d in job.spec.depends_on))
JOBS_BY_REPOSITORY: Lookup[str] = _declare(
    "jobs", "repository", lambda _, job: set(map(repository, images_of(job.spec)))
)
"""By the names of their images without tag and digest."""
APPS_WITH_OWN_VOLUMES: Lookup[str] = _declare(
    "apps", "own volumes", lambda _, app: (app.spec.namespace,) if app.spec.has_own_volumes else ()
)
"""The apps whose replicas have volumes of their own, by namespace."""
SPECS_BY_LABEL: Lookup[SpecKey] = _declare(
    "specs", "label", lambda _, spec: ((spec.namespace, *label) for label in spec.labels.items())
)
"""By (namespace, label, value), for all labels."""
SPECS_BY_BARE_OWNER: Lookup[SpecKey] = _declare("specs", "bare owner", lambda key, _: _list_bare_name(key[0]))
"""The specs of the owners whose keys have a namespace, by the owners' names without it."""
APPS_BY_TRAIT: Lookup[str] = _declare("apps", "trait", _list_traits)
"""By the properties that some loop looks for among all apps; see `_list_traits`."""
APPS_BY_DATA: Lookup[str] = _declare("apps", "data", lambda _, app: _list_data((app.name, 0), app.spec))
"""By the same terms as SPECS_BY_DATA."""
APPS_BY_TLS: Lookup[str] = _declare(
    "apps", "tls", lambda _, app: [(app.spec.namespace, route.domain, route.tls) for route in app.spec.routes]
)
"""By all that decides about the certificate of a route."""
SPECS_BY_HOST_PATH: Lookup[SpecKey] = _declare("specs", "host path", lambda _, spec: spec.host_paths)
SPECS_BY_NETWORK_MODE: Lookup[SpecKey] = _declare(
    "specs", "network mode", lambda _, spec: ("host",) if spec.network_mode == "host" else ()
)
"""Only the mode `host` is a term."""
SPECS_BY_OWNER: Lookup[SpecKey] = _declare("specs", "owner", lambda key, _: key[:1])
SPECS_BY_DEPENDENCY: Lookup[SpecKey] = _declare("specs", "dependency", lambda _, spec: (d.app for d in spec.depends_on))
SPECS_BY_DATA: Lookup[SpecKey] = _declare("specs", "data", _list_data)
"""By the (table, key) of the secrets and config files that containers and routes use."""
BY_KUBERNETES_OBJECT = _declare_all(("secrets", "config_files"), "object", _list_objects)
"""By table: by the namespace and the name of the Secret or ConfigMap of which they are a key."""
SECRETS_BY_HELM_KIND: Lookup[str] = _declare(
    "secrets", "kind", lambda _, row: filter(None, (row.labels.get(HELM_KIND),))
)
CERTIFICATES_BY_DOMAIN: Lookup[str] = _declare(
    "certificates", "domain", lambda _, row: row.issued.domains if row.issued and row.source == "uploaded" else ()
)
"""The uploaded ones."""
POLICIES_BY_SELECTED_NAMESPACE: Lookup[str] = _declare(
    "network_policies", "selected namespace", lambda _, row: (row.selector.within(row.namespace).only_namespace,)
)
"""By None if they select containers of all namespaces."""
VOLUMES_BY_COMPOSE_NAME: Lookup[str] = _declare(
    "volumes", "compose name", lambda _, row: filter(None, (row.labels.get(COMPOSE_NAME_LABEL),))
)
REMOTE_VOLUMES: Lookup[str] = _declare("volumes", "remoteness", lambda _, row: (True,) if row.is_remote else ())
DEPLOYMENTS_BY_APP: Lookup[str] = _declare("deployments", "app", lambda _, row: (row.app,))
DEPLOYMENTS_BY_END: Lookup[str] = _declare("deployments", "end", lambda _, row: (row.status.finished,))
"""By whether they are finished."""
DEPLOYMENTS_BY_FAILED_REPLICA: Lookup[str] = _declare(
    "deployments", "failed replica", lambda _, row: (each.container_id for each in row.failed_replicas)
)
REGISTRY_LOGINS: Lookup[str] = _declare("secrets", "login", lambda _, row: () if row.host is None else (row.namespace,))
"""The secrets that are logins of registries, by namespace."""
VOLUMES_BY_PATH: Lookup[str] = _declare(
    "volumes", "path", lambda _, row: (row.path,) if row.is_anywhere and row.path else ()
)
"""The volumes that are a directory of each node."""
UNSEALED_VOLUMES: Lookup[str] = _declare(
    "volumes", "open options", lambda _, row: (True,) if row.mount_options and not row.mount_options_sealed else ()
)
"""The volumes whose mount options may have a password in clear text, by True."""
VOLUMES_BY_NODE: Lookup[str] = _declare("volumes", "node", lambda _, row: filter(None, (row.node_id,)))
VOLUMES_BY_SOURCE: Lookup[str] = _declare("volumes", "source", lambda _, row: filter(None, (row.cloned_from,)))
VOLUMES_BY_STEM: Lookup[str] = _declare(
    "volumes",
    "stem",
    lambda key, row: [(row.namespace, short(stem)) for stem, _, n in (key.rpartition("-"),) if n.isdecimal()],
)
"""The volumes that may belong to a replica: ``data-2`` by (namespace, ``data``)."""
UNBOUND_VOLUMES: Lookup[str] = _declare(
    "volumes", "lack of a node", lambda _, row: (row.namespace,) if row.type == "local" and row.node_id is None else ()
)
"""The local volumes that have no node yet, by namespace."""
AUTOMATIC_SNAPSHOTS: Lookup[str] = _declare(
    "volumes", "automatic snapshot", lambda _, row: (row.namespace,) if row.is_automatic_snapshot else ()
)
"""By namespace."""
GROWING_POLICIES: Lookup[str] = _declare(
    "volume_policies", "awaits replica", lambda _, row: ("",) if row.awaits_replica else ()
)
COPYING_POLICIES: Lookup[str] = _declare(
    "volume_policies", "copies", lambda key, row: (split(key)[0], "") if row.copies > 1 else ()
)
"""The policies that ask for copies, by the namespace in their key, which is None for a bare one; and all by ""."""
APP_VOLUMES_BY_VOLUME: Lookup[str] = _declare(
    "app_volumes", "volume", lambda _, row: (mount.volume for slot in row.slots.values() for mount in slot.used)
)
TASKS_BY_ANONYMOUS_VOLUME: Lookup[str] = _declare(
    "task_volumes", "volume", lambda _, row: (mount.volume for mount in row.mounts)
)
LIVE_COPIES_BY_VOLUME: Lookup[str] = _declare("live_copies", "volume", lambda _, row: (row.volume,))
LIVE_COPIES_BY_ENGINE_NAME: Lookup[str] = _declare("live_copies", "engine name", lambda _, row: (row.engine_name,))
KEPT_COPIES_BY_VOLUME: Lookup[str] = _declare(
    "kept_copies", "volume", lambda _, row: ((row.namespace, short(row.volume)),)
)
"""By the namespace and the bare name of the volume."""
SCHEDULES_BY_VOLUME: Lookup[str] = _declare("backup_schedules", "volume", lambda _, row: (row.spec.volume,))
RUNNING_BACKUPS: Lookup[str] = _declare("stack_backups", "run", lambda _, row: (True,) if row.running else ())
IMAGES_BY_DIGEST: Lookup[str] = _declare(
    "cluster_images", "digest", lambda _, row: ((row.namespace, version.digest) for version in row.versions)
)
"""By the namespace and the digest of each version."""
GIT_STACKS: Lookup[str] = _declare(
    "pipelines", "stack", lambda _, row: () if row.spec.stack_config is None else (row.namespace,)
)
"""The pipelines that deploy a stack, by its name."""
NODES_BY_INTERRUPTED_APP: Lookup[str] = _declare("nodes", "interrupted app", lambda _, row: tuple(row.interrupted))
RESTORES_BY_STACK: Lookup[str] = _declare("restores", "stack", lambda _, row: (row.stack,))
RESTORES_BY_NODE: Lookup[str] = _declare(
    "restores", "host path node", lambda _, row: {each.node_id for each in row.paths if not each.is_applied}
)
RESTORES_BY_TRAIT: Lookup[str] = _declare(
    "restores", "trait", lambda _, row: ("open",) if not row.status.is_final else ("undoable",) if row.previous else ()
)
DEPLOYS_BY_STACK: Lookup[str] = _declare("stack_deploys", "stack", lambda _, row: (row.stack,))
OPEN_DEPLOYS: Lookup[str] = _declare(
    "stack_deploys", "open stack", lambda _, row: () if row.status.is_final else (row.stack,)
)
"""The deploy that has not ended, by its stack."""
DEPLOYS_BY_MIGRATION: Lookup[str] = _declare(
    "stack_deploys",
    "migration",
    lambda _, row: [(row.stack, name) for name, each in row.migrations.items() if each.revision],
)
"""The deploys that still record the result of a migration, by their stack and its bare name."""
UNSWITCHED_ADOPTIONS: Lookup[str] = _declare(
    "stack_deploys",
    "adopting stack",
    lambda _, row: (row.stack,) if row.adoption is not None and row.adoption.stage != "switched" else (),
)
"""The deploy whose adoption is in progress or has failed, by its stack. Such a stack exists without apps."""
SWITCHED_ADOPTIONS: Lookup[str] = _declare(
    "stack_deploys",
    "switched adoption",
    lambda _, row: ("",) if row.adoption is not None and row.adoption.stage == "switched" else (),
)
ADOPTED_STACKS: Lookup[str] = _declare("stack_states", "adopted", lambda _, row: () if row.adopted is None else ("",))
OPEN_ADOPTIONS_BY_NODE: Lookup[str] = _declare(
    "stack_deploys",
    "adopting node",
    lambda _, row: (row.adoption.node_id,) if row.adoption is not None and row.adoption.is_open else (),
)
OPERATIONS_BY_STACK: Lookup[str] = _declare("operations", "stack", lambda _, row: (row.stack,))
ACTIVE_UPGRADES: Lookup[str] = _declare(
    "databases", "upgrade", lambda _, row: (row.namespace,) if row.upgrade is not None and row.upgrade.is_active else ()
)
ACTIVE_ROLLOUTS: Lookup[str] = _declare(
    "deployments", "active namespace", lambda _, row: (row.namespace,) if row.status.active else ()
)
MIGRATION_JOBS: Lookup[str] = _declare(
    "jobs",
    "migration",
    lambda _, job: (
        (job.spec.namespace,)
        if not job.spec.schedule and (STACK_LABEL in job.spec.labels or HOOK_LABEL in job.spec.labels)
        else ()
    ),
)
"""The Helm hooks, and the jobs of stacks that have no schedule, by namespace."""
MOVING_GROUPS: Lookup[str] = _declare(
    "volume_groups", "moving namespace", lambda _, row: () if row.handover is None else (row.namespace,)
)
LOADING_COPIES: Lookup[str] = _declare("live_copies", "load", lambda _, row: () if row.load is None else (True,))
HELM_CHANGES: Lookup[str] = _declare(
    "secrets",
    "Helm change",
    lambda key, row: (row.namespace,) if row.labels.get("change") and short(key).startswith(RELEASE_PREFIX) else (),
)
"""The secrets of the releases that are being changed, or whose daemon has stopped during that, by namespace."""
PIPELINES_BY_HOOK: Lookup[str] = _declare("pipelines", "hook", lambda _, row: filter(None, (row.hook,)))
PIPELINES_BY_SECRET: Lookup[str] = _declare(
    "pipelines", "secret", lambda _, row: ((row.secret_namespace, short(name)) for name in row.spec.secrets.values())
)
"""By the namespace and the bare name of the secret."""
RUNS_BY_PIPELINE: Lookup[str] = _declare("pipeline_runs", "pipeline", lambda _, row: (row.pipeline,))
RUNS_BY_END: Lookup[str] = _declare("pipeline_runs", "end", lambda _, row: (row.status.ended,))
"""By whether they have ended."""
PREVIEWS_BY_STACK: Lookup[str] = _declare("previews", "stack", lambda _, row: (row.stack,))
USERS_BY_NAME: Lookup[str] = _declare("users", "name", lambda _, row: (row.username,))
API_KEYS_BY_CREATOR: Lookup[str] = _declare("api_keys", "creator", lambda _, row: (row.created_by,))
TENANTS_BY_USER: Lookup[str] = _declare("tenants", "user", lambda _, row: (row.owner_id, *row.members))
"""By their owners and members."""
TENANTS_BY_PAYER: Lookup[str] = _declare("tenants", "payer", lambda _, row: filter(None, (row.payer,)))
TROUBLED_DOMAINS: Lookup[str] = _declare(
    "domain_health", "app", lambda _, row: tuple({each.app for each in row.troubles if each.is_lasting})
)
"""By the apps whose routes have a lasting trouble."""
DOMAINS_BY_BLAMED_DEPLOYMENT: Lookup[str] = _declare(
    "domain_health", "deployment", lambda _, row: tuple({name for each in row.troubles for name in each.deployments})
)
ALERTS_BY_KIND: Lookup[str] = _declare("alerts", "kind", lambda _, row: row.topic[:1])
ALERTS_BY_SEVERITY: Lookup[str] = _declare("alerts", "severity", lambda _, row: (row.severity,))

TABLES_WITH_LOOKUPS = frozenset(_BY_TABLE)


def update_lookups(lookups: Lookups, table: str, key: Any, old: object, new: object) -> Lookups:
    """Return `lookups` after the row `key` of one of TABLES_WITH_LOOKUPS has changed. A missing row is None."""
    for lookup in _BY_TABLE[table]:
        before = set() if old is None else set(lookup.list_terms(key, old))
        after = set() if new is None else set(lookup.list_terms(key, new))
        if before == after:
            continue
        index = lookups.get(lookup.name, EMPTY)
        for term in before - after:
            rest = _remove(index[term], key)
            index = index.set(term, rest) if rest else index.delete(term)
        for term in after - before:
            index = index.set(term, _add(index.get(term, ()), key))
        lookups = lookups.set(lookup.name, index) if index else lookups.delete(lookup.name)
    return lookups


def build_lookups(get_rows: Callable[[str], Mapping[Any, Any]]) -> Lookups:
    """Return all lookups for the tables that `get_rows` returns by their names."""
    built = {}
    for table, lookups in _BY_TABLE.items():
        for lookup in lookups:
            keys: dict[Hashable, list[Any]] = defaultdict(list)
            for key, row in get_rows(table).items():
                for term in set(lookup.list_terms(key, row)):
                    keys[term].append(key)
            if keys:
                built[lookup.name] = Map((term, _make_members(each)) for term, each in keys.items())
    return Map(built)


def _make_members(keys: list[Any]) -> Members:
    return tuple(sorted(keys)) if len(keys) <= _FEW else Map(dict.fromkeys(keys))


def _add(members: Members, key: Any) -> Members:
    return _make_members([*members, key]) if isinstance(members, tuple) else members.set(key, None)


def _remove(members: Members, key: Any) -> Members:
    if isinstance(members, tuple) or len(members) <= _FEW + 1:
        return _make_members([each for each in members if each != key])
    return members.delete(key)

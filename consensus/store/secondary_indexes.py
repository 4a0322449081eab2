"""Secondary indexes that find rows of the cluster state by content, such as the specs that mount a volume.

Each index is declared here with a function that maps a row to its search terms. `Draft` keeps all indexes current, and
`State.find` queries them. They are derived and never stored, so adding one needs no feature level. A *bare name* is a
name without its namespace.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from consensus.model.app import App
from consensus.model.app_spec import HOOK_LABEL, STACK_LABEL, AppSpec
from consensus.model.cluster_image import tagged
from consensus.model.host_path_home import list_index_terms
from consensus.model.http_route import AUTO, wildcard_of
from consensus.model.image import repository
from consensus.model.image_pin import iter_pinned_images
from consensus.model.name_change import EXPIRY_BUCKET_S
from consensus.model.namespace import split, strip_namespace
from consensus.model.secret import RELEASE_PREFIX
from consensus.model.secret_and_config_versions import HELM_KIND, SecretOrConfigMetadata, find_kubernetes_origin
from consensus.model.volume import COMPOSE_NAME_LABEL
from consensus.model.workload import WorkloadSpec
from consensus.store.persistent_map import EMPTY, Map

SpecKey = tuple[str, int]
Members = tuple[Any, ...] | Map[Any, None]
"""The keys of the rows that match one term.

Most terms match few rows, and a sorted tuple takes a seventh of a map's memory.
"""
Lookups = Map[str, Map[Hashable, Members]]
"""All indexes: row keys by lookup name and then by term. Neither level has empty entries."""
_MAX_TUPLE_MEMBERS = 8
OWN_LABEL_PREFIX = "hivemind."
"""The prefix of Hivemind's own labels, which are the ones that `BY_LABEL` indexes."""
_BY_TABLE: dict[str, list[SecondaryIndex[Any]]] = defaultdict(list)


@dataclass(frozen=True, slots=True)
class SecondaryIndex[K]:
    """A secondary index on a table whose keys have the type `K`.

    Attributes:
        list_terms: a function `(key, row)` that returns the row's search terms. It must depend only on its arguments.
    """

    name: str
    list_terms: Callable[[Any, Any], Iterable[Hashable]]


def _declare(table: str, by: str, list_terms: Callable[[Any, Any], Iterable[Hashable]]) -> SecondaryIndex[Any]:
    lookup: SecondaryIndex[Any] = SecondaryIndex(f"{table} by {by}", list_terms)
    _BY_TABLE[table].append(lookup)
    return lookup


def _declare_all(
    tables: Iterable[str], by: str, list_terms: Callable[[Any], Iterable[Hashable]]
) -> Mapping[str, SecondaryIndex[Any]]:
    """Declare the same lookup on several tables.

    `list_terms` receives the spec for apps and jobs, and the row itself for other tables.
    """
    return {
        table: _declare(
            table,
            by,
            (lambda _, row: list_terms(row.spec)) if table in ("apps", "jobs") else (lambda _, row: list_terms(row)),
        )
        for table in tables
    }


def _list_unqualified_name(key: str) -> tuple[str, ...]:
    return (strip_namespace(key),) if "/" in key else ()


def _list_kubernetes_owner(row: SecretOrConfigMetadata) -> list[tuple[str, str]]:
    owner, key = find_kubernetes_origin(row)
    return [(row.namespace, owner)] if key else []


def _list_volume_and_host_mounts(spec: WorkloadSpec) -> list[str]:
    return [*(mount.name for mount in spec.all_volume_mounts), *spec.host_paths]


def _list_secrets_and_configs(_key: SpecKey, spec: AppSpec) -> Iterator[tuple[str, str]]:
    for container in (spec, *spec.side_containers):
        yield from (("secrets", mount.name) for mount in container.secrets)
        yield from (("config_files", mount.name) for mount in container.configs)
    yield from (("secrets", route.basic_auth) for route in spec.routes if route.basic_auth is not None)


def _list_app_traits(_key: str, app: App) -> Iterator[str]:
    spec = app.spec
    if spec.is_global:
        yield "global"
    if spec.replicas > 1:
        yield "several replicas"
    if spec.internal:
        yield "internal"
    if spec.effective_endpoint_mode or spec.virtual_services:
        yield "endpoint modes"
    if spec.routes and any(route.forward_auth is not None for route in spec.routes):
        yield "forward auth"


def _list_hivemind_labels(row: Any) -> list[tuple[str, str, str]]:
    return [(row.namespace, name, value) for name, value in row.labels.items() if name.startswith(OWN_LABEL_PREFIX)]


_SPECS = ("apps", "jobs", "specs")
_NAMED = ("apps", "jobs", "services", "volumes", "secrets", "config_files", "certificates", "pipelines")

IN_NAMESPACE: Mapping[str, SecondaryIndex[Any]] = _declare_all(
    (
        *(*_NAMED, "specs", "cluster_images", "databases", "deployments"),
        *("kept_copies", "network_policies", "pipeline_runs"),
    ),
    "namespace",
    lambda row: (row.namespace,),
)
"""For each table, an index of its rows by namespace. `tables.list_keys` also covers other tables."""
BY_BARE_NAME: Mapping[str, SecondaryIndex[str]] = {
    table: _declare(table, "bare name", lambda key, _: _list_unqualified_name(key))
    for table in (*_NAMED, "backup_schedules")
}
"""For each table, the namespace-qualified keys by their bare name."""
DELETIONS_BY_NAME: SecondaryIndex[str] = _declare(
    "name_changes", "deleted name", lambda _, row: ((row.table, row.name),) if row.deleted_index else ()
)
"""The records of deleted names, by (table, bare name)."""
NAME_CHANGES_BY_AGE: SecondaryIndex[str] = _declare(
    "name_changes", "age", lambda _, row: (row.updated_at_s // EXPIRY_BUCKET_S,)
)
BY_LABEL: Mapping[str, SecondaryIndex[str]] = _declare_all(
    ("apps", "jobs", "volumes", "secrets", "network_policies"), "label", _list_hivemind_labels
)
"""For each table, its rows by (namespace, label, value), for labels that start with `OWN_LABEL_PREFIX`."""
BY_MOUNT = _declare_all(_SPECS, "mount", _list_volume_and_host_mounts)
"""For each table, its rows by mounted volume name and mounted host path. See `State.find_rows_mounting`."""
BY_PER_REPLICA_MOUNT = _declare_all(
    _SPECS[:2], "per-replica mount", lambda spec: (mount.name for mount in spec.all_volume_mounts if mount.per_replica)
)
"""Apps and jobs by the name of each per-replica mount."""
BY_NETWORK = _declare_all(
    _SPECS[:2], "network", lambda spec: (term for name in spec.networks for term in (name, (name, spec.namespace)))
)
"""Apps and jobs by network name, and by (network name, namespace)."""
BY_IMAGE = _declare_all(
    _SPECS[:2], "image", lambda spec: {(spec.namespace, tagged(each)) for each in iter_pinned_images(spec)}
)
"""Apps and jobs by (namespace, tagged image name)."""
BY_PRIORITY_CLASS = _declare_all(_SPECS[:2], "priority class", lambda spec: filter(None, (spec.priority_class,)))
DATABASES_BY_VOLUME: SecondaryIndex[str] = _declare(
    "databases", "volume", lambda _, row: () if row.data is None else (row.data.volume,)
)
DATABASE_SPECS: SecondaryIndex[SpecKey] = _declare("specs", "database", lambda _, spec: filter(None, (spec.database,)))
APPS_BY_DEPENDENCY: SecondaryIndex[str] = _declare(
    "apps", "dependency", lambda _, app: (d.app for d in app.spec.depends_on)
)
DURABLE_APPS: SecondaryIndex[str] = _declare(
    "apps", "durable routes", lambda _, app: (app.spec.namespace,) if app.spec.has_durable_routes else ()
)
"""The apps that have a route with `durable_responses`, by namespace."""
GROUPS_BY_NAMESPACE: SecondaryIndex[str] = _declare("volume_groups", "namespace", lambda _, row: (row.namespace,))
APPS_BY_WILDCARD: SecondaryIndex[str] = _declare("apps", "wildcard", lambda _, app: map(wildcard_of, app.spec.domains))
"""Apps by the wildcard domains that cover their domains."""
APPS_BY_CERTIFICATE: SecondaryIndex[str] = _declare(
    "apps",
    "certificate",
    lambda _, app: ((app.spec.namespace, strip_namespace(each.tls)) for each in app.spec.routes if each.tls != AUTO),
)
"""Apps by (namespace, bare name) of the certificates that their routes name in `tls`."""
APPS_BY_BOUND_PORT: SecondaryIndex[str] = _declare(
    "apps", "bound port", lambda _, app: ((port.port, port.protocol) for port in app.spec.bound_ports)
)
"""Apps by the (port, protocol) pairs that they bind through host networking."""
APPS_BY_STACK: SecondaryIndex[str] = _declare(
    "apps", "stack", lambda _, app: (name,) if (name := app.spec.labels.get(STACK_LABEL)) == app.spec.namespace else ()
)
JOBS_BY_STACK: SecondaryIndex[str] = _declare(
    "jobs", "stack", lambda _, job: (name,) if (name := job.spec.labels.get(STACK_LABEL)) == job.spec.namespace else ()
)
JOBS_BY_DEPENDENCY: SecondaryIndex[str] = _declare(
    "jobs", "dependency", lambda _, job: (d.app for d in job.spec.depends_on)
)
JOBS_BY_REPOSITORY: SecondaryIndex[str] = _declare(
    "jobs", "repository", lambda _, job: set(map(repository, iter_pinned_images(job.spec)))
)
"""Jobs by image name, without tag and digest."""
APPS_WITH_OWN_VOLUMES: SecondaryIndex[str] = _declare(
    "apps", "own volumes", lambda _, app: (app.spec.namespace,) if app.spec.has_per_replica_volumes else ()
)
"""Apps with per-replica volumes, by namespace."""
SPECS_BY_LABEL: SecondaryIndex[SpecKey] = _declare(
    "specs", "label", lambda _, spec: ((spec.namespace, *label) for label in spec.labels.items())
)
"""Specs by (namespace, label, value), for all labels."""
SPECS_BY_BARE_OWNER: SecondaryIndex[SpecKey] = _declare(
    "specs", "bare owner", lambda key, _: _list_unqualified_name(key[0])
)
"""Specs by their owner's bare name, for owners with a namespace-qualified key."""
APPS_BY_TRAIT: SecondaryIndex[str] = _declare("apps", "trait", _list_app_traits)
"""Apps by traits that background loops search for, such as being global. See `_list_app_traits`."""
APPS_BY_DATA: SecondaryIndex[str] = _declare(
    "apps", "data", lambda _, app: _list_secrets_and_configs((app.name, 0), app.spec)
)
"""Apps by the (table, key) of the secrets and config files that they use."""
APPS_BY_TLS: SecondaryIndex[str] = _declare(
    "apps", "tls", lambda _, app: [(app.spec.namespace, route.domain, route.tls) for route in app.spec.routes]
)
"""Apps by the (namespace, domain, tls) of their routes, which together determine a route's certificate."""
SPECS_BY_HOST_PATH: SecondaryIndex[SpecKey] = _declare("specs", "host path", lambda _, spec: spec.host_paths)
SPECS_BY_NETWORK_MODE: SecondaryIndex[SpecKey] = _declare(
    "specs", "network mode", lambda _, spec: ("host",) if spec.network_mode == "host" else ()
)
"""Specs that use host networking, under the term `host`."""
SPECS_BY_OWNER: SecondaryIndex[SpecKey] = _declare("specs", "owner", lambda key, _: key[:1])
SPECS_BY_DEPENDENCY: SecondaryIndex[SpecKey] = _declare(
    "specs", "dependency", lambda _, spec: (d.app for d in spec.depends_on)
)
SPECS_BY_DATA: SecondaryIndex[SpecKey] = _declare("specs", "data", _list_secrets_and_configs)
"""Specs by the (table, key) of the secrets and config files that their containers and routes use."""
BY_KUBERNETES_OBJECT = _declare_all(("secrets", "config_files"), "object", _list_kubernetes_owner)
"""Secrets and config files by (namespace, name) of the Kubernetes Secret or ConfigMap that they belong to."""
SECRETS_BY_HELM_KIND: SecondaryIndex[str] = _declare(
    "secrets", "kind", lambda _, row: filter(None, (row.labels.get(HELM_KIND),))
)
CERTIFICATES_BY_DOMAIN: SecondaryIndex[str] = _declare(
    "certificates", "domain", lambda _, row: row.issued.domains if row.issued and row.source == "uploaded" else ()
)
"""Uploaded certificates, by domain."""
POLICIES_BY_SELECTED_NAMESPACE: SecondaryIndex[str] = _declare(
    "network_policies",
    "selected namespace",
    lambda _, row: (row.selector.with_default_namespace(row.namespace).only_namespace,),
)
"""Network policies by the namespace that they select, or by None if they select all namespaces."""
VOLUMES_BY_COMPOSE_NAME: SecondaryIndex[str] = _declare(
    "volumes", "compose name", lambda _, row: filter(None, (row.labels.get(COMPOSE_NAME_LABEL),))
)
VOLUMES_BY_ORIGIN_MACHINE: SecondaryIndex[str] = _declare(
    "volumes", "origin", lambda _, row: {origin.machine for each in row.sources or () for origin in each.origins}
)
"""Volumes by the machines from which their sources were deployed."""
HOMES_BY_STACK: SecondaryIndex[str] = _declare(
    "volumes", "sources", lambda _, row: (row.namespace,) if row.sources else ()
)
STACKS_BY_ORIGIN_MACHINE: SecondaryIndex[str] = _declare(
    "stack_states",
    "origin",
    lambda _, row: {origin.machine for each in row.embedded_sources for origin in each.origins},
)
UNRECORDED_VOLUMES_BY_STACK: SecondaryIndex[str] = _declare(
    "volumes",
    "missing sources",
    lambda _, row: (row.namespace,) if row.sources is None and STACK_LABEL in row.labels and not row.snapshot else (),
)
"""The volumes of stacks that have no record of their sources."""
REMOTE_VOLUMES: SecondaryIndex[str] = _declare("volumes", "remoteness", lambda _, row: (True,) if row.is_remote else ())
DEPLOYMENTS_BY_APP: SecondaryIndex[str] = _declare(
    "deployments", "app", lambda _, row: () if row.is_of_earlier_app else (row.app,)
)
DEPLOYMENTS_BY_APP_NAME: SecondaryIndex[str] = _declare(
    "deployments", "app name", lambda _, row: () if row.is_of_earlier_app else (strip_namespace(row.app),)
)
DEPLOYMENTS_BY_END: SecondaryIndex[str] = _declare("deployments", "end", lambda _, row: (row.status.finished,))
"""Deployments by whether they have finished."""
DEPLOYMENTS_BY_FAILED_REPLICA: SecondaryIndex[str] = _declare(
    "deployments", "failed replica", lambda _, row: (each.container_id for each in row.failed_replicas)
)
REGISTRY_LOGINS: SecondaryIndex[str] = _declare(
    "secrets", "login", lambda _, row: () if row.host is None else (row.namespace,)
)
"""Secrets that hold registry credentials, by namespace."""
VOLUMES_BY_PATH: SecondaryIndex[str] = _declare(
    "volumes", "path", lambda _, row: (row.path,) if row.is_per_node and row.path else ()
)
"""Volumes that are a host directory on every node, by path."""
BY_PATH_TREE = _declare_all(
    _SPECS[:2], "path tree", lambda spec: {term for path in spec.host_paths for term in list_index_terms(path)}
)
"""Apps and jobs by their bind mounts. Query this and the next two indexes with `list_overlap_terms`."""
VOLUMES_BY_PATH_TREE: SecondaryIndex[str] = _declare(
    "volumes", "path tree", lambda _, row: list_index_terms(row.path or "") if row.type == "hostpath" else ()
)
HOMES_BY_PATH_TREE: SecondaryIndex[str] = _declare("host_path_homes", "path tree", lambda key, _: list_index_terms(key))
HOMES_BY_NODE: SecondaryIndex[str] = _declare("host_path_homes", "node", lambda _, row: row.node_ids)
HOMES_BY_PINNED_USER: SecondaryIndex[str] = _declare(
    "host_path_homes", "pinned user", lambda _, row: row.users.items() if row.node_id else ()
)
"""The homes of host paths by the (app or job, node) of each user that they pin."""
UNSEALED_VOLUMES: SecondaryIndex[str] = _declare(
    "volumes", "open options", lambda _, row: (True,) if row.mount_options and not row.mount_options_sealed else ()
)
"""Volumes whose mount options may contain a clear-text password, under the term True."""
VOLUMES_BY_NODE: SecondaryIndex[str] = _declare("volumes", "node", lambda _, row: filter(None, (row.node_id,)))
VOLUMES_BY_SOURCE: SecondaryIndex[str] = _declare("volumes", "source", lambda _, row: filter(None, (row.cloned_from,)))
VOLUMES_BY_STEM: SecondaryIndex[str] = _declare(
    "volumes",
    "stem",
    lambda key, row: [(row.namespace, strip_namespace(stem)) for stem, _, n in (key.rpartition("-"),) if n.isdecimal()],
)
"""Volumes named like per-replica volumes: ``data-2`` is found under (namespace, ``data``)."""
UNBOUND_VOLUMES: SecondaryIndex[str] = _declare(
    "volumes", "lack of a node", lambda _, row: (row.namespace,) if row.type == "local" and row.node_id is None else ()
)
"""The local volumes that have no node yet, by namespace."""
AUTOMATIC_SNAPSHOTS: SecondaryIndex[str] = _declare(
    "volumes", "automatic snapshot", lambda _, row: (row.namespace,) if row.is_automatic_snapshot else ()
)
"""Volumes that are automatic snapshots, by namespace."""
GROWING_POLICIES: SecondaryIndex[str] = _declare(
    "volume_policies", "awaits replica", lambda _, row: ("",) if row.awaits_replica else ()
)
COPYING_POLICIES: SecondaryIndex[str] = _declare(
    "volume_policies", "copies", lambda key, row: (split(key)[0], "") if row.copies > 1 else ()
)
"""Volume policies that ask for more than one copy, by the namespace in their key (None if the key has none).

The search term "" returns all such policies.
"""
APP_VOLUMES_BY_VOLUME: SecondaryIndex[str] = _declare(
    "app_volumes", "volume", lambda _, row: (mount.volume for slot in row.slots.values() for mount in slot.used)
)
TASKS_BY_ANONYMOUS_VOLUME: SecondaryIndex[str] = _declare(
    "task_volumes", "volume", lambda _, row: (mount.volume for mount in row.mounts)
)
LIVE_COPIES_BY_VOLUME: SecondaryIndex[str] = _declare("live_copies", "volume", lambda _, row: (row.volume,))
LIVE_COPIES_BY_ENGINE_NAME: SecondaryIndex[str] = _declare(
    "live_copies", "engine name", lambda _, row: (row.engine_name,)
)
KEPT_COPIES_BY_VOLUME: SecondaryIndex[str] = _declare(
    "kept_copies", "volume", lambda _, row: ((row.namespace, strip_namespace(row.volume)),)
)
"""Retained copies of volume data, by the volume's (namespace, bare name)."""
SCHEDULES_BY_VOLUME: SecondaryIndex[str] = _declare("backup_schedules", "volume", lambda _, row: (row.spec.volume,))
RUNNING_BACKUPS: SecondaryIndex[str] = _declare("stack_backups", "run", lambda _, row: (True,) if row.running else ())
IMAGES_BY_DIGEST: SecondaryIndex[str] = _declare(
    "cluster_images", "digest", lambda _, row: ((row.namespace, version.digest) for version in row.versions)
)
"""Images by (namespace, digest) of each of their versions."""
GIT_STACKS: SecondaryIndex[str] = _declare(
    "pipelines", "stack", lambda _, row: () if row.spec.stack_config is None else (row.namespace,)
)
"""Pipelines that deploy a stack, by stack name."""
NODES_BY_INTERRUPTED_APP: SecondaryIndex[str] = _declare(
    "nodes", "interrupted app", lambda _, row: tuple(row.interrupted)
)
RESTORES_BY_STACK: SecondaryIndex[str] = _declare("restores", "stack", lambda _, row: (row.stack,))
RESTORES_BY_NODE: SecondaryIndex[str] = _declare(
    "restores", "host path node", lambda _, row: {each.node_id for each in row.paths if not each.is_applied}
)
RESTORES_BY_TRAIT: SecondaryIndex[str] = _declare(
    "restores", "trait", lambda _, row: ("open",) if not row.status.is_final else ("undoable",) if row.previous else ()
)
DEPLOYS_BY_STACK: SecondaryIndex[str] = _declare("stack_deploys", "stack", lambda _, row: (row.stack,))
OPEN_DEPLOYS: SecondaryIndex[str] = _declare(
    "stack_deploys", "open stack", lambda _, row: () if row.status.is_final else (row.stack,)
)
"""Deploys in progress, by stack."""
DEPLOYS_BY_MIGRATION: SecondaryIndex[str] = _declare(
    "stack_deploys",
    "migration",
    lambda _, row: [(row.stack, name) for name, each in row.migrations.items() if each.revision],
)
"""Deploys that still hold the result of a migration job, by (stack, migration name without namespace)."""
UNSWITCHED_ADOPTIONS: SecondaryIndex[str] = _declare(
    "stack_deploys",
    "adopting stack",
    lambda _, row: (row.stack,) if row.adoption is not None and row.adoption.stage != "switched" else (),
)
"""Deploys whose takeover of a Compose project is in progress or has failed, by stack.

Such a stack exists without apps.
"""
SWITCHED_ADOPTIONS: SecondaryIndex[str] = _declare(
    "stack_deploys",
    "switched adoption",
    lambda _, row: ("",) if row.adoption is not None and row.adoption.stage == "switched" else (),
)
ADOPTED_STACKS: SecondaryIndex[str] = _declare(
    "stack_states", "adopted", lambda _, row: () if row.adopted is None else ("",)
)
OPEN_ADOPTIONS_BY_NODE: SecondaryIndex[str] = _declare(
    "stack_deploys",
    "adopting node",
    lambda _, row: (row.adoption.node_id,) if row.adoption is not None and row.adoption.is_open else (),
)
OPERATIONS_BY_STACK: SecondaryIndex[str] = _declare("operations", "stack", lambda _, row: (row.stack,))
ACTIVE_UPGRADES: SecondaryIndex[str] = _declare(
    "databases", "upgrade", lambda _, row: (row.namespace,) if row.upgrade is not None and row.upgrade.is_active else ()
)
ACTIVE_ROLLOUTS: SecondaryIndex[str] = _declare(
    "deployments", "active namespace", lambda _, row: (row.namespace,) if row.status.active else ()
)
MIGRATION_JOBS: SecondaryIndex[str] = _declare(
    "jobs",
    "migration",
    lambda _, job: (
        (job.spec.namespace,)
        if not job.spec.schedule and (STACK_LABEL in job.spec.labels or HOOK_LABEL in job.spec.labels)
        else ()
    ),
)
"""Helm hook jobs and unscheduled stack jobs, indexed by namespace."""
MOVING_GROUPS: SecondaryIndex[str] = _declare(
    "volume_groups", "moving namespace", lambda _, row: () if row.handover is None else (row.namespace,)
)
LOADING_COPIES: SecondaryIndex[str] = _declare(
    "live_copies", "load", lambda _, row: () if row.load is None else (True,)
)
HELM_CHANGES: SecondaryIndex[str] = _declare(
    "secrets",
    "Helm change",
    lambda key, row: (
        (row.namespace,) if row.labels.get("change") and strip_namespace(key).startswith(RELEASE_PREFIX) else ()
    ),
)
"""Secrets of Helm releases with a change in progress or interrupted by a daemon stop, by namespace."""
PIPELINES_BY_HOOK: SecondaryIndex[str] = _declare("pipelines", "hook", lambda _, row: filter(None, (row.hook,)))
PIPELINES_BY_SECRET: SecondaryIndex[str] = _declare(
    "pipelines",
    "secret",
    lambda _, row: ((row.secret_namespace, strip_namespace(name)) for name in row.spec.secrets.values()),
)
"""Pipelines by (namespace, bare name) of the secrets that they use."""
RUNS_BY_PIPELINE: SecondaryIndex[str] = _declare("pipeline_runs", "pipeline", lambda _, row: (row.pipeline,))
RUNS_BY_END: SecondaryIndex[str] = _declare("pipeline_runs", "end", lambda _, row: (row.status.ended,))
"""Pipeline runs by whether they have ended."""
PREVIEWS_BY_STACK: SecondaryIndex[str] = _declare("previews", "stack", lambda _, row: (row.stack,))
USERS_BY_NAME: SecondaryIndex[str] = _declare("users", "name", lambda _, row: (row.username,))
API_KEYS_BY_CREATOR: SecondaryIndex[str] = _declare("api_keys", "creator", lambda _, row: (row.created_by,))
TENANTS_BY_USER: SecondaryIndex[str] = _declare("tenants", "user", lambda _, row: (row.owner_id, *row.members))
"""Tenants by the user ids of their owner and members."""
TENANTS_BY_PAYER: SecondaryIndex[str] = _declare("tenants", "payer", lambda _, row: filter(None, (row.payer,)))
FAILING_DOMAINS_BY_APP: SecondaryIndex[str] = _declare(
    "domain_health", "app", lambda _, row: tuple({each.app for each in row.troubles if each.is_lasting})
)
"""Domain health records, by the apps whose routes have a persistent error."""
DOMAINS_BY_BLAMED_DEPLOYMENT: SecondaryIndex[str] = _declare(
    "domain_health", "deployment", lambda _, row: tuple({name for each in row.troubles for name in each.deployments})
)
RETAINED_BY_NAMESPACE: SecondaryIndex[str] = _declare("retained_rows", "namespace", lambda _, row: (row.namespace,))
OWNERSHIPS_BY_TENANT: SecondaryIndex[str] = _declare(
    "namespace_owners",
    "tenant",
    lambda _, row: {each.tenant for each in row.ownerships if each.tenant and not each.is_tenant_deleted},
)
"""Namespaces by the existing tenants that own them or have owned them."""
ALERTS_BY_KIND: SecondaryIndex[str] = _declare("alerts", "kind", lambda _, row: row.topic[:1])
ALERTS_BY_SEVERITY: SecondaryIndex[str] = _declare("alerts", "severity", lambda _, row: (row.severity,))

TABLES_WITH_LOOKUPS = frozenset(_BY_TABLE)


def update_secondary_indexes(lookups: Lookups, table: str, key: Any, old: object, new: object) -> Lookups:
    """Return `lookups` updated for a change of one row. `old` or `new` is None if the row is absent.

    `table` must be in `TABLES_WITH_LOOKUPS`.
    """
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
            index = index.set(term, _add_to_key_set(index.get(term, ()), key))
        lookups = lookups.set(lookup.name, index) if index else lookups.delete(lookup.name)
    return lookups


def build_secondary_indexes(get_rows: Callable[[str], Mapping[Any, Any]]) -> Lookups:
    """Build all lookups from scratch. `get_rows` returns a table's rows, given its name."""
    built = {}
    for table, lookups in _BY_TABLE.items():
        for lookup in lookups:
            keys: dict[Hashable, list[Any]] = defaultdict(list)
            for key, row in get_rows(table).items():
                for term in set(lookup.list_terms(key, row)):
                    keys[term].append(key)
            if keys:
                built[lookup.name] = Map((term, _make_key_set(each)) for term, each in keys.items())
    return Map(built)


def _make_key_set(keys: list[Any]) -> Members:
    return tuple(sorted(keys)) if len(keys) <= _MAX_TUPLE_MEMBERS else Map(dict.fromkeys(keys))


def _add_to_key_set(members: Members, key: Any) -> Members:
    return _make_key_set([*members, key]) if isinstance(members, tuple) else members.set(key, None)


def _remove(members: Members, key: Any) -> Members:
    if isinstance(members, tuple) or len(members) <= _MAX_TUPLE_MEMBERS + 1:
        return _make_key_set([each for each in members if each != key])
    return members.delete(key)

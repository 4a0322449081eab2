"""Finds the apps, jobs and other objects that use a secret or config file, and the versions they use."""

from collections.abc import Callable, Iterator, Mapping

from msgspec.structs import replace

from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.domain_settings import DomainSettings
from consensus.model.mounts import DataMount
from consensus.model.namespace import DEFAULT, split, strip_namespace
from consensus.model.observability_settings import LoggingSettings, TracingSettings
from consensus.model.setting import read_settings_section
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import list_rollback_target_objects, list_rollback_target_specs
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State

FIELDS: Mapping[str, str] = {"secrets": "secrets", "config_files": "configs"}
"""Maps each table to the spec field that refers to its rows."""


def list_secret_or_config_mounts(spec: WorkloadSpec, table: str) -> Iterator[DataMount]:
    """Yield the mounts of all containers in `spec` that refer to `table`: ``secrets`` or ``config_files``."""
    for container in (spec, *spec.side_containers):
        yield from getattr(container, FIELDS[table])


def list_basic_auth_secrets(spec: WorkloadSpec) -> Iterator[str]:
    """Yield the names of the secrets that hold the basic auth credentials of the spec's routes.

    These secrets are not mounted in any container, and their newest version is always used.
    """
    for route in spec.routes if isinstance(spec, AppSpec) else ():
        if route.basic_auth is not None:
            yield route.basic_auth


def uses_secrets_or_configs(spec: WorkloadSpec) -> bool:
    """Return whether the spec uses any secret or config file."""
    if spec.secrets or spec.configs:
        return True
    return any(container.secrets or container.configs for container in spec.side_containers)


def transform_secret_and_config_mounts[W: WorkloadSpec](spec: W, change: Callable[[str, DataMount], DataMount]) -> W:
    """Return `spec` with each secret and config mount of its containers replaced by `change(table, mount)`."""
    return _map_mounts_with_paths(spec, lambda table, mount, _: change(table, mount))


RenameCallback = Callable[[str, str, str], str]
"""A callback that takes (table, name, field path) and returns the replacement name."""


def rename_secrets_and_configs[W: WorkloadSpec](spec: W, change: RenameCallback) -> W:
    """Return `spec` with the secrets and config files of its containers renamed by `change`."""
    return _map_mounts_with_paths(
        spec, lambda table, mount, path: replace(mount, name=change(table, mount.name, f"{path}.name"))
    )


def _map_mounts_with_paths[W: WorkloadSpec](spec: W, change: Callable[[str, DataMount, str], DataMount]) -> W:
    def container[C: ContainerSettings](of: C, path: str) -> C:
        changes = {
            field: [change(table, mount, f"{path}{field}[{i}]") for i, mount in enumerate(getattr(of, field))]
            for table, field in FIELDS.items()
            if getattr(of, field)
        }
        return replace(of, **changes) if changes else of

    if not uses_secrets_or_configs(spec):
        return spec
    spec = container(spec, "")
    sides = {
        field: [container(one, f"{field}[{i}].") for i, one in enumerate(getattr(spec, field))]
        for field in ("init_containers", "sidecars")
        if getattr(spec, field)
    }
    return replace(spec, **sides) if sides else spec


def _iter_referring_mounts(state: State, table: str, key: str) -> Iterator[tuple[str, int, AppSpec, DataMount]]:
    for owner, revision in state.find(secondary_indexes.SPECS_BY_DATA, (table, key)):
        spec = state.specs[owner, revision]
        for mount in list_secret_or_config_mounts(spec, table):
            if mount.name == key:
                yield owner, revision, spec, mount


def list_used_versions(state: State, table: str, key: str) -> frozenset[int]:
    """Return the versions that stored specs use, including those that an app or a stack can be rolled back to."""
    used = {mount.used_version for *_, mount in _iter_referring_mounts(state, table, key)}
    stack, name = make_namespace_lookup(state, table)(key) or "", strip_namespace(key)
    for spec in list_rollback_target_specs(state, stack):
        used.update(mount.used_version for mount in list_secret_or_config_mounts(spec, table) if mount.name == name)
    if (table, name) == ("secrets", STACK_LABEL):
        used.update(objects.files_version for objects in list_rollback_target_objects(state, stack))
    if (table, name) == ("secrets", SETTINGS_SECRET):
        used.update(objects.settings_version for objects in list_rollback_target_objects(state, stack))
    return frozenset(filter(None, used))


def list_users(state: State, table: str, key: str) -> list[str]:
    """Return the apps and jobs that currently need the secret or config file.

    A revision that is kept only as a rollback target does not count.
    """
    uses = state.find(secondary_indexes.SPECS_BY_DATA, (table, key))
    return sorted({owner for owner, revision in uses if _is_revision_in_use(state, owner, revision)})


def list_other_secret_consumers(state: State, secret: str) -> list[str]:
    """Return the objects other than apps and jobs that use a secret, such as ``pipeline web``."""
    home = make_namespace_lookup(state, "secrets")
    namespace = home(secret) or DEFAULT
    pipelines = [
        f"pipeline {strip_namespace(name)}"
        for name in state.find(secondary_indexes.PIPELINES_BY_SECRET, (namespace, strip_namespace(secret)))
        if any(find_row_key(home, namespace, each) == secret for each in state.pipelines[name].spec.secrets.values())
    ]
    return [*pipelines, *map_cluster_secret_consumers(state, secret)]


def map_cluster_secret_consumers(state: State, secret: str) -> dict[str, str]:
    """Return the cluster-wide objects that use a secret, each mapped to its resource type for permission checks."""
    references = _list_cluster_references(state)
    return {
        user: resource
        for user, resource, name in references
        if name and find_secret_key_by_reference(state, name) == secret
    }


def list_cluster_objects_referring_to(state: State, table: str, namespace: str, name: str) -> list[tuple[str, str]]:
    """Return (object, resource type) for each cluster-wide object that refers to a secret or config file.

    The secret or config file need not exist. References that do not block its deletion are included.
    """
    domains = read_settings_section(state.settings, DomainSettings)
    fields = ("acme_secret", "dns_secret", "dns_provider_secret") if table == "secrets" else ("acme_ca",)
    references = [(f"the setting domains.{field}", "cluster", getattr(domains, field)) for field in fields]
    if table == "secrets":
        references += _list_cluster_references(state)
        references += [
            (f"catalogue source {key}", "cluster", row.repository_secret) for key, row in state.catalog_sources.items()
        ]
    names = (f"{namespace}/{name}", *([name] if namespace == DEFAULT else []))
    return [(user, resource) for user, resource, reference in references if reference in names]


def _list_cluster_references(state: State) -> list[tuple[str, str, str]]:
    references = [
        *((f"alert receiver {name}", "alert-receivers", row.secret) for name, row in state.alert_receivers.items()),
        *((f"cloud provider {name}", "cloud-providers", row.secret) for name, row in state.cloud_providers.items()),
        *((f"login provider {name}", "login-providers", row.secret) for name, row in state.login_providers.items()),
        ("the export of traces", "cluster", read_settings_section(state.settings, TracingSettings).secret),
        ("the export of logs", "cluster", read_settings_section(state.settings, LoggingSettings).secret),
    ]
    # Sorted by name within each kind, to match the refusal messages in existing logs.
    return [*sorted(references[:-2]), *references[-2:]]


def find_secret_key_by_reference(state: State, reference: str) -> str | None:
    """Return the key of the secret that a reference outside of a spec names, or None if it does not exist.

    The reference is ``namespace/name``, or just ``name`` for the namespace `default`.
    """
    namespace, name = split(reference)
    return find_row_key(make_namespace_lookup(state, "secrets"), namespace or DEFAULT, name)


def _is_revision_in_use(state: State, owner: str, revision: int) -> bool:
    app, job = state.apps.get(owner), state.jobs.get(owner)
    if app is not None:
        deployment = state.find_active_deployment(app)
        if state.is_revision_desired(app, revision) or (deployment is not None and revision == deployment.old_revision):
            return True
    if job is not None and job.revision == revision:
        return True
    tasks = (
        task for task in state.list_app_tasks(owner) if task.revision == revision and not task.is_finished_job_attempt
    )
    # The replicas of a deleted app are shutting down and already have their files, so its secrets may be deleted with
    # it.
    return any(app is not None or (task.run != "" and task.wanted) for task in tasks)

"""Rebuilds the indexes of the cluster `State` from its tables, as after loading a snapshot.

While log entries are applied, `Draft` updates the indexes incrementally instead.
"""

from functools import partial

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.store.persistent_map import Map
from consensus.store.quota_usage import use_by_namespace
from consensus.store.secondary_indexes import build_secondary_indexes
from consensus.store.state import State


def list_apps_to_complete_first(spec: AppSpec | None) -> frozenset[str]:
    """Return the apps that must have completed before replicas of `spec` start."""
    dependencies = spec.depends_on if isinstance(spec, AppSpec) else ()
    return frozenset(each.app for each in dependencies if each.condition == "completed")


def rebuild_indexes(state: State) -> State:
    """Return `state` with indexes that are rebuilt from its tables."""
    by_app: dict[str, dict[str, None]] = {}
    by_node: dict[str, dict[str, None]] = {}
    ended_by_node: dict[str, dict[str, None]] = {}
    unplaced: dict[str, None] = {}
    for task in state.tasks.values():
        by_app.setdefault(task.app, {})[task.id] = None
        if task.node_id is not None:
            (ended_by_node if task.is_finished_job_attempt else by_node).setdefault(task.node_id, {})[task.id] = None
        elif not task.status.final:
            unplaced[task.id] = None
    runs: dict[str, dict[str, None]] = {}
    for run in state.runs.values():
        runs.setdefault(run.owner, {})[run.id] = None
    ports: dict[tuple[int, str], str] = {}
    ports_at: dict[tuple[int, str], dict[str, str]] = {}
    for app in state.apps.values():
        for port in app.spec.published_ports:
            key = port.host_port, port.protocol
            if port.address:
                ports_at.setdefault(key, {})[port.address] = app.name
            else:
                ports[key] = app.name
    by_service: dict[str, dict[str, None]] = {}
    for app in state.apps.values():
        for service in app.service_names:
            by_service.setdefault(service, {})[app.name] = None
    by_domain: dict[str, dict[str, None]] = {}
    for app in state.apps.values():
        for domain in app.spec.domains:
            by_domain.setdefault(domain, {})[app.name] = None
    by_awaited: dict[str, dict[tuple[str, int], None]] = {}
    for spec_key, spec in (*state.specs.items(), *(((app.name, 0), app.spec) for app in state.apps.values())):
        for awaited in list_apps_to_complete_first(spec):
            by_awaited.setdefault(awaited, {})[spec_key] = None
    services = state.services.values()
    indexed = replace(
        state,
        task_ids_by_app=Map((app, Map(ids)) for app, ids in by_app.items()),
        task_ids_by_node=Map((node, Map(ids)) for node, ids in by_node.items()),
        ended_task_ids_by_node=Map((node, Map(ids)) for node, ids in ended_by_node.items()),
        unplaced_task_ids=Map(unplaced),
        run_ids_by_owner=Map((owner, Map(ids)) for owner, ids in runs.items()),
        app_by_host_port=Map(ports),
        apps_by_host_address=Map((key, Map(apps)) for key, apps in ports_at.items()),
        apps_by_service=Map((service, Map(apps)) for service, apps in by_service.items()),
        apps_by_domain=Map((domain, Map(apps)) for domain, apps in by_domain.items()),
        specs_by_awaited_app=Map((app, Map(keys)) for app, keys in by_awaited.items()),
        service_by_host_port=Map((key, service.name) for service in services for key in service.host_ports),
        service_by_address=Map((service.virtual_ip, service.name) for service in services if service.virtual_ip),
        found_by=build_secondary_indexes(partial(getattr, state)),
        next_audit_number=max(state.audit, default=0) + 1,
        changing_apps=Map((app.name, None) for app in state.apps.values() if app.rollout or app.standby),
        group_by_volume=Map((name, group.id) for group in state.volume_groups.values() for name in group.keys),
        tenant_by_namespace=Map((name, tenant.id) for tenant in state.tenants.values() for name in tenant.namespaces),
    )
    return replace(indexed, use_by_namespace=use_by_namespace(indexed))

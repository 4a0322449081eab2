"""Warns when a stack deploy removes domains or their access guards, or reverts manual changes."""

from collections.abc import Iterator, Sequence

from api.deploy_engine.model.route_guards import find_serving_route, format_route, list_missing_guards
from api.deploy_engine.plan.changes import PlannedChange
from consensus.apply.manual_changes import has_user_chosen_replica_count, strip_cluster_filled_fields
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import wildcard_of
from consensus.model.namespace import strip_namespace
from consensus.model.spec_merge import format_field_name, list_differing_paths
from consensus.model.stack_rendering import Rendering
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State


def warn_of_lost_routes(
    state: State, stack: str, planned: Sequence[PlannedChange], noun: str = "deploy"
) -> Iterator[str]:
    changes = {each.name: each.after or each.spec for each in planned if each.kind == "app" and each.operation}
    deleted = {each.name for each in planned if (each.kind, each.verb) == ("app", "delete") and not changes[each.name]}
    changed = filter(None, (find_row_by_name(state, "apps", stack, name) for name in changes))
    domains = {domain for app in changed for domain in app.spec.domains}
    domains |= {domain for spec in changes.values() if isinstance(spec, AppSpec) for domain in spec.domains}
    domains |= set(map(wildcard_of, domains))
    specs = (state.apps[key].spec for domain in sorted(domains) for key in state.apps_by_domain.get(domain, ()))
    running = {strip_namespace(spec.name): spec for spec in specs if spec.namespace == stack}
    coming = running | {name: spec for name, spec in changes.items() if isinstance(spec, AppSpec)}
    before = {route.key: route for spec in running.values() for route in spec.routes}
    after = {route.key: route for name, spec in coming.items() if name not in deleted for route in spec.routes}
    for route in (each for each in (after | before).values() if each.domain in domains):
        old, new = find_serving_route(before, route), find_serving_route(after, route)
        if new is None:
            yield f"this {noun} removes the domain {format_route(route)}"
        elif missing := list_missing_guards(new, old):
            yield f"this {noun} removes guards from {format_route(route)}: {', '.join(missing)}"


def warn_of_manual_changes(state: State, previous: Rendering, planned: Sequence[PlannedChange]) -> list[str]:
    """Return a warning for each service whose manual changes a deploy of files reverts."""
    applied, warnings = previous.apps | previous.jobs, []
    for each in (each for each in planned if each.kind in ("app", "job") and each.name in applied):
        if not (isinstance(each.before, WorkloadSpec) and isinstance(each.after, WorkloadSpec)):
            continue
        old, live, new = map(
            strip_cluster_filled_fields,
            (applied[each.name], to_user_facing_spec(state, each.before, pins=True), each.after),
        )
        paths = set(list_differing_paths(old, live)).intersection(list_differing_paths(live, new))
        if isinstance(live, AppSpec) and not has_user_chosen_replica_count(live):
            paths.discard(("replicas",))
        paths.discard(("suspended",))
        if fields := sorted(set(map(format_field_name, paths))):
            warnings.append(
                f"{each.name}: this deploy reverts manual changes of {', '.join(fields)}; to keep a change, put it in"
                " the files, or use `hivemind set`, `hivemind env set` or `hivemind domain add --save`"
            )
    return warnings

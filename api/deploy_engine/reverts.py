"""Warnings about the domains, guards and manual changes that a stack's deploy removes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from api.deploy_engine.changes import Planned
from api.deploy_engine.route_guards import find_serving, list_missing_guards, name_route
from api.deploy_engine.wanted import Wanted
from api.specs.image_pins import unpin
from consensus.apply.naming import as_written
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import wildcard_of
from consensus.model.namespace import short
from consensus.model.stack_deploy import StackDeployStatus
from consensus.queries import data_uses
from consensus.queries.stack_deploys import find_newest_deploy, find_row, list_deploys
from consensus.queries.stack_state import find_current_deploy
from consensus.store.state import State


def warn_of_reverts(state: State, stack: str, planned: Sequence[Planned], wanted: Wanted) -> list[str]:
    # A change of settings reverts only what it names.
    manual = _warn_of_manual_changes(state, stack, planned) if wanted.from_files else ()
    return [*warn_of_lost_routes(state, stack, planned), *manual]


def warn_of_lost_routes(state: State, stack: str, planned: Sequence[Planned], noun: str = "deploy") -> Iterator[str]:
    changes = {each.name: each.after or each.spec for each in planned if each.kind == "app" and each.operation}
    deleted = {each.name for each in planned if (each.kind, each.verb) == ("app", "delete") and not changes[each.name]}
    changed = filter(None, (find_row(state, "apps", stack, name) for name in changes))
    domains = {domain for app in changed for domain in app.spec.domains}
    domains |= {domain for spec in changes.values() if isinstance(spec, AppSpec) for domain in spec.domains}
    domains |= set(map(wildcard_of, domains))
    specs = (state.apps[key].spec for domain in sorted(domains) for key in state.apps_by_domain.get(domain, ()))
    running = {short(spec.name): spec for spec in specs if spec.namespace == stack}
    coming = running | {name: spec for name, spec in changes.items() if isinstance(spec, AppSpec)}
    before = {route.key: route for spec in running.values() for route in spec.routes}
    after = {route.key: route for name, spec in coming.items() if name not in deleted for route in spec.routes}
    for route in (each for each in (after | before).values() if each.domain in domains):
        old, new = find_serving(before, route), find_serving(after, route)
        if new is None:
            yield f"this {noun} removes the domain {name_route(route)}"
        elif missing := list_missing_guards(new, old):
            yield f"this {noun} removes guards from {name_route(route)}: {', '.join(missing)}"


def map_deployed_apps(state: State, stack: str) -> dict[str, AppSpec]:
    """Return the apps of the current deploy without manual changes.

    A change of settings deploys what runs, including such changes. So only the fields that it changed count.
    """
    current, newest = find_current_deploy(state, stack), find_newest_deploy(state, stack)
    settled = (StackDeployStatus.SUCCEEDED, StackDeployStatus.ROLLED_BACK)
    if current is None or (newest is not None and newest.status not in settled):
        # The apps also differ by what that deploy has changed, so nothing is known to be manual.
        return {}
    apps = {name: spec for name, spec in current.objects.apps.items() if spec is not None}
    rows = [] if current.restore else [row for row in list_deploys(state, stack) if row.number <= current.number]
    changed: dict[str, set[str]] = {}
    for row in (row for row in reversed(rows) if row.status is not StackDeployStatus.ROLLED_BACK):
        if not row.source.settings:
            for name, spec in apps.items():
                if row.status is StackDeployStatus.SUCCEEDED and (earlier := row.objects.apps.get(name)) is not None:
                    apps[name] = replace(earlier, **{field: getattr(spec, field) for field in changed.get(name, ())})
            break
        for each in (each for each in row.changes if each.kind == "app"):
            changed.setdefault(each.name, set()).update(each.fields)
    return apps


def _warn_of_manual_changes(state: State, stack: str, planned: Sequence[Planned]) -> Iterator[str]:
    apps = map_deployed_apps(state, stack)
    for each in planned:
        deployed = apps.get(each.name) if each.kind == "app" else None
        if deployed is None or not (isinstance(each.before, AppSpec) and isinstance(each.after, AppSpec)):
            continue
        specs = [_normalize(spec) for spec in (deployed, as_written(state, each.before), each.after)]
        if fields := list(_list_reverted(*specs)):
            yield (
                f"{each.name}: this deploy reverts manual changes of {', '.join(fields)}; to keep a change, put it in"
                " the files, or use `hivemind env set`, `hivemind domain add --save` or the dashboard"
            )


def _normalize(spec: AppSpec) -> AppSpec:
    return data_uses.map_data_mounts(unpin(spec), lambda _, mount: replace(mount, pinned=0, version=None, skipped=0))


def _list_reverted(deployed: AppSpec, running: AppSpec, wanted: AppSpec) -> Iterator[str]:
    for name in running.__struct_fields__:
        old, now, new = (getattr(spec, name) for spec in (deployed, running, wanted))
        if name == "env":
            yield from (f"env.{key}" for key in sorted({*old, *now}) if old.get(key) != now.get(key) != new.get(key))
        elif name == "replicas" and (not now or running.autoscale is not None or running.is_global):
            continue
        elif old != now != new:
            yield name

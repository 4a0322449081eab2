"""Finds domains saved in a stack's settings that none of its services serves, and suggests fixes."""

import shlex

from consensus.log.feature_levels import REDIRECT_ADVICE
from consensus.model.added_database import find_added_database_volume
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import HttpRoute
from consensus.model.namespace import strip_namespace
from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.queries.apps.dependencies import is_completion_awaited
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import (
    find_deploy_in_progress,
    find_row_by_name,
    list_rollback_target_specs,
)
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.store import secondary_indexes
from consensus.store.state import State

_HTTP_PORT = 80


def list_unserved_domains(state: State, stack: str) -> list[Unapplied]:
    """Return the saved domains that could not be assigned to a service, or that a manual change removed."""
    # A preview inherits its routes from the original stack's settings, which commands on the preview cannot change.
    if (rendering := find_rendering(state, stack)) is None or stack in state.previews:
        return []
    found = {each for each in rendering.unapplied if each.kind == "domain"}
    # A deploy in progress may not have added all its routes yet.
    for name, spec in () if find_deploy_in_progress(state, stack) else rendering.apps.items():
        in_files = {route.key for route in base.routes} if (base := rendering.source.apps.get(name)) else set()
        saved = (route for route in spec.routes if route.key not in in_files)
        found.update(Unapplied(kind="domain", service=name, name=_format_route(route)) for route in saved)
    apps = (state.apps[key] for key in state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, stack))
    served = {_format_route(route) for app in apps for route in app.spec.routes} if found else set()
    return sorted(each for each in found if each.name not in served)


def explain_unserved_domain(state: State, stack: str, domain: Unapplied) -> str:
    """Return why a saved domain is not served, with the commands that serve it or remove it."""
    rendering, service = find_rendering(state, stack) or Rendering(), domain.service
    own, subject = find_row_by_name(state, "apps", stack, service), f"the saved domain {domain.name} is not served"
    if own is None and service in rendering.apps:
        return f"{subject}, because {service} was deleted manually; {suggest_deploy_command(state, stack)} restores it"
    if awaits_first_files(state, stack):
        return f"{subject} until the stack's files are deployed"
    fixes = [
        f"`hivemind {shlex.join(each)}` {f'serves it from {each[3]}' if each[1] == 'add' else 'removes it'}"
        for each in list_domain_commands(state, stack, domain)
    ]
    cause = f"there is no service {service}" if own is None else f"it was removed from {service} manually"
    return f"{subject}, because {cause}; {', or '.join(fixes)}"


def awaits_first_files(state: State, stack: str) -> bool:
    """Return whether the stack has no services other than added databases."""
    apps = (state.apps[key] for key in state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, stack))
    has_jobs = bool(state.get_indexed_keys(secondary_indexes.JOBS_BY_STACK, stack))
    return not has_jobs and all(find_added_database_volume(app.spec) is not None for app in apps)


def list_domain_commands(state: State, stack: str, domain: Unapplied) -> list[tuple[str, ...]]:
    """Return the CLI arguments that serve an unserved domain, if a service fits, and those that remove it.

    There are none if its service was deleted manually, because a deploy restores that.
    """
    rendering, own = find_rendering(state, stack) or Rendering(), find_row_by_name(state, "apps", stack, domain.service)
    if own is None and domain.service in rendering.apps:
        return []
    removal = ("domain", "rm", domain.name, domain.service, "-n", stack)
    if (target := own or _guess_renamed_app(state, stack, rendering)) is None:
        return [removal]
    route = domain.name + _choose_route_port_suffix(state, target.spec, domain)
    return [("domain", "add", route, strip_namespace(target.name), "-n", stack, "--save"), removal]


def make_deploy_command(state: State, stack: str) -> tuple[str, ...]:
    """Return the CLI arguments that deploy the stack's newest files with all its settings."""
    if find_stack_pipeline(state, stack) is not None:
        return ("pipeline", "trigger", stack, "-n", stack)
    rendering = find_rendering(state, stack)
    if rendering is not None and rendering.source.template:
        return ("catalog", "install", rendering.source.template, "--name", stack)
    return ("stack", "deploy", stack)


def suggest_deploy_command(state: State, stack: str) -> str:
    """Return `make_deploy_command` as part of a message."""
    command = make_deploy_command(state, stack)
    return f"`hivemind {' '.join(command)}`" + " in the project's directory" * (command[0] == "stack")


def _guess_renamed_app(state: State, stack: str, rendering: Rendering) -> App | None:
    """Return the app in the stack's files that most likely replaces a renamed app, or None."""
    apps = [app for name in sorted(rendering.source.apps) if (app := find_row_by_name(state, "apps", stack, name))]
    awaited = {each.app for app in apps for each in app.spec.depends_on}
    stores = {app.name for app in apps if app.spec.database or (app.name in awaited and app.spec.all_volume_mounts)}
    servers = (app for app in apps if app.name not in stores and not is_completion_awaited(state, app))
    return min(servers, key=lambda app: (-app.created_at_s, not app.spec.ports), default=None)


def _choose_route_port_suffix(state: State, target: AppSpec, domain: Unapplied) -> str:
    """Return the ``=PORT`` suffix for a route to `target`, or "" if it has one port or the route redirects."""
    ports = sorted({port.container_port for port in target.ports if port.protocol == "tcp"})
    specs = (spec for spec in list_rollback_target_specs(state, target.namespace) if isinstance(spec, AppSpec))
    routes = [(spec, route) for spec in specs for route in spec.routes if _format_route(route) == domain.name]
    is_redirect = bool(routes) and routes[-1][1].redirect is not None
    if len(ports) == 1 or (is_redirect and state.feature_level >= REDIRECT_ADVICE):
        return ""
    earlier = [spec.find_route_port(route) for spec, route in routes]
    fitting = (port for port in reversed(earlier) if port is not None and (port in ports or not ports))
    return f"={next(fitting, ports[0] if ports else _HTTP_PORT)}"


def _format_route(route: HttpRoute) -> str:
    return route.domain + ("" if route.path == "/" else route.path)

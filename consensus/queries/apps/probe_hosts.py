"""Chooses the names that HTTP probes send as `Host`, for frameworks that accept only their site's domains.

The names are derived on the replica's node rather than stored in the spec, so a changed domain restarts nothing. The
app's list of allowed hosts never changes at the same moment as its domains, so there are several candidates.
"""

from collections.abc import Iterator
from itertools import chain

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import CHECKS
from consensus.model.http_route import WILDCARD
from consensus.model.task import Task
from consensus.store import secondary_indexes
from consensus.store.state import State

MAX_HOSTS = 16
"""The maximum number of candidates. An app that rejects them all gets one request for each, in every probe."""


def list_probe_hosts(state: State, task: Task) -> tuple[str, ...]:
    """Return the candidates for the `Host` header of a task's probes, best first; none if no probe asks for them."""
    spec = state.specs[task.app, task.revision]
    checks = (getattr(container, name) for container in (spec, *spec.sidecars) for name in CHECKS)
    if not any(check is not None and check.http is not None and check.http.sends_domain for check in checks):
        return ()
    # One name for each wildcard; ALLOWED_HOSTS and its equivalents accept all subdomains or none.
    names = (each.replace(WILDCARD, "www.") for each in _list_domains(state, spec, state.apps.get(task.app)))
    return tuple(dict.fromkeys(names))[:MAX_HOSTS]


def _list_domains(state: State, spec: AppSpec, app: App | None) -> Iterator[str]:
    """Yield the replica's own domains, then those that its configuration may name instead."""
    yield from _list_served_domains(spec)
    # A service may run behind the stack's own proxy, or get a domain from another service once it is healthy.
    stacks = [spec.namespace]
    # A copy of a stack has the variables of the original, but not its domains.
    if (clone := state.clones.get(spec.namespace)) is not None:
        stacks.append(clone.source)
    if (preview := state.previews.get(spec.namespace)) is not None and preview.has_namespace:
        stacks.append(preview.stack)
    others = [state.apps[key] for stack in stacks for key in sorted(state.find(secondary_indexes.APPS_BY_STACK, stack))]
    yield from chain.from_iterable(_list_served_domains(each.spec) for each in others)
    # Removing a domain must not make a replica unhealthy.
    for each in filter(None, (app, *others)):
        for entry in reversed(each.history):
            yield from _list_served_domains(state.specs[each.name, entry.revision])


def _list_served_domains(spec: AppSpec) -> list[str]:
    """Return the domains whose requests reach the app, with wildcards last."""
    domains = (route.domain for route in spec.routes if route.redirect is None)
    return sorted(domains, key=lambda domain: domain.startswith(WILDCARD))

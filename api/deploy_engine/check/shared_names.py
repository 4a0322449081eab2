"""Checks a deploy plan for names that another stack has on a shared network. Does no I/O.

This only informs the user. The cluster itself keeps a name with its holder; see `NameClaim`.
"""

from collections.abc import Callable, Iterator

from api.deploy_engine.plan.stages import DeployPlan
from api.http.errors import Conflict
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.network.shared_names import (
    is_network_shared,
    iter_named_specs,
    list_network_names,
    rank_name_holder,
)
from consensus.store.secondary_indexes import BY_NETWORK
from consensus.store.state import State


def check_shared_names(plan: DeployPlan, may_read: Callable[[str], bool], *, may_refuse: bool) -> list[str]:
    """Return warnings about the contested names that a plan adds or gives up.

    `may_read` says whether the user may be told the name of another stack.

    Raises:
        Conflict: the plan adds a `container_name` that another stack has, and `may_refuse` is set.
    """
    state, stack = plan.state, plan.stack
    warnings = []
    for network, name, spec, is_added in _list_changed_names(plan):
        rivals = _list_rivals(state, spec, network, name) if is_network_shared(state, network, stack) else set()
        if not rivals:
            continue
        ranked = sorted(
            rivals if is_added else {stack, *rivals},
            key=lambda each: rank_name_holder(state, each, name, "", [network]),
        )
        holder = next(each for each in ranked if each != stack)
        other = f"stack {holder}" if may_read(holder) else "another stack"
        if not is_added:
            if ranked[0] == stack:
                warnings.append(
                    f"on network {network}, {name!r} will mean {other}, because this stack gives up the name"
                )
        elif may_refuse and name in plan.wanted.container_names and not rivals <= state.previews.keys():
            raise Conflict(
                f"container_name: stack {stack} cannot use {name!r} on network {network}, because {other} has that name"
                " there. Change or remove `container_name`, or use another network"
            )
        else:
            warnings.append(
                f"on network {network}, {name!r} still means {other}. Other stacks reach this one as {name}.{stack}"
            )
    return warnings


def _list_changed_names(plan: DeployPlan) -> Iterator[tuple[str, str, AppSpec, bool]]:
    """Yield (network, name, the app that has it, whether it is added) for each name that the stack gains or loses."""
    state, stack = plan.state, plan.stack
    changes = [each for each in plan.changes if each.kind == "app" and (each.spec or each.verb == "delete")]
    changed = {each.name for each in changes}
    apps = filter(None, (find_row_by_name(state, "apps", stack, name) for name in changed))
    old = {pair: app.spec for app in apps for pair in list_network_names(app.spec)}
    specs = (each.spec for each in changes if isinstance(each.spec, AppSpec))
    new = {pair: spec for spec in specs for pair in list_network_names(spec)}
    for network, name in sorted(old.keys() ^ new.keys()):
        own = (each for each in iter_named_specs(state, stack, name) if network in each.networks)
        if name and all(strip_namespace(each.name) in changed for each in own):
            yield network, name, new.get((network, name)) or old[network, name], (network, name) in new


def _list_rivals(state: State, spec: AppSpec, network: str, name: str) -> set[str]:
    """Return the other namespaces that have `name` on `network`, unless they are isolated from `spec`."""
    own = state.find_network_isolation(spec)
    members = {state.apps[key].spec.namespace for key in state.get_indexed_keys(BY_NETWORK["apps"], network)}
    return {
        namespace
        for namespace in members - {spec.namespace}
        for other in iter_named_specs(state, namespace, name)
        if network in other.networks
        and (own is None or (theirs := state.find_network_isolation(other)) is None or own.may_connect(theirs))
    }

"""Decides which namespace a name means on a shared network: the one that has had it there for longest."""

import sys
from collections.abc import Collection, Iterator

from consensus.model.app_spec import AppSpec
from consensus.model.name_claim import make_claim_id
from consensus.model.namespace import qualify_name, strip_namespace
from consensus.store.secondary_indexes import BY_BARE_NAME, BY_NETWORK
from consensus.store.state import State


def list_network_names(spec: AppSpec | None) -> set[tuple[str, str]]:
    """Return (network, bare name) for each name of an app on each of its networks. The name "" is the membership."""
    if spec is None or not spec.networks:
        return set()
    names = {
        strip_namespace(each or "") for each in ("", spec.name, spec.service, *spec.aliases, *spec.ports_by_service)
    }
    return {(network, name) for network in spec.networks for name in names}


def iter_named_specs(state: State, namespace: str, name: str) -> Iterator[AppSpec]:
    """Yield the specs of a namespace's apps that have the bare name `name`, or a service with that name."""
    for key in (name, qualify_name(namespace, name)):
        apps = (state.apps.get(each) for each in (key, *state.apps_by_service.get(key, ())))
        yield from (app.spec for app in apps if app is not None and app.spec.namespace == namespace)


def has_name(state: State, namespace: str, network: str, name: str) -> bool:
    """Return whether an app of `namespace` has `name` on `network`, or is on that network if `name` is ""."""
    if not name:
        return bool(state.get_indexed_keys(BY_NETWORK["apps"], (network, namespace)))
    return any(network in spec.networks for spec in iter_named_specs(state, namespace, name))


def is_network_shared(state: State, network: str, namespace: str) -> bool:
    """Return whether `network` has apps or jobs from outside `namespace`."""
    return any(
        len(state.get_indexed_keys(lookup, network)) > len(state.get_indexed_keys(lookup, (network, namespace)))
        for lookup in BY_NETWORK.values()
    )


def is_service_name_in_use(state: State, name: str) -> bool:
    """Return whether any namespace has a service with this bare name."""
    return name in state.services or bool(state.get_indexed_keys(BY_BARE_NAME["services"], name))


def rank_name_holder(
    state: State, namespace: str, name: str, client: str, networks: Collection[str]
) -> tuple[int, int, str]:
    """Return the sort key of a namespace that has `name`, for a client in the namespace `client` and in `networks`.

    The lowest key wins. That is the namespace whose name the client could resolve first, so that neither side changes
    the result by joining a network. Ties, as among names from before feature level 9, are in alphabetical order.
    A namespace that is on none of `networks` is last.
    """

    def since(namespace: str, network: str, name: str) -> int:
        claim = state.name_claims.get(make_claim_id(namespace, network, name))
        return 0 if claim is None else claim.index

    claims = {each: since(namespace, each, name) for each in networks if has_name(state, namespace, each, name)}
    # A service without networks is visible through the networks of its namespace's other apps.
    claims = claims or {
        each: max(since(namespace, each, ""), since(namespace, "", name))
        for each in networks
        if has_name(state, namespace, each, "")
    }
    ranks = ((max(index, since(client, each, "")), index) for each, index in claims.items())
    return *min(ranks, default=(sys.maxsize, 0)), namespace

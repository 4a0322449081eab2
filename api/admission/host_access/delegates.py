"""Who may change the inputs of objects that act with more rights than the client has."""

from __future__ import annotations

from api.admission.host_access.programs import Author
from api.http.errors import PermissionDenied
from consensus.log.features import OWNERS
from consensus.model.namespace import short
from consensus.model.pipeline import Pipeline
from consensus.queries import data_uses, owners
from consensus.rights.access import Access, Need
from consensus.store import lookups
from consensus.store.state import State


def authorise_guarded(state: State, author: Author, pipeline: Pipeline, what: str) -> None:
    """Raise PermissionDenied if `pipeline` has power over nodes, and the user has not. `what` names the input."""
    if state.feature_level >= OWNERS and not author.may_change_nodes and owners.is_guarded(state, pipeline):
        raise PermissionDenied(
            f"{what}: pipeline {short(pipeline.name)!r} has power over nodes, so this needs permission"
            f" {author.lacked_permission}"
        )


def authorise_image(state: State, author: Author, namespace: str, image: str) -> None:
    """Raise PermissionDenied if something with power over nodes would run what the user stores as `image`."""
    if not author.may_change_nodes and (reason := owners.explain_guarded_image(state, namespace, image)):
        raise PermissionDenied(f"{reason}, so this needs permission {author.lacked_permission}")


def authorise_secret_of_others(state: State, author: Author, key: str) -> None:
    """Raise PermissionDenied if the secret is a part of an object that the user may not change."""
    if (secret := state.secrets.get(key)) is None:
        return
    for name in state.find(lookups.PIPELINES_BY_SECRET, (secret.namespace, short(key))):
        authorise_guarded(state, author, state.pipelines[name], "value")
    for user, resource in data_uses.map_cluster_users(state, key).items():
        need = Need(Access.ADMIN, f"{resource}:update")
        if author.identity.reach(need).nowhere:
            raise PermissionDenied(
                f"value: {user} uses secret {short(key)!r}, so this needs permission {need.permission}, which role"
                " admin has"
            )

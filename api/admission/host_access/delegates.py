"""Authorizes changes to the inputs of pipelines and images that run with more node access than the user has."""

from __future__ import annotations

from api.admission.host_access.privileged_containers import Author
from api.http.errors import PermissionDenied
from consensus.log.features import OWNERS
from consensus.model.namespace import short
from consensus.model.pipeline import Pipeline
from consensus.queries.security import owners
from consensus.store.state import State


def authorise_guarded(state: State, author: Author, pipeline: Pipeline, what: str) -> None:
    """Raise PermissionDenied if `pipeline` has node access and the user does not. `what` names the changed input."""
    if state.feature_level >= OWNERS and not author.may_change_nodes and owners.is_guarded(state, pipeline):
        raise PermissionDenied(
            f"{what}: pipeline {short(pipeline.name)!r} has node access, so this needs permission"
            f" {author.lacked_permission}"
        )


def authorise_image(state: State, author: Author, namespace: str, image: str) -> None:
    """Raise PermissionDenied if a workload with node access would run the stored `image`, and the user lacks node
    access.
    """
    if not author.may_change_nodes and (reason := owners.explain_guarded_image(state, namespace, image)):
        raise PermissionDenied(f"{reason}, so this needs permission {author.lacked_permission}")

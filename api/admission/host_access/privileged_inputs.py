"""Authorizes changes to the inputs of pipelines and images that run with more node access than the user has."""

from api.admission.host_access.privileged_containers import RequestAuthor
from api.http.errors import PermissionDenied
from consensus.log.feature_levels import OWNERS
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline import Pipeline
from consensus.queries.security import owner_authorization
from consensus.store.state import State


def authorise_pipeline_input(state: State, author: RequestAuthor, pipeline: Pipeline, what: str) -> None:
    """Raise PermissionDenied if `pipeline` has node access and the user does not. `what` names the changed input."""
    if (
        state.feature_level >= OWNERS
        and not author.may_grant_node_access
        and owner_authorization.is_privileged_pipeline(state, pipeline)
    ):
        raise PermissionDenied(
            f"{what}: pipeline {strip_namespace(pipeline.name)!r} has node access, so this needs permission"
            f" {author.missing_permission_text}"
        )


def authorise_image_change(state: State, author: RequestAuthor, namespace: str, image: str) -> None:
    """Check that the user may change the stored `image`.

    Raises PermissionDenied if a workload with node access would run the image, and the user lacks node access.
    """
    if not author.may_grant_node_access and (
        reason := owner_authorization.explain_privileged_image_name(state, namespace, image)
    ):
        raise PermissionDenied(f"{reason}, so this needs permission {author.missing_permission_text}")

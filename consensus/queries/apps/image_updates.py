"""Queries for automatic image updates: which of an app's tags are polled, and which updates are due."""

from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.host_access import host_access, is_delegated_to_ordinary_users
from consensus.model.image import get_digest_from_reference
from consensus.model.image_update import NewImage
from consensus.model.side_container import SideContainer
from consensus.queries.apps.dependencies import is_app_stopped
from consensus.store.state import State


def list_polled_images(state: State, spec: AppSpec) -> list[tuple[str, str]]:
    """Return (tag, current digest) for each of the spec's images that is polled for updates.

    The digest is "" if the spec has none. Images stored in the cluster are skipped for two kinds of apps. For a stack's
    apps, builds belong to the stack's deploys, which may have failed. For apps with access to the node, a user who may
    push an image might not be allowed to run it with that access.
    """
    follows_held = STACK_LABEL not in spec.labels and (not host_access(spec) or is_delegated_to_ordinary_users(spec))
    containers: list[AppSpec | SideContainer] = [spec, *spec.side_containers]
    tagged = (one for one in containers if one.pull_policy != "never" and not get_digest_from_reference(one.image))
    return [
        (image, digest)
        for image, digest in dict.fromkeys((one.image, one.image_digest) for one in tagged)
        if follows_held or state.find_registry_image(image, spec.namespace) is None
    ]


def list_available_image_updates(state: State, app: App) -> list[NewImage]:
    """Return the image updates from the last check that still apply to the app."""
    check = state.image_checks.get(app.name)
    if check is None or not check.images:
        return []
    watched = list_polled_images(state, app.spec)
    return [new for new in check.images if (new.image, new.replaces) in watched]


def list_due_image_updates(state: State, app: App) -> list[NewImage]:
    """Return the new images to roll out now. An app that is stopped or being updated gets them later."""
    updates = app.spec.image_updates
    if updates is None or updates.mode != "auto" or state.image_checks[app.name].problem:
        return []
    if app.rollout or is_app_stopped(state, app):
        return []
    return [new for new in list_available_image_updates(state, app) if not new.tried]


def list_rolled_back_digests(state: State, app: str) -> tuple[str, ...]:
    """Return the digests that the app with this key was rolled back from."""
    row = state.image_rollbacks.get(app)
    return () if row is None else row.digests

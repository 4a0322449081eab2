"""Which tags of an app are watched, and which new images it lacks. Pure."""

from __future__ import annotations

from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.host_access import host_access, is_delegated
from consensus.model.image import digest_in
from consensus.model.image_update import NewImage
from consensus.model.side_container import SideContainer
from consensus.queries.endings import is_stopped
from consensus.store.state import State


def list_watched(state: State, spec: AppSpec) -> list[tuple[str, str]]:
    """Return the tags whose digests may change, each with the digest in `spec`; "" if it has none.

    Two kinds of apps do not follow images that the cluster holds. A stack's builds belong to its deploys, which may
    have failed. And whoever may push an image need not have the right to run it with access to the node.
    """
    follows_held = STACK_LABEL not in spec.labels and (not host_access(spec) or is_delegated(spec))
    containers: list[AppSpec | SideContainer] = [spec, *spec.side_containers]
    tagged = (one for one in containers if one.pull_policy != "never" and not digest_in(one.image))
    return [
        (image, digest)
        for image, digest in dict.fromkeys((one.image, one.image_digest) for one in tagged)
        if follows_held or state.find_held_image(image, spec.namespace) is None
    ]


def list_new_images(state: State, app: App) -> list[NewImage]:
    """Return the results of the last look that still concern the app."""
    check = state.image_checks.get(app.name)
    if check is None or not check.images:
        return []
    watched = list_watched(state, app.spec)
    return [new for new in check.images if (new.image, new.replaces) in watched]


def list_due_images(state: State, app: App) -> list[NewImage]:
    """Return the new images that are to be rolled out now. An app that is stopped or being changed gets them later."""
    updates = app.spec.image_updates
    if updates is None or updates.mode != "auto" or state.image_checks[app.name].problem:
        return []
    if app.rollout or is_stopped(state, app):
        return []
    return [new for new in list_new_images(state, app) if not new.tried]


def list_rolled_back(state: State, app: str) -> tuple[str, ...]:
    """Return the digests that the app with this key was rolled back from."""
    row = state.image_rollbacks.get(app)
    return () if row is None else row.digests

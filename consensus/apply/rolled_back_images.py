"""Records the image digests that an app was rolled back from, so that automatic updates skip them.

The app's history and deployments expire too soon to serve that purpose.
"""

from collections.abc import Iterable

from consensus.apply.draft import Draft
from consensus.log.feature_levels import ROLLED_BACK_IMAGES
from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.image_pin import digests_by_image
from consensus.model.image_update import RolledBackImages
from consensus.queries.apps.image_updates import list_rolled_back_digests

MAX_KEPT_DIGESTS = 20


def record_rollback(draft: Draft, abandoned: Iterable[AppSpec], restored: AppSpec) -> None:
    """Record the rollback of a deployment."""
    _store_abandoned_digests(
        draft, [found.digest for spec in abandoned for found in digests_by_image(spec).values()], restored
    )


def record_digests_if_reverting(draft: Draft, app: App, target: AppSpec) -> None:
    """Record the abandoned digests if a starting deployment returns to an earlier digest.

    `app rollback` and a stack's rollback are deployments of this kind.
    """
    running, known = digests_by_image(app.spec), list_rolled_back_digests(draft.state, app.name)
    abandoned = []
    for tag, found in digests_by_image(target).items():
        if tag in running and found.digest not in (running[tag].digest, *known):
            earlier = (digests_by_image(draft.state.specs[app.name, entry.revision]).get(tag) for entry in app.history)
            if any(each is not None and each.digest == found.digest for each in earlier):
                abandoned.append(running[tag].digest)
    _store_abandoned_digests(draft, abandoned, target)


def _store_abandoned_digests(draft: Draft, abandoned: Iterable[str], target: AppSpec) -> None:
    known, wanted = (
        list_rolled_back_digests(draft.state, target.name),
        {each.digest for each in digests_by_image(target).values()},
    )
    digests = tuple(each for each in dict.fromkeys((*known, *abandoned)) if each and each not in wanted)[
        -MAX_KEPT_DIGESTS:
    ]
    if digests == known or draft.state.feature_level < ROLLED_BACK_IMAGES:
        return
    if digests:
        draft.put(RolledBackImages(app=target.name, digests=digests))
    else:
        draft.delete(RolledBackImages, target.name)

"""Applies automatic image updates for apps with `image_updates`: records new images and deploys them.

`Draft` creates and deletes the `ImageCheck` rows together with their apps.
"""

from msgspec.structs import replace

from consensus.apply import deployment
from consensus.apply.draft import Draft
from consensus.commands import CreateDeployment, DeployNewImages, RecordImageCheck
from consensus.model.app import App
from consensus.model.deployment import Change
from consensus.model.image import pinned
from consensus.model.image_pin import digests_by_image, iter_pinned_images, pin_strategy_images, replace_digests
from consensus.model.image_update import ImageCheck, NewImage
from consensus.outcomes import AnyOutcome, Done, conflict, not_found
from consensus.queries.apps.image_updates import list_due_image_updates, list_rolled_back_digests
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.store.state import State


def record_image_update_check(draft: Draft, command: RecordImageCheck) -> AnyOutcome:
    check = draft.state.image_checks.get(command.app)
    if check is None:
        return not_found("app with image_updates", command.app)
    tried = _list_past_images(draft.state, draft.state.apps[command.app]) if command.images else set()
    tried |= {_format_pinned_image(new) for new in check.images if new.tried}
    images = tuple(replace(new, tried=_format_pinned_image(new) in tried) for new in command.images)
    draft.put(ImageCheck(app=command.app, checked_at_s=draft.time_s, images=images, problem=command.problem))
    return Done()


def _format_pinned_image(new: NewImage) -> str:
    return pinned(new.image, new.found.digest)


def _list_past_images(state: State, app: App) -> set[str]:
    """Return the images in the app's history, and those that it was rolled back from."""
    past = {image for entry in app.history for image in iter_pinned_images(state.specs[app.name, entry.revision])}
    return past | {
        pinned(tag, digest)
        for tag in digests_by_image(app.spec)
        for digest in list_rolled_back_digests(state, app.name)
    }


def deploy_new_images(draft: Draft, command: DeployNewImages) -> AnyOutcome:
    app = draft.state.apps.get(command.app)
    due = [] if app is None else list_due_image_updates(draft.state, app)
    if app is None or not due:
        return conflict(f"app {command.app!r} has no new image to roll out")
    if stop := explain_stopped_delegate(draft.state, "image-updates", app.name, draft.time_s):
        return conflict(stop)
    check, past = draft.state.image_checks[app.name], _list_past_images(draft.state, app)
    draft.put(replace(check, images=tuple(replace(new, tried=new.tried or new in due) for new in check.images)))
    found = {new.image: new.found for new in due if _format_pinned_image(new) not in past}
    if not found:
        return Done()
    spec = replace_digests(app.spec, found)
    # As in a user's update, the hooks run, and those with the same tag get the same image.
    strategy = None if spec.update_strategy is None else pin_strategy_images(spec.update_strategy, found)
    return deployment.create(draft, CreateDeployment(app.name, Change(spec=spec), strategy, execute=True))

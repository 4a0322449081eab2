"""API views of automatic image updates: the result of the last check of an app's tags for new images."""

from msgspec import Struct

from api.views.automation_owner import find_owner_name
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.queries.apps.image_updates import list_available_image_updates
from consensus.store.state import State


class NewImageView(Struct, frozen=True, kw_only=True):
    """A tag that now points to a different digest than the one that the app runs.

    Attributes:
        tried: whether the app has already run this image, or a rollout of it was attempted. If so, it is not rolled out
            automatically.
    """

    image: str
    digest: str
    tried: bool


class ImageCheckView(Struct, frozen=True, kw_only=True):
    """The last check for new images of an app that has `image_updates` set.

    Attributes:
        problem: why a tag could not be resolved, or why its image was not rolled out.
        owner: the user on whose behalf the updates run, or null.
    """

    checked_at: str
    new_images: list[NewImageView]
    problem: str | None
    owner: str | None = None


def make_image_update_check_view(state: State, app: App) -> ImageCheckView | None:
    """Return the view of the app's last check for new images, or None if there has been no check yet."""
    check = state.image_checks.get(app.name)
    if check is None or check.checked_at_s is None:
        return None
    return ImageCheckView(
        checked_at=format_utc(check.checked_at_s),
        new_images=[
            NewImageView(image=new.image, digest=new.found.digest, tried=new.tried)
            for new in list_available_image_updates(state, app)
        ],
        problem=check.problem or None,
        owner=find_owner_name(state, "image-updates", app.name),
    )

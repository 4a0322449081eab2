"""The last look at the tags of an app."""

from __future__ import annotations

from msgspec import Struct

from api.views.owner import name_owner
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.queries.image_updates import list_new_images
from consensus.store.state import State


class NewImageView(Struct, frozen=True, kw_only=True):
    """A tag that has another digest than the app.

    Attributes:
        tried: whether the app has had the image, or a rollout of it. It is then not rolled out automatically.
    """

    image: str
    digest: str
    tried: bool


class ImageCheckView(Struct, frozen=True, kw_only=True):
    """The last check of the tags of an app with `image_updates`.

    Attributes:
        problem: why a tag was not looked up, or why its image was not rolled out.
        owner: the user for whom the updates act; null if there is none.
    """

    checked_at: str
    new_images: list[NewImageView]
    problem: str | None
    owner: str | None = None


def describe_image_check(state: State, app: App) -> ImageCheckView | None:
    """Return None if nobody has looked yet."""
    check = state.image_checks.get(app.name)
    if check is None or check.checked_at_s is None:
        return None
    return ImageCheckView(
        checked_at=format_utc(check.checked_at_s),
        new_images=[
            NewImageView(image=new.image, digest=new.found.digest, tried=new.tried)
            for new in list_new_images(state, app)
        ],
        problem=check.problem or None,
        owner=name_owner(state, "image-updates", app.name),
    )

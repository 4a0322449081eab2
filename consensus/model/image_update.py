"""Automatic image updates: an app's tags are polled, and a new digest is reported or rolled out."""

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from consensus.model.image import ImageFound
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

MIN_INTERVAL_S = 10.0


class ImageUpdates(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """What happens when an image tag gets a new digest.

    Attributes:
        mode: ``notify`` raises an alert; ``auto`` rolls the image out.
        interval: how often the registry is checked. Docker Hub may count each check as a pull.
    """

    mode: Literal["notify", "auto"]
    interval: Duration = "6h"

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        unreadable = list(duration_problems(self, ("interval",), positive=("interval",)))
        yield from unreadable
        if not unreadable and duration_s(self.interval) < MIN_INTERVAL_S:
            yield "interval", f"expected at least {MIN_INTERVAL_S:g}s, got {self.interval}"


def expand_image_updates_shorthand(value: object) -> object:
    """Expand the shorthand ``MODE[@INTERVAL]`` into the fields of `ImageUpdates`.

    Returns None for ``off``, and any value that is not a string unchanged.
    """
    if value is False or value == "off":
        return None
    if not isinstance(value, str):
        return value
    mode, at, interval = value.partition("@")
    return {"mode": mode, "interval": interval} if at else {"mode": mode}


class NewImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An available image update: a tag that now resolves to a different digest than the app uses.

    Attributes:
        replaces: the app's digest at the time of the check. This record does not apply if the app now has another
            digest.
        tried: whether the app has already run the image or attempted a rollout of it. If so, the image is never rolled
            out automatically.
    """

    image: str
    replaces: str
    found: ImageFound
    tried: bool = False


class ImageCheck(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of the latest check for new images of an app. Each app with `image_updates` has one.

    Attributes:
        checked_at_s: Unix time; None before the first check.
        problem: why a tag could not be resolved, or why its image was not rolled out.
    """

    app: str
    checked_at_s: float | None = None
    images: tuple[NewImage, ...] = ()
    problem: str = ""


class RolledBackImages(Struct, frozen=True, kw_only=True):
    """The digests that an app was rolled back from, oldest first. Only an explicit request deploys them again."""

    app: str
    digests: tuple[str, ...]

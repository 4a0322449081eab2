"""New images: an app's tags are looked up again, and a new digest is reported or rolled out."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from consensus.model.image import ImageFound
from consensus.model.quantity import Duration, duration_problems, duration_s

LEAST_INTERVAL_S = 10.0


class ImageUpdates(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """What happens when an image tag gets a new digest.

    Attributes:
        mode: ``notify`` raises an alert; ``auto`` rolls the image out.
        interval: how often the registry is checked. Docker Hub may count each check as a pull.
    """

    mode: Literal["notify", "auto"]
    interval: Duration = "6h"

    def problems(self) -> Iterator[tuple[str, str]]:
        """The errors that the types cannot catch, as pairs of field and message."""
        unreadable = list(duration_problems(self, ("interval",), positive=("interval",)))
        yield from unreadable
        if not unreadable and duration_s(self.interval) < LEAST_INTERVAL_S:
            yield "interval", f"expected at least {LEAST_INTERVAL_S:g}s, got {self.interval}"


def expand_image_updates(value: object) -> object:
    """Return the fields for the short form ``MODE[@INTERVAL]``, None for ``off``, and all else unchanged."""
    if value is False or value == "off":
        return None
    if not isinstance(value, str):
        return value
    mode, at, interval = value.partition("@")
    return {"mode": mode, "interval": interval} if at else {"mode": mode}


class NewImage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A tag that has another digest than the app.

    Attributes:
        replaces: the app's digest before the registry was asked. The row says nothing about an app with another one.
        tried: whether the app has had the image, or a rollout of it. It is then never rolled out automatically.
    """

    image: str
    replaces: str
    found: ImageFound
    tried: bool = False


class ImageCheck(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The last look at the tags of an app. Each app with `image_updates` has a row.

    Attributes:
        checked_at_s: in Unix seconds; None before the first look.
        problem: why a tag was not looked up, or why its image was not rolled out.
    """

    app: str
    checked_at_s: float | None = None
    images: tuple[NewImage, ...] = ()
    problem: str = ""


class RolledBackImages(Struct, frozen=True, kw_only=True):
    """The digests that an app was rolled back from, oldest first. Only an explicit request deploys them again."""

    app: str
    digests: tuple[str, ...]

"""Keeps containers from getting the image of a build that has borrowed their image's name.

The engine's builder finds a base image only under the name that the Dockerfile has. So during a build, a name such as
``nginx:1`` may lead to an image that the cluster holds for one namespace. The engine has one set of names for all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

import trio

from consensus.model.cluster_image import tagged
from consensus.model.image import digest_in
from runtime.engine.errors import EngineBusy, ImageNotFound


class LentNames:
    """The names that the running build has borrowed, and the engine calls that use a name. One build at a time."""

    def __init__(self) -> None:
        self._usual_ids: dict[str, str | None] = {}
        self._users: Counter[str] = Counter()
        self._released = trio.Event()

    @contextmanager
    def use(self, image: str, *, pulls: bool = False) -> Iterator[str]:
        """Yields what to give the engine for `image` within the block: the name, or the id of its usual image.

        Raises:
            EngineBusy: the name is lent, and it had no image before, or the caller `pulls` a new one.
        """
        name = "" if digest_in(image) else tagged(image)
        if name in self._usual_ids:
            usual_id = self._usual_ids[name]
            if usual_id is None or pulls:
                raise EngineBusy(f"cannot pull {image} while a build on this node uses that name; a digest avoids this")
            yield usual_id
            return
        self._users[name] += 1
        try:
            yield image
        finally:
            self._users -= Counter([name])
            self._released.set()
            self._released = trio.Event()

    @asynccontextmanager
    async def lend(self, names: Collection[str], find_id: Callable[[str], Awaitable[str]]) -> AsyncIterator[None]:
        """Lets the block give `names`, in the form of `tagged`, to other images. Waits for the calls that use them.

        `find_id` returns the id of the engine's image of a name, or raises ImageNotFound.
        """
        while any(self._users[name] for name in names):
            await self._released.wait()
        self._usual_ids = dict.fromkeys(names)
        try:
            for name in names:
                with suppress(ImageNotFound):
                    self._usual_ids[name] = await find_id(name)
            yield
        finally:
            self._usual_ids = {}

"""Keeps containers from getting the image of a build that has borrowed their image's name.

The engine's builder finds a base image only under the name that the Dockerfile has. So during a build, a name such as
``nginx:1`` may lead to an image that the cluster holds for one namespace. The engine has one set of names for all.

A loan is on disk before the engine gets the name, and until the name is back. So a name stays guarded if the daemon is
killed during the build or the engine fails at its end, and is taken back before anything pulls or builds with it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Protocol

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import durable
from consensus.model.cluster_image import tagged
from consensus.model.image import digest_in
from runtime.engine.errors import EngineBusy, EngineError, ImageNotFound

log = structlog.get_logger()

FILE = "lent-names.json"
RETRY_S = 5.0


class ImageNames(Protocol):
    """The names of an engine's images. All methods raise EngineError, and ImageNotFound for an unknown image."""

    async def image_id(self, name: str) -> str: ...
    async def tag(self, image: str, names: Sequence[str]) -> None: ...
    async def untag(self, name: str) -> None: ...


class _Loan(Struct, frozen=True):
    """The ids of the images that a name has during the build and otherwise. `usual_id`: None if it has none."""

    lent_id: str
    usual_id: str | None


class LentNames:
    """The names that builds have borrowed, and the engine calls that use a name. One build at a time.

    Args:
        engine: None if this node builds no images.
        folder: where the loans are stored; without it, they are forgotten with this object.
    """

    def __init__(self, engine: ImageNames | None = None, folder: Path | None = None) -> None:
        self._engine = engine
        self._path = None if engine is None or folder is None else folder / FILE
        self._loans = self._load()
        # The names of the running build. Loans of other names are overdue.
        self._borrowed: frozenset[str] = frozenset()
        self._changing = trio.Lock()
        self._users: Counter[str] = Counter()
        self._released = trio.Event()

    @contextmanager
    def use(self, image: str, *, pulls: bool = False) -> Iterator[str]:
        """Yields what to give the engine for `image` within the block: the name, or the id of its usual image.

        Raises:
            EngineBusy: the name is lent, and it had no image before, or the caller `pulls` a new one.
        """
        name = _name(image)
        if name in self._loans or name in self._borrowed:
            usual_id = self._loans[name].usual_id if name in self._loans else None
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
    async def lend(self, images: Mapping[str, str]) -> AsyncIterator[None]:
        """Give `images`, ids by names in the form of `tagged`, these names until the end of the block.

        Takes back all overdue names first, so a build without `images` needs this, too. Waits for the calls that use
        the names. Raises EngineError.
        """
        await self.take_back()
        while any(self._users[name] for name in images):
            await self._released.wait()
        self._borrowed = frozenset(images)
        try:
            if images:
                await self._give(images)
            yield
        finally:
            self._borrowed = frozenset()
            with trio.CancelScope(shield=True):
                await self.take_back()

    async def take_back(self, image: str | None = None) -> None:
        """Return overdue names to their usual images: that of `image`, or all. Raises EngineError."""
        for name in list(self._loans) if image is None else [_name(image)]:
            if self._is_overdue(name):
                async with self._changing:
                    if self._is_overdue(name):
                        await self._restore(name, self._loans[name])
                        await self._store({other: loan for other, loan in self._loans.items() if other != name})

    async def run(self) -> None:
        """Take back overdue names until cancelled, also those that nothing asks for."""
        while True:
            try:
                await self.take_back()
            except EngineError as error:
                log.warning("image_names_not_taken_back", names=sorted(self._loans), reason=str(error))
            await trio.sleep(RETRY_S)

    def _is_overdue(self, name: str) -> bool:
        return name in self._loans and name not in self._borrowed

    @property
    def _names(self) -> ImageNames:
        if self._engine is None:
            raise EngineError("this node's engine builds no images")
        return self._engine

    async def _give(self, images: Mapping[str, str]) -> None:
        async with self._changing:
            await self._store({name: _Loan(image_id, await self._find_id(name)) for name, image_id in images.items()})
        for name, image_id in images.items():
            await self._names.tag(image_id, [name])

    async def _restore(self, name: str, loan: _Loan) -> None:
        """A name with another image than the lent one is back already, or a person has given it anew."""
        if loan.lent_id == loan.usual_id or await self._find_id(name) != loan.lent_id:
            return
        if loan.usual_id is not None and await self._find_id(loan.usual_id) is not None:
            await self._names.tag(loan.usual_id, [name])
        else:
            await self._names.untag(name)

    async def _find_id(self, image: str) -> str | None:
        try:
            return await self._names.image_id(image)
        except ImageNotFound:
            return None

    def _load(self) -> dict[str, _Loan]:
        try:
            return {} if self._path is None else msgspec.json.decode(self._path.read_bytes(), type=dict[str, _Loan])
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.MsgspecError) as error:
            # Nothing tells which names to refuse, and refusing all would stop every container of the node.
            log.error("lent_names_not_read", path=str(self._path), reason=str(error))
            return {}

    async def _store(self, loans: dict[str, _Loan]) -> None:
        """Raises EngineError if the disk does not take a new loan. An ended one that stays there does no harm."""
        if self._path is not None:
            try:
                await trio.to_thread.run_sync(durable.write, self._path, msgspec.json.encode(loans))
            except OSError as error:
                if loans.keys() - self._loans.keys():
                    raise EngineError(f"the names of the base images cannot be recorded: {error}") from error
                log.warning("lent_names_not_saved", path=str(self._path), reason=str(error))
        self._loans = loans


def _name(image: str) -> str:
    """The name by which the engine finds `image`; "" if it finds it by its digest."""
    return "" if digest_in(image) else tagged(image)

"""Tracks image tags that a build has temporarily reassigned, so that containers do not get the wrong image.

The engine's builder finds a base image only under the name in the Dockerfile, and all namespaces share the engine's
tags. During a build, a tag such as ``nginx:1`` may therefore point to one namespace's image from the cluster's
registry.

Invariant: a reassignment is recorded on disk before the tag changes, and the record stays until the tag is restored. If
the daemon is killed during the build, or the engine fails at its end, the tag thus stays protected, and is restored
before any pull or build uses it.
"""

from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Protocol

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus import atomic_files
from consensus.model.cluster_image import tagged
from consensus.model.image import get_digest_from_reference
from runtime.engine.errors import EngineBusy, EngineError, ImageNotFound

log = structlog.get_logger()

FILE = "lent-names.json"
RETRY_S = 5.0


class ImageTagger(Protocol):
    """The engine's operations on image tags. They raise `EngineError`, or `ImageNotFound` for an unknown image."""

    async def image_id(self, name: str) -> str: ...
    async def tag(self, image: str, names: Sequence[str]) -> None: ...
    async def untag(self, name: str) -> None: ...


class _TagOverride(Struct, frozen=True):
    """A temporarily reassigned tag: the image ids that it points to during the build and normally.

    `usual_id` is None if the tag does not normally exist.
    """

    lent_id: str
    usual_id: str | None


class TemporaryImageTags:
    """Reassigns tags for one build at a time, and coordinates that with other engine calls that use the tags.

    Args:
        engine: None if this node builds no images.
        folder: where the reassignments are stored. Without it, they are kept only in memory.
    """

    def __init__(self, engine: ImageTagger | None = None, folder: Path | None = None) -> None:
        self._engine = engine
        self._path = None if engine is None or folder is None else folder / FILE
        self._loans = self._load_overrides()
        # The tags that the running build uses. Any other reassigned tag is overdue for restoration.
        self._borrowed: frozenset[str] = frozenset()
        self._changing = trio.Lock()
        self._users: Counter[str] = Counter()
        self._released = trio.Event()

    @contextmanager
    def use(self, image: str, *, pulls: bool = False) -> Iterator[str]:
        """Yield the reference to pass to the engine for `image`, valid within the block.

        This is the name itself or, while a build has reassigned the tag, the id of its normal image.

        Raises:
            EngineBusy: the tag is reassigned, and either it had no image before or the caller `pulls` a new one.
        """
        name = _get_engine_tag(image)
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
    async def override_tags(self, images: Mapping[str, str]) -> AsyncIterator[None]:
        """Point each tag in `images` at its image id until the end of the block. Raises `EngineError`.

        The tags must be in the form that `tagged` returns. This first restores all tags that earlier builds left
        reassigned, so a build must call it even if `images` is empty. It also waits for the engine calls that are using
        the tags.
        """
        await self.restore_tags()
        while any(self._users[name] for name in images):
            await self._released.wait()
        self._borrowed = frozenset(images)
        try:
            if images:
                await self._apply_tags(images)
            yield
        finally:
            self._borrowed = frozenset()
            with trio.CancelScope(shield=True):
                await self.restore_tags()

    async def restore_tags(self, image: str | None = None) -> None:
        """Point the tag of `image` back at its normal image, unless the running build uses it.

        Without `image`, do so for all reassigned tags. Raises `EngineError`.
        """
        for name in list(self._loans) if image is None else [_get_engine_tag(image)]:
            if self._is_left_by_finished_build(name):
                async with self._changing:
                    if self._is_left_by_finished_build(name):
                        await self._restore_original_tag(name, self._loans[name])
                        await self._save_overrides(
                            {other: loan for other, loan in self._loans.items() if other != name}
                        )

    async def run(self) -> None:
        """Periodically restore the tags that finished builds have left reassigned. Runs until cancelled."""
        while True:
            try:
                await self.restore_tags()
            except EngineError as error:
                log.warning("image_names_not_taken_back", names=sorted(self._loans), reason=str(error))
            await trio.sleep(RETRY_S)

    def _is_left_by_finished_build(self, name: str) -> bool:
        return name in self._loans and name not in self._borrowed

    @property
    def _tagger(self) -> ImageTagger:
        if self._engine is None:
            raise EngineError("this node's engine builds no images")
        return self._engine

    async def _apply_tags(self, images: Mapping[str, str]) -> None:
        async with self._changing:
            await self._save_overrides(
                {name: _TagOverride(image_id, await self._find_image_id(name)) for name, image_id in images.items()}
            )
        for name, image_id in images.items():
            await self._tagger.tag(image_id, [name])

    async def _restore_original_tag(self, name: str, loan: _TagOverride) -> None:
        """Point the tag back at its normal image, or remove it if there is none.

        A tag that no longer points to the build's image is left alone: it is already restored, or a user has reassigned
        it.
        """
        if loan.lent_id == loan.usual_id or await self._find_image_id(name) != loan.lent_id:
            return
        if loan.usual_id is not None and await self._find_image_id(loan.usual_id) is not None:
            await self._tagger.tag(loan.usual_id, [name])
        else:
            await self._tagger.untag(name)

    async def _find_image_id(self, image: str) -> str | None:
        try:
            return await self._tagger.image_id(image)
        except ImageNotFound:
            return None

    def _load_overrides(self) -> dict[str, _TagOverride]:
        try:
            return (
                {} if self._path is None else msgspec.json.decode(self._path.read_bytes(), type=dict[str, _TagOverride])
            )
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.MsgspecError) as error:
            # It is unknown which tags to block, and blocking all of them would stop every container on the node.
            log.error("lent_names_not_read", path=str(self._path), reason=str(error))
            return {}

    async def _save_overrides(self, loans: dict[str, _TagOverride]) -> None:
        """Write the reassignments to disk.

        Raises `EngineError` only if a new reassignment cannot be written. A finished one that remains on disk is
        harmless.
        """
        if self._path is not None:
            try:
                await trio.to_thread.run_sync(atomic_files.write, self._path, msgspec.json.encode(loans))
            except OSError as error:
                if loans.keys() - self._loans.keys():
                    raise EngineError(f"the names of the base images cannot be recorded: {error}") from error
                log.warning("lent_names_not_saved", path=str(self._path), reason=str(error))
        self._loans = loans


def _get_engine_tag(image: str) -> str:
    """Return the tag by which the engine finds `image`, or "" if `image` has a digest."""
    return "" if get_digest_from_reference(image) else tagged(image)

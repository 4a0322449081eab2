"""Record on disk which images Hivemind pulled, and when each image was last used."""

import re
from collections.abc import Iterable
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import atomic_files
from consensus.model.image import get_digest_from_reference, repository
from runtime.engine.base import StoredImage
from runtime.images.needed_images import normalize_reference

log = structlog.get_logger()

FILE = "images.json"
SAVE_INTERVAL_S = 600.0
_IMAGE_ID = re.compile(r"(sha256:)?[0-9a-f]+")


class ImageRecord(Struct, frozen=True, omit_defaults=True):
    """This node's record of one image.

    Attributes:
        used_at_s: when the image was pulled or last had a container, or else when it was first seen.
        pulled: whether Hivemind pulled it.
        login: whether its registry required credentials for it.
        namespaces: the namespaces whose credentials have pulled it.
        repositories: the repositories from which it was pulled with credentials.
        tags: the names without a digest under which Hivemind pulled it; None in records of earlier versions.
    """

    used_at_s: float
    pulled: bool = False
    login: bool = False
    namespaces: tuple[str, ...] = ()
    repositories: tuple[str, ...] = ()
    tags: tuple[str, ...] | None = None

    def is_hivemind_owned(self, image: StoredImage) -> bool:
        """Return whether the image is Hivemind's alone: Hivemind pulled it, and nobody else has tagged it."""
        names = [name for name in image.names if not get_digest_from_reference(name)]
        if self.tags is None:
            return self.pulled and set(map(repository, names)) <= set(map(repository, image.digests))
        return self.pulled and set(map(normalize_reference, names)) <= set(self.tags)

    def is_usable_by_namespace(self, namespace: str, image: str) -> bool:
        """Return whether containers of `namespace` may use this image under the name `image` without asking a registry.

        An image pulled with credentials is private to the namespaces that pulled it. But the same image may also have
        been loaded or tagged on the node under another repository's name, and anyone may use that name. Ids and digests
        are restricted, because they find an image regardless of its names.
        """
        if not self.login or namespace in self.namespaces:
            return True
        if get_digest_from_reference(image) or _IMAGE_ID.fullmatch(image):
            return False
        return repository(image) not in self.repositories


class ImageRecords:
    """The image records by image id, persisted in a file in `folder`.

    If the file is missing, all images are treated as belonging to other programs, and so stay on the node.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / FILE
        self._saved_at_s = 0.0
        self._records = self._load()

    def _load(self) -> dict[str, ImageRecord]:
        try:
            return msgspec.json.decode(self._path.read_bytes(), type=dict[str, ImageRecord])
        except FileNotFoundError:
            return {}
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("image_records_not_read", path=str(self._path), reason=str(error))
            return {}

    def get(self, image_id: str) -> ImageRecord | None:
        return self._records.get(image_id)

    async def record_pull(
        self, image_id: str, namespace: str, image: str, now_s: float, *, new: bool, login: bool
    ) -> None:
        """Record that `namespace` pulled `image`. `new` means that the image was not on the engine before."""
        known = self._records.get(image_id) or ImageRecord(now_s)
        namespaces, repositories = known.namespaces, known.repositories
        if login:
            namespaces = tuple(sorted({*namespaces, namespace}))
            repositories = tuple(sorted({*repositories, repository(image)}))
        tags = known.tags if known.pulled else ()
        if tags is not None and new and not get_digest_from_reference(image):
            tags = tuple(sorted({*tags, normalize_reference(image)}))
        self._records[image_id] = ImageRecord(
            used_at_s=now_s,
            pulled=known.pulled or new,
            login=login and (known.login or new),
            namespaces=namespaces,
            repositories=repositories,
            tags=tags,
        )
        await self._save(now_s)

    async def sync_with_engine_images(self, images: Iterable[StoredImage], now_s: float) -> None:
        """Update the records from the engine's complete image list, which was requested at `now_s`."""
        before = self._records
        # Images that were pulled since then are not in the list.
        self._records = {image_id: record for image_id, record in before.items() if record.used_at_s >= now_s}
        for image in images:
            record = before.get(image.image_id) or ImageRecord(now_s)
            self._records[image.image_id] = replace(record, used_at_s=now_s) if image.containers else record
        if self._records.keys() != before.keys() or now_s - self._saved_at_s > SAVE_INTERVAL_S:
            await self._save(now_s)

    async def _save(self, now_s: float) -> None:
        self._saved_at_s = now_s
        try:
            await trio.to_thread.run_sync(atomic_files.write, self._path, msgspec.json.encode(self._records))
        except OSError as error:
            log.warning("image_records_not_saved", path=str(self._path), reason=str(error))

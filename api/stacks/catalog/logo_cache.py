"""A node's local cache of the logos of app catalog templates.

The public collections' logos take 20 MB, which is too much for the replicated state.
"""

import base64
import math
import os
import tempfile
import weakref
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path

import structlog
import trio

from api.deps import Deps
from api.dispatch.call import SharedApiServices
from api.stacks.catalog.logo_files import EMBEDDED, PATTERNS, find_logos
from api.stacks.catalog.sources import decompress_source_files
from consensus.model.catalog_source import CatalogSource
from runtime.pipelines.checkout import Repository
from runtime.pipelines.git_urls import CheckoutFailed

log = structlog.get_logger()

_MAX_TOTAL_BYTES = 64 << 20
_WAIT_S = 30.0
"""How long a request waits for logos to load. Limited because waiting image requests use up a browser's connections to
the node.
"""
_RETRY_S = 300.0


class _LogoArchive:
    """The logos of one version of a source, stored in an unnamed temporary file that a crash cannot leave behind."""

    def __init__(self, source: CatalogSource) -> None:
        self.source = source
        self.loaded = trio.Event()
        self.retry_at_s = math.inf
        self._places: dict[str, tuple[int, int, int]] = {}

    def write(self, logos: Iterable[tuple[str, bytes]]) -> None:
        with tempfile.TemporaryFile() as file:
            descriptor = os.dup(file.fileno())
            weakref.finalize(self, os.close, descriptor)
            places = {name: (descriptor, file.write(data), file.tell() - len(data)) for name, data in logos}
        self._places = places

    def read(self, name: str) -> bytes:
        return os.pread(*self._places[name]) if name in self._places else b""


class LogoCache:
    """The node's logo cache. It loads all logos of a source on the first request for any of them."""

    def __init__(self, deps: Deps) -> None:
        self._deps = deps
        self._archives: dict[str, _LogoArchive] = {}

    async def read(self, services: SharedApiServices, source: CatalogSource, name: str) -> bytes:
        """Return a template's logo, or b"" if there is none or it is not loaded yet. Raises Unavailable."""
        sources = self._deps.replica.state.catalog_sources
        self._archives = {key: each for key, each in self._archives.items() if sources.get(key) == each.source}
        archive = self._archives.get(source.name)
        if archive is None or archive.retry_at_s <= trio.current_time():
            archive = _LogoArchive(source)
            # Load in the background, because browsers cancel requests for images that leave the page.
            services.background.start(f"logos of source {source.name}", partial(self._load, archive))
            self._archives[source.name] = archive
        with trio.move_on_after(_WAIT_S):
            await archive.loaded.wait()
        return await trio.to_thread.run_sync(archive.read, name)

    async def _load(self, archive: _LogoArchive) -> None:
        source = archive.source
        try:
            files = await trio.to_thread.run_sync(decompress_source_files, source)
            if source.is_public_repository:
                with tempfile.TemporaryDirectory(prefix="hivemind-catalog-") as name:
                    await Repository(source.url, "", self._deps.urls).check_out_sparse(
                        source.commit, Path(name), PATTERNS
                    )
                    await trio.to_thread.run_sync(archive.write, _read_logos_from_checkout(Path(name), files))
            else:
                await trio.to_thread.run_sync(archive.write, _read_embedded_logos(files))
        except (CheckoutFailed, OSError) as error:
            log.warning("catalog_logos_unavailable", source=source.name, reason=str(error))
            archive.retry_at_s = trio.current_time() + _RETRY_S
        finally:
            archive.loaded.set()


def _read_logos_from_checkout(folder: Path, files: Mapping[str, str]) -> Iterable[tuple[str, bytes]]:
    for name, file in find_logos(folder, files, _MAX_TOTAL_BYTES).items():
        yield name, file.read_bytes()


def _read_embedded_logos(files: Mapping[str, str]) -> Iterable[tuple[str, bytes]]:
    for key, text in files.items():
        if key.endswith(EMBEDDED):
            try:
                yield key.removesuffix(EMBEDDED), base64.b64decode(text)
            except ValueError as error:
                log.warning("catalog_logo_invalid", file=key, reason=str(error))

"""Replaces the Git LFS pointer files in a pipeline's checkout with the contents that they refer to.

The git-lfs program is not used, because it connects to any address that the repository or its server specifies.

Sources: the pages "Specification", "Batch API" and "Basic Transfer API" of Git LFS.
"""

import hashlib
import re
import shutil
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import httpx2
import msgspec
import trio
from msgspec import Struct, field

from runtime.pipelines.git_urls import CheckoutFailed, check_url, parse_server
from runtime.request_errors import REQUEST_ERRORS

_MAX_POINTER_BYTES = 1024
_MAX_RESPONSE_BYTES = 8 * 1024 * 1024
_BATCH_SIZE = 100
_MAX_REDIRECTS = 10
_MEDIA_TYPE = "application/vnd.git-lfs+json"
_POINTER = re.compile(
    rb"version https://(?:git-lfs|hawser)\.github\.com/spec/v1\s+(?P<extension>(?:ext-\S+ \S+\s+)*)"
    rb"oid sha256:(?P<oid>[0-9a-f]{64})\s+size (?P<size>[0-9]+)\s*"
)


class LoginNeeded(CheckoutFailed):
    """The LFS server requires credentials, or rejected the ones that were sent."""


class Pointer(Struct, frozen=True):
    """A reference to a file stored in LFS: its SHA-256 hash and its size in bytes."""

    oid: str
    size: int


class Link(Struct, frozen=True):
    """A URL with the headers that its requests need."""

    href: str
    header: dict[str, str] | None = None


class _ObjectError(Struct, frozen=True):
    message: str = ""


class _Object(Struct, frozen=True):
    oid: str
    authenticated: bool | None = None
    actions: dict[str, Link | None] | None = None
    error: _ObjectError | None = None


class _BatchResponse(Struct, frozen=True):
    objects: list[_Object] = field(default_factory=list)


def find_pointers(folder: Path, names: Iterable[str]) -> dict[Pointer, list[str]]:
    """Return the LFS pointers among the files `names` in `folder`, each mapped to the files that contain it.

    This blocks. Raises CheckoutFailed and OSError.
    """
    pointers: dict[Pointer, list[str]] = {}
    root = folder.resolve()
    for name in names:
        path = root / name
        # Skip symlinks, which may point outside the checkout.
        if not path.is_file() or path.resolve() != path or path.stat().st_size >= _MAX_POINTER_BYTES:
            continue
        if (match := _POINTER.fullmatch(path.read_bytes())) is None:
            continue
        if match["extension"]:
            raise CheckoutFailed(f"{name!r} needs an extension of Git LFS, which is not supported")
        pointers.setdefault(Pointer(match["oid"].decode(), int(match["size"])), []).append(name)
    return pointers


class LfsClient:
    """A client for the LFS server at `link`.

    `client` restricts which addresses may be reached, and `schemes` restricts the protocols.
    """

    def __init__(self, client: httpx2.AsyncClient, link: Link, schemes: Collection[str]) -> None:
        self._client = client
        self._link = link
        self._schemes = schemes

    async def download(self, pointers: Mapping[Pointer, Sequence[str]], folder: Path) -> None:
        """Download the contents of `pointers` into their files in `folder`. Raises CheckoutFailed and OSError."""
        wanted = list(pointers)
        try:
            for start in range(0, len(wanted), _BATCH_SIZE):
                batch = wanted[start : start + _BATCH_SIZE]
                found = await self._request_download_links(batch)
                for pointer in batch:
                    first, *others = pointers[pointer]
                    await self._download_object(
                        pointer, self._get_download_link(found.get(pointer.oid), first), folder, first
                    )
                    for name in others:
                        await trio.to_thread.run_sync(shutil.copyfile, folder / first, folder / name)
        except REQUEST_ERRORS as error:
            raise CheckoutFailed(str(error) or "the server does not respond") from error

    async def _request_download_links(self, pointers: Sequence[Pointer]) -> dict[str, _Object]:
        headers = {**(self._link.header or {}), "Accept": _MEDIA_TYPE, "Content-Type": _MEDIA_TYPE}
        body = msgspec.json.encode({"operation": "download", "transfers": ["basic"], "objects": pointers})
        data = bytearray()
        async with self._send_with_redirects(
            "POST", Link(f"{self._link.href.rstrip('/')}/objects/batch", headers), body
        ) as answer:
            if answer.status_code == 401:
                raise LoginNeeded("the server requires valid credentials")
            if not answer.is_success:
                raise CheckoutFailed(f"the server responded with status {answer.status_code}")
            async for piece in answer.aiter_bytes():
                data += piece
                if len(data) > _MAX_RESPONSE_BYTES:
                    raise CheckoutFailed(f"the server's response has more than {_MAX_RESPONSE_BYTES} bytes")
        try:
            return {item.oid: item for item in msgspec.json.decode(data, type=_BatchResponse).objects}
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CheckoutFailed(f"the server's response is invalid: {error}") from None

    def _get_download_link(self, item: _Object | None, name: str) -> Link:
        link = None if item is None else (item.actions or {}).get("download")
        if item is None or link is None:
            reason = item.error.message[:200] if item is not None and item.error is not None else "no download"
            raise CheckoutFailed(f"the server does not have {name!r}: {reason!r}")
        check_url(link.href, self._schemes)
        if link.header or item.authenticated or parse_server(link.href) != parse_server(self._link.href):
            return link
        return Link(link.href, self._link.header)

    async def _download_object(self, pointer: Pointer, link: Link, folder: Path, name: str) -> None:
        digest, size = hashlib.sha256(), 0
        async with self._send_with_redirects("GET", link) as answer:
            if not answer.is_success:
                raise CheckoutFailed(f"the server responded with status {answer.status_code} for {name!r}")
            async with await trio.open_file(folder / name, "wb") as file:
                async for piece in answer.aiter_bytes():
                    digest.update(piece)
                    size += len(piece)
                    if size > pointer.size:
                        break
                    await file.write(piece)
        if Pointer(digest.hexdigest(), size) != pointer:
            raise CheckoutFailed(f"the server sent other contents for {name!r} than the commit has")

    @asynccontextmanager
    async def _send_with_redirects(
        self, method: str, link: Link, body: bytes | None = None
    ) -> AsyncIterator[httpx2.Response]:
        """Send a request and follow redirects, sending the headers of `link` only to the original server."""
        url = link.href
        for _ in range(_MAX_REDIRECTS):
            check_url(url, self._schemes)
            headers = dict(link.header or {})
            if parse_server(url) != parse_server(link.href):
                headers = {name: value for name, value in headers.items() if value == _MEDIA_TYPE}
            async with self._client.stream(method, url, headers=headers, content=body) as answer:
                if answer.next_request is None:
                    yield answer
                    return
                url = str(answer.next_request.url)
        raise CheckoutFailed(f"the server redirects more than {_MAX_REDIRECTS} times")

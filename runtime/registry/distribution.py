"""The registry's HTTP API, which container engines use to push and pull images.

Source: OCI distribution specification 1.1. This API does not support deletion: names are removed with ``hivemind image
rm``, and unused blobs are garbage-collected.
"""

import re
import secrets
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import structlog
import trio
from msgspec.structs import replace

from consensus.log.errors import ConsensusError
from runtime.registry.blob_readers import BlobUnavailable, OpenBlob
from runtime.registry.blob_store import DiskTooFull
from runtime.registry.blob_upload import IncomingBlob
from runtime.registry.cluster_store import Content, ImageRefused, NotStoredTwice
from runtime.registry.digests import DIGEST, BlobError
from runtime.registry.manifests import MAX_BYTES, parse_manifest
from runtime.registry.messages import (
    LOOPBACK_HEADER,
    RegistryCaller,
    RegistryRequest,
    RegistryResponse,
    error_response,
    json_response,
)
from runtime.registry.repository_paths import parse_repository_path

log = structlog.get_logger()

_PATH = re.compile(r"/v2/(?P<name>.+)/(?P<kind>manifests|blobs|blobs/uploads|tags)/(?P<rest>[^/]*)")
_TAG = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,127}")
_RANGE = re.compile(r"bytes=(\d+)-(\d*)")
UPLOAD_IDLE_S = 3600.0
"""How long an upload may be idle between requests before it is discarded."""
_POLL_S = 60.0


class RegistryError(Exception):
    """An OCI distribution error, with its HTTP status and error code."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class _UploadSession:
    """A blob upload in progress."""

    def __init__(self, place: str, upload: IncomingBlob) -> None:
        self.place = place
        self.upload = upload
        self.used_at_s = trio.current_time()
        self.lock = trio.Lock()

    @asynccontextmanager
    async def in_use(self) -> AsyncIterator[None]:
        """Lock the session for one request, which may take hours, and then reset its idle timer."""
        async with self.lock:
            try:
                yield
            finally:
                self.used_at_s = trio.current_time()


class DistributionApi:
    """Serves OCI distribution requests from `content`.

    Attributes:
        on_loopback: the value of `LOOPBACK_HEADER`; "" while the registry is not listening on loopback.
    """

    def __init__(self, content: Content) -> None:
        self.on_loopback = ""
        self._content = content
        self._sessions: dict[str, _UploadSession] = {}

    async def run(self) -> None:
        """Discard idle uploads periodically, until cancelled."""
        while True:
            await trio.sleep(_POLL_S)
            idle_since_s = trio.current_time() - UPLOAD_IDLE_S
            for session_id, session in list(self._sessions.items()):
                if session.used_at_s < idle_since_s and not session.lock.locked():
                    try:
                        await self._discard_upload_session(session_id)
                    except OSError as error:
                        log.warning("upload_not_discarded", reason=str(error))

    async def handle_request(self, request: RegistryRequest, caller: RegistryCaller) -> RegistryResponse:
        """Handle an authenticated request. Errors are returned as error responses instead of being raised."""
        try:
            return await self._dispatch(request, caller)
        except RegistryError as error:
            return _error_response(error)
        except ImageRefused as error:
            return _error_response(RegistryError(400, "MANIFEST_INVALID", str(error)))
        except (DiskTooFull, NotStoredTwice) as error:
            # Docker shows the message only if the status is 4xx.
            return _error_response(RegistryError(409, "DENIED", str(error)))
        except BlobError as error:
            return _error_response(RegistryError(400, "DIGEST_INVALID", str(error)))
        except (BlobUnavailable, ConsensusError, OSError) as error:
            return _error_response(RegistryError(503, "UNAVAILABLE", str(error)))

    async def _dispatch(self, request: RegistryRequest, caller: RegistryCaller) -> RegistryResponse:
        if request.path in ("/v2", "/v2/"):
            found = json_response(200, {})
            return replace(found, headers={**found.headers, LOOPBACK_HEADER: self.on_loopback})
        match = _PATH.fullmatch(request.path)
        if match is None:
            # Not NAME_UNKNOWN: clients that ask for referrers would conclude that the repository is missing, and give
            # up.
            raise RegistryError(404, "UNSUPPORTED", "this registry has no such endpoint")
        place = parse_repository_path(match["name"])
        if place is None:
            raise RegistryError(404, "NAME_UNKNOWN", "expected a repository NAMESPACE/IMAGE")
        namespace, image = place
        reads = request.method in ("GET", "HEAD") and match["kind"] != "blobs/uploads"
        if not (caller.may_pull if reads else caller.may_push)(namespace):
            if (match["kind"], request.method) == ("blobs", "HEAD"):
                # A response to HEAD has no body for the reason. containerd starts a push with this request, and gets
                # the reason from the upload that follows.
                raise RegistryError(404, "BLOB_UNKNOWN", "no such blob")
            action = "pull from" if reads else "push to"
            raise RegistryError(403, "DENIED", f"you may not {action} namespace {namespace!r}")
        match match["kind"], request.method:
            case "manifests", "GET" | "HEAD":
                return await self._handle_get_manifest(namespace, image, match["rest"], request.method)
            case "manifests", "PUT":
                return await self._handle_put_manifest(namespace, image, match, request, caller)
            case "blobs", "GET" | "HEAD":
                return await self._handle_get_blob(namespace, match["rest"], request)
            case "blobs/uploads", "POST":
                return await self._begin_upload(namespace, image, match["name"], request)
            case "blobs/uploads", "GET" | "PATCH" | "PUT" | "DELETE":
                return await self._handle_upload_request(namespace, image, match, request)
            case "tags", "GET" if match["rest"] == "list":
                return json_response(200, {"name": match["name"], "tags": self._content.tags(namespace, image)})
        raise RegistryError(405, "UNSUPPORTED", f"{request.method} is not supported here")

    async def _handle_get_manifest(self, namespace: str, image: str, reference: str, method: str) -> RegistryResponse:
        digest = self._content.digest(namespace, image, reference)
        data = None if digest is None else await self._content.manifest(namespace, digest)
        if digest is None or data is None:
            raise RegistryError(404, "MANIFEST_UNKNOWN", f"there is no image {image}:{reference}")
        headers = {
            "Content-Type": parse_manifest(data).type,
            "Content-Length": str(len(data)),
            "Docker-Content-Digest": digest,
        }
        return RegistryResponse(status=200, headers=headers, body=b"" if method == "HEAD" else data)

    async def _handle_put_manifest(
        self, namespace: str, image: str, match: re.Match[str], request: RegistryRequest, caller: RegistryCaller
    ) -> RegistryResponse:
        reference, data = match["rest"], bytearray()
        async for piece in request.body:
            data += piece
            if len(data) > MAX_BYTES:
                raise RegistryError(413, "MANIFEST_INVALID", f"expected a manifest of at most {MAX_BYTES} bytes")
        by_digest = DIGEST.fullmatch(reference) is not None
        if not (by_digest or _TAG.fullmatch(reference)):
            raise RegistryError(400, "TAG_INVALID", f"expected a tag or a digest, got {reference!r}")
        digest = await self._content.publish(
            namespace, image, bytes(data), tag=None if by_digest else reference, origin=caller.origin(image)
        )
        if by_digest and digest != reference:
            raise RegistryError(400, "DIGEST_INVALID", f"expected a manifest with the digest {reference}, got {digest}")
        location = f"/v2/{match['name']}/manifests/{digest}"
        return _empty_response(201, {"Location": location, "Docker-Content-Digest": digest})

    async def _handle_get_blob(self, namespace: str, digest: str, request: RegistryRequest) -> RegistryResponse:
        is_head = request.method == "HEAD"
        size = await self._content.size(namespace, digest, from_manifest=not is_head)
        if size is None:
            raise RegistryError(404, "BLOB_UNKNOWN", f"there is no blob {digest}")
        headers = {
            "Content-Type": "application/octet-stream",
            "Content-Length": str(size),
            "Docker-Content-Digest": digest,
            "Accept-Ranges": "bytes",
        }
        if is_head:
            return RegistryResponse(status=200, headers=headers)
        # Engines ask for the rest of a blob after a connection broke. Other ranges get the whole blob, as HTTP allows.
        wanted = _RANGE.fullmatch(request.headers.get("range", ""))
        first = int(wanted[1]) if wanted is not None and wanted[2] in ("", str(size - 1)) else 0
        if first >= size > 0:
            raise RegistryError(416, "SIZE_INVALID", f"the blob has {size} bytes")
        if first:
            headers |= {"Content-Length": str(size - first), "Content-Range": f"bytes {first}-{size - 1}/{size}"}
        body = _open_chunks(self._content.open(namespace, digest, first))
        return RegistryResponse(status=206 if first else 200, headers=headers, body=body)

    async def _begin_upload(self, namespace: str, image: str, path: str, request: RegistryRequest) -> RegistryResponse:
        mounted = request.query.get("mount", "")
        # All repositories of a namespace share their blobs.
        if mounted and await self._content.size(namespace, mounted) is not None:
            return _blob_created_response(path, mounted)
        upload = await self._content.begin(namespace, image)
        if digest := request.query.get("digest", ""):
            try:
                await upload.write(request.body)
                await self._content.commit(namespace, upload, digest)
            finally:
                await upload.discard()
            return _blob_created_response(path, digest)
        session_id = secrets.token_hex(16)
        self._sessions[session_id] = _UploadSession(path, upload)
        return _in_progress_response(202, path, session_id, 0)

    async def _handle_upload_request(
        self, namespace: str, image: str, match: re.Match[str], request: RegistryRequest
    ) -> RegistryResponse:
        path, session_id = match["name"], match["rest"]
        session = self._sessions.get(session_id)
        unknown = RegistryError(404, "BLOB_UPLOAD_UNKNOWN", "there is no such upload, or it was idle for too long")
        if session is None or session.place != path:
            raise unknown
        async with session.in_use():
            if session_id not in self._sessions:
                raise unknown  # An earlier request has ended it meanwhile.
            if request.method == "GET":
                return _in_progress_response(204, path, session_id, session.upload.size)
            if request.method == "DELETE":
                await self._discard_upload_session(session_id)
                return _empty_response(204, {})
            given = re.match(r"\d+", request.headers.get("content-range", "").removeprefix("bytes "))
            if given is not None and int(given[0]) != session.upload.size:
                raise RegistryError(416, "BLOB_UPLOAD_INVALID", f"expected data from byte {session.upload.size} on")
            try:
                await session.upload.write(request.body)
                if request.method == "PATCH":
                    return _in_progress_response(202, path, session_id, session.upload.size)
                await self._content.commit(namespace, session.upload, request.query.get("digest", ""))
            except BaseException:
                # This also runs when the client disconnects, because the API then cancels the request.
                await self._discard_upload_session(session_id)
                raise
            await self._discard_upload_session(session_id)
            return _blob_created_response(path, request.query["digest"])

    async def _discard_upload_session(self, session_id: str) -> None:
        session = self._sessions.pop(session_id, None)
        if session is not None:
            await session.upload.discard()


@asynccontextmanager
async def _open_chunks(opened: AbstractAsyncContextManager[OpenBlob | None]) -> AsyncIterator[AsyncIterator[bytes]]:
    async with opened as blob:
        if blob is None:
            raise BlobUnavailable("the blob was removed")
        yield blob.pieces


def _blob_created_response(path: str, digest: str) -> RegistryResponse:
    return _empty_response(201, {"Location": f"/v2/{path}/blobs/{digest}", "Docker-Content-Digest": digest})


def _in_progress_response(status: int, path: str, session_id: str, size: int) -> RegistryResponse:
    headers = {
        "Location": f"/v2/{path}/blobs/uploads/{session_id}",
        "Range": f"0-{max(0, size - 1)}",
        "Docker-Upload-UUID": session_id,
    }
    return _empty_response(status, headers)


def _empty_response(status: int, headers: dict[str, str]) -> RegistryResponse:
    return RegistryResponse(status=status, headers=headers if status == 204 else {**headers, "Content-Length": "0"})


def _error_response(error: RegistryError) -> RegistryResponse:
    return error_response(error.status, error.code, str(error))

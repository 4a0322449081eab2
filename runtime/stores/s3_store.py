"""Stores backups in an S3 bucket, with the keys `<prefix>/<schedule>/<name>`.

botocore runs in worker threads. It is imported lazily on first use, because the import takes 0.3 s and 40 MiB.
"""

import copy
import hashlib
import io
import os
import tempfile
import threading
from base64 import b64encode
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, closing, contextmanager
from functools import cache
from http import HTTPStatus
from typing import IO, Any

import httpx2
import structlog
import trio
lazy from botocore import exceptions
lazy from botocore.config import Config
lazy from botocore.exceptions import ClientError
lazy from botocore.httpsession import URLLib3SSLError
lazy from botocore.parsers import ResponseParserError
lazy from botocore.session import Session

from consensus.model.backup import S3Target
from runtime.outgoing_tls import provide_combined_ca_bundle
from runtime.stores.retries import Backoff, ReadFailed, StoreUnavailable
from runtime.stores.s3_address_pinning import Resolve, pin_addresses
from runtime.stores.store import DeletionRefused, ObjectMissing, ObjectUnreadable, StoredBackup, StoreError
from runtime.waiting import open_first_error_nursery

log = structlog.get_logger()

CONNECT_TIMEOUT_S = 10
READ_TIMEOUT_S = 60
ATTEMPTS = 4
"""Attempts that botocore itself makes, within seconds. The module `retries` decides about further attempts."""
MAX_CONNECTIONS = 24
ABORT_TIMEOUT_S = 15.0
PLANNED_PARTS, MAX_PARTS = 1000, 10_000
"""The maximum number of parts per upload at Scaleway and at AWS, respectively."""
_MAX_DELETED_KEYS = 1000
_MAX_PART_BYTES = 5 << 30
_MIB = 1 << 20
MIN_PART_BYTES = 16 * _MIB
_BUFFERED_PARTS = 3
"""One part is filled while the others are sent. Parts larger than the minimum size are buffered on disk."""
_SPOOL_DIRECTORY = "/var/tmp"
"""Directory for buffering large parts. `/tmp` is avoided because it is often in memory."""
_GROWTH_FACTOR = 1.25
_SMALL_BODY_BYTES = 64 * 1024
_READ_BYTES = 256 * 1024
_PARTIAL_CONTENT, _FORBIDDEN, _BEYOND_END, _SERVER_ERRORS = 206, 403, 416, 500
_TRANSIENT_STATUSES, _PERMANENT_STATUSES = (408, 429, 499), (501, 505, 507)
_TRANSIENT_CODES = frozenset(
    {
        *("BadDigest", "IncompleteBody", "InternalError", "OperationAborted", "RequestLimitExceeded", "RequestTimeout"),
        *("ServiceUnavailable", "SlowDown", "Throttling", "ThrottlingException", "TooManyRequests"),
    }
)
_CANNOT_ABORT = ("AccessDenied", "Forbidden", "MethodNotAllowed", "NotImplemented", "NoSuchUpload")
_CANNOT_DELETE = ("AccessDenied", "MethodNotAllowed", "ObjectLockedByBucketPolicy")
_NEEDS_VIRTUAL_HOST = ("SecondLevelDomainForbidden", "PathStyleDomainForbidden", "VirtualHostDomainRequired")
"""Error codes with which Alibaba OSS, Tencent COS and Huawei OBS reject path-style addressing."""


def choose_part_size_bytes(expected_bytes: int) -> int:
    """Return the multipart upload part size for a backup of about `expected_bytes`.

    All parts but the last are of this size, as Cloudflare's R2 requires. The backup may be 25 % larger than expected
    without exceeding 1,000 parts.
    """
    needed = int(expected_bytes * _GROWTH_FACTOR) // PLANNED_PARTS
    return min(max(MIN_PART_BYTES, (needed // _MIB + 1) * _MIB), _MAX_PART_BYTES)


@cache
def _get_shared_data_loader() -> Any:
    """Return botocore's service description loader, which all clients share.

    Parsing the descriptions takes 0.2 s of CPU for each new loader, and stalls the event loop.
    """
    return Session().get_component("data_loader")


def _compute_content_md5(data: IO[bytes]) -> str:
    """Return the Content-MD5 header value (RFC 1864) for `data`.

    Buckets with Object Lock require a checksum, and all stores support this one.
    """
    checksum = hashlib.md5(usedforsecurity=False)
    data.seek(0)
    while piece := data.read(_MIB):
        checksum.update(piece)
    data.seek(0)
    return b64encode(checksum.digest()).decode()


def _make_upload_arguments(data: IO[bytes]) -> dict[str, Any]:
    """Return the request arguments for uploading `data` as a file object, with its checksum.

    A file object is sent in small writes. A single large write would have to finish within the timeout, even on a slow
    link.
    """
    return {"Body": data, "ContentMD5": _compute_content_md5(data)}


def _add_content_md5_header(request: Any, **_: Any) -> None:
    """Add Content-MD5 to a DeleteObjects request. botocore sends only a CRC, but many stores still require MD5."""
    del request.headers["Content-MD5"]
    request.headers["Content-MD5"] = _compute_content_md5(io.BytesIO(request.body))


def _drop_expect_header(request: Any, **_: Any) -> None:
    """Remove `Expect: 100-continue` for a small body, since the extra round trip costs more than sending it."""
    if isinstance(request.body, io.BytesIO) and len(request.body.getvalue()) <= _SMALL_BODY_BYTES:
        del request.headers["Expect"]


def _spool_to_disk(buffer: IO[bytes], data: bytes) -> IO[bytes]:
    """Append `data` to `buffer`, first moving an in-memory buffer to a temporary file. Return the file."""
    try:
        if isinstance(memory := buffer, io.BytesIO):
            buffer = tempfile.TemporaryFile(dir=_SPOOL_DIRECTORY if os.access(_SPOOL_DIRECTORY, os.W_OK) else None)  # noqa: SIM115
            buffer.write(memory.getvalue())
        buffer.write(data)
    except OSError as error:
        buffer.close()
        raise StoreError(f"a part of the upload cannot be buffered in {_SPOOL_DIRECTORY}: {error.strerror}") from error
    return buffer


def _is_transient_error(status: int, code: str) -> bool:
    is_server_error = status >= _SERVER_ERRORS and status not in _PERMANENT_STATUSES
    return is_server_error or status in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES


class _Connection:
    """The botocore client shared by a store's folders, and the addressing style that the server accepts."""

    def __init__(self, style: str, has_worked: bool) -> None:
        self.style, self.has_worked = style, has_worked
        self.client: Any = None
        self.lock = threading.Lock()
        self.threads = trio.CapacityLimiter(MAX_CONNECTIONS)
        """A separate thread limit, so that a hanging store cannot exhaust the daemon's worker threads."""


class S3Store:
    """A BackupStore in an S3 bucket. Incomplete multipart uploads are not objects, so they never look like backups.

    Args:
        expected_bytes: the approximate size of the backups to write; overestimate if unsure.
        resolve: if given, requests go only to the addresses that it returns.
        has_worked: whether the endpoint is known to work. Until it is, connection failures are retried only briefly.
    """

    def __init__(
        self,
        target: S3Target,
        secret_key: str | None,
        schedule: str,
        expected_bytes: int = 0,
        *,
        resolve: Resolve | None = None,
        has_worked: bool = False,
    ) -> None:
        self._resolve = resolve
        self._target = target
        self._secret_key = secret_key
        prefix = target.prefix if not target.prefix or target.prefix.endswith("/") else target.prefix + "/"
        self._prefix = f"{prefix}{schedule}/" if schedule else prefix
        self._part_bytes = choose_part_size_bytes(expected_bytes)
        # Many stores have no host names for their buckets.
        has_default_path = target.addressing_style == "auto" and target.endpoint is not None
        self._connection = _Connection("path" if has_default_path else target.addressing_style, has_worked)

    def open_folder(self, path: str, expected_bytes: int = 0) -> S3Store:
        """Return the store for a subfolder, sharing this store's connections."""
        folder = copy.copy(self)
        folder._prefix += f"{path}/" if path else ""
        folder._part_bytes = choose_part_size_bytes(expected_bytes)
        return folder

    @property
    def _location_description(self) -> str:
        return f"bucket {self._target.bucket!r} at {self._target.endpoint or 'AWS'}"

    async def stored(self) -> list[StoredBackup]:
        return (await self._list_objects_and_folders(Delimiter="/"))[0]

    async def list_nested(self) -> list[StoredBackup]:
        """List the objects in the direct subfolders, named by their relative paths."""
        return [each for each in (await self._list_objects_and_folders())[0] if each.name.count("/") == 1]

    async def list_folders(self) -> list[str]:
        return (await self._list_objects_and_folders(Delimiter="/"))[1]

    async def _list_objects_and_folders(self, **options: str) -> tuple[list[StoredBackup], list[str]]:
        """List all objects and folders. An incomplete listing is an error, because pruning relies on listings."""
        objects, folders, start = list[StoredBackup](), list[str](), len(self._prefix)
        position, tried = dict[str, str](), set[str]()
        while True:
            page = await self._call_with_retries(self._list_page, options | position)
            keys = [item["Key"] for item in page.get("Contents", ())]
            prefixes = [item["Prefix"] for item in page.get("CommonPrefixes", ())]
            objects += [StoredBackup(item["Key"][start:], item["Size"]) for item in page.get("Contents", ())]
            folders += [each[start:-1] for each in prefixes]
            if not page.get("IsTruncated"):
                return objects, list(dict.fromkeys(folders))
            # Some stores send no continuation token. Then resume after the last key, or after all keys in the last
            # folder.
            last = max([*keys, *(f"{each}\U0010ffff" for each in prefixes)], default="")
            token = page.get("NextContinuationToken")
            if not (token or last) or (token or last) in tried:
                raise StoreError(
                    f"{self._location_description}: the listing of {self._prefix!r} is truncated and"
                    " cannot be continued"
                )
            tried.add(token or last)
            position = {"ContinuationToken": token} if token else {"StartAfter": last}

    def _list_page(self, options: dict[str, str]) -> dict[str, Any]:
        page: dict[str, Any] = self._client().list_objects_v2(
            Bucket=self._target.bucket, Prefix=self._prefix, **options
        )
        return page

    async def is_versioned(self, name: str) -> bool:
        """Return whether the bucket keeps deleted and overwritten objects. `name` is an object in this folder."""
        return await self._call_with_retries(self._is_versioned, self._prefix + name)

    def _is_versioned(self, key: str) -> bool:
        client, bucket = self._client(), self._target.bucket
        try:
            return bool(client.get_bucket_versioning(Bucket=bucket).get("Status") == "Enabled")
        except ClientError:
            # Access keys limited to objects often lack permission to read the bucket's settings.
            return bool(client.head_object(Bucket=bucket, Key=key).get("VersionId", "null") != "null")

    async def create_folder(self) -> None:
        """Do nothing, because a folder in S3 is only a key prefix."""

    async def clear(self, names: Sequence[str], is_own: Callable[[str], bool]) -> None:
        """Abort incomplete uploads. Without permission to list or abort them, leave that to a lifecycle rule."""
        await self._call_with_retries(self._abort_incomplete_uploads, names, is_own)

    def _abort_incomplete_uploads(self, names: Sequence[str], is_own: Callable[[str], bool]) -> None:
        listing = self._client().get_paginator("list_multipart_uploads")
        # MinIO matches the prefix only against whole keys, so ask for each name too.
        for prefix in (self._prefix, *(self._prefix + name for name in names)):
            try:
                for page in listing.paginate(Bucket=self._target.bucket, Prefix=prefix):
                    for upload in page.get("Uploads", ()):
                        if is_own(upload["Key"].removeprefix(self._prefix)):
                            self._send_abort_upload_request(upload["Key"], upload["UploadId"])
            except ClientError as error:
                if error.response["Error"]["Code"] not in _CANNOT_ABORT:
                    raise
                log.info("backup_parts_left", key=prefix, reason=str(error))
                return

    async def clear_nested_leftovers(self) -> None:
        """Abort all incomplete uploads in this folder and its subfolders."""
        await self.clear([], lambda _name: True)

    async def write(self, name: str, pieces: AsyncIterator[bytes]) -> int:
        key = self._prefix + name
        size, count, upload_id = 0, 0, ""
        parts: dict[int, dict[str, Any]] = {}
        is_spooled = self._part_bytes > MIN_PART_BYTES
        spare_buffers = trio.Semaphore(1 if is_spooled else _BUFFERED_PARTS - 1)
        buffers: list[IO[bytes]] = [io.BytesIO()]

        async def append(data: bytes) -> None:
            if is_spooled and buffers[-1].tell() + len(data) > MIN_PART_BYTES:
                buffers[-1] = await trio.to_thread.run_sync(_spool_to_disk, buffers[-1], data)
            else:
                buffers[-1].write(data)

        async def send(number: int, data: IO[bytes]) -> None:
            parts[number] = await self._call_with_retries(self._upload_part, key, upload_id, number, data)
            # botocore's reference cycles would keep the memory until the next garbage collection.
            data.close()
            spare_buffers.release()

        try:
            async with open_first_error_nursery() as nursery:
                async for piece in pieces:
                    size += len(piece)
                    while len(piece) > (room := self._part_bytes - buffers[-1].tell()):
                        if (count := count + 1) == MAX_PARTS:
                            raise StoreError(f"the volume grew to over {size >> 30} GiB while it was read: try again")
                        upload_id = upload_id or await self._call_with_retries(self._create_multipart_upload, key)
                        await append(piece[:room])
                        nursery.start_soon(send, count, buffers[-1])
                        buffers.append(io.BytesIO())
                        piece = piece[room:]
                        await spare_buffers.acquire()
                    await append(piece)
                if upload_id:
                    await send(count + 1, buffers[-1])
            if upload_id:
                ordered = [parts[number] for number in sorted(parts)]
                await self._call_with_retries(self._complete_multipart_upload, key, upload_id, ordered, size)
            else:
                await self._call_with_retries(self._put_object, key, buffers[-1])
            await self._call_with_retries(self._verify_upload, key, size)
        except BaseException:
            if upload_id:
                await self._try_abort_upload(key, upload_id)
            raise
        finally:
            for each in buffers:
                each.close()
        return size

    async def put(self, name: str, data: bytes) -> None:
        """Store an object with one request, without copying it."""
        with io.BytesIO(data) as body:
            await self._call_with_retries(self._put_object, self._prefix + name, body)
        await self._call_with_retries(self._verify_upload, self._prefix + name, len(data))

    def _create_multipart_upload(self, key: str) -> str:
        return str(self._client().create_multipart_upload(Bucket=self._target.bucket, Key=key)["UploadId"])

    def _upload_part(self, key: str, upload_id: str, number: int, data: IO[bytes]) -> dict[str, Any]:
        answer = self._client().upload_part(
            Bucket=self._target.bucket, Key=key, UploadId=upload_id, PartNumber=number, **_make_upload_arguments(data)
        )
        return {"ETag": answer["ETag"], "PartNumber": number}

    def _put_object(self, key: str, data: IO[bytes]) -> None:
        self._client().put_object(Bucket=self._target.bucket, Key=key, **_make_upload_arguments(data))

    def _complete_multipart_upload(self, key: str, upload_id: str, parts: list[dict[str, Any]], size: int) -> None:
        client, bucket = self._client(), self._target.bucket
        try:
            client.complete_multipart_upload(
                Bucket=bucket, Key=key, UploadId=upload_id, MultipartUpload={"Parts": parts}
            )
        except ClientError as error:
            # The response to an earlier attempt may have been lost.
            is_gone = error.response.get("Error", {}).get("Code") == "NoSuchUpload"
            if not is_gone or client.head_object(Bucket=bucket, Key=key)["ContentLength"] != size:
                raise

    def _verify_upload(self, key: str, size: int) -> None:
        """Verify that the uploaded object exists with the expected size.

        botocore accepts any 200 response as success, even from the web server at a wrong endpoint.
        """
        try:
            found = self._client().head_object(Bucket=self._target.bucket, Key=key)["ContentLength"]
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] == _FORBIDDEN:
                return  # The access key may write, but not read.
            raise
        if found != size:
            raise StoreError(f"{self._location_description}: it accepted {size} bytes as {key!r}, and has {found}")

    def _send_abort_upload_request(self, key: str, upload_id: str) -> None:
        self._client().abort_multipart_upload(Bucket=self._target.bucket, Key=key, UploadId=upload_id)

    async def _try_abort_upload(self, key: str, upload_id: str) -> None:
        """Abort an upload after a failure. If that fails too, the next backup's `clear` removes the parts."""
        with trio.move_on_after(ABORT_TIMEOUT_S, shield=True):
            try:
                await self._call_with_retries(self._send_abort_upload_request, key, upload_id)
            except StoreError as error:
                log.warning("backup_parts_left", key=key, reason=str(error))

    async def remove(self, name: str) -> None:
        await self._call_with_retries(
            lambda: self._client().delete_object(Bucket=self._target.bucket, Key=self._prefix + name)
        )

    async def remove_many(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), _MAX_DELETED_KEYS):
            batch = names[start : start + _MAX_DELETED_KEYS]
            if not await self._call_with_retries(self._remove_batch, batch):
                for name in batch:
                    await self.remove(name)

    def _remove_batch(self, names: Sequence[str]) -> bool:
        """Delete objects in one request, or return False if the store rejects it.

        Not all stores implement batch deletion, and their errors differ.
        """
        keys = {"Objects": [{"Key": self._prefix + name} for name in names], "Quiet": True}
        try:
            response = self._client().delete_objects(Bucket=self._target.bucket, Delete=keys)
        except ClientError as error:
            log.info("batch_deletion_rejected", bucket=self._target.bucket, reason=str(error))
            return False
        if failed := next((each for each in response.get("Errors", ()) if each.get("Code") != "NoSuchKey"), None):
            kind = StoreUnavailable if failed.get("Code") in _TRANSIENT_CODES else StoreError
            kind = DeletionRefused if failed.get("Code") in _CANNOT_DELETE else kind
            reason = f"{failed.get('Code', '?')}: {failed.get('Message', '')}"
            raise kind(f"{self._location_description}: {failed.get('Key')!r} was not deleted: {reason}")
        return True

    @asynccontextmanager
    async def read(self, name: str) -> AsyncIterator[AsyncIterator[bytes]]:
        key = self._prefix + name
        answer = await self._call_with_retries(self._get_object, key, {})
        try:
            async with aclosing(self._read_chunks(key, answer)) as pieces:
                yield pieces
        finally:
            answer["Body"].close()

    def _get_object(self, key: str, part: dict[str, str]) -> dict[str, Any]:
        answer: dict[str, Any] = self._client().get_object(Bucket=self._target.bucket, Key=key, **part)
        return answer

    async def _read_chunks(self, key: str, answer: dict[str, Any]) -> AsyncGenerator[bytes]:
        """Stream an object's body, resuming with a range request if the connection breaks.

        Reading a large backup can take hours.
        """
        body, done, failures, backoff = answer["Body"], 0, 0, Backoff()
        try:
            while done < answer["ContentLength"]:
                try:
                    piece = await self._call_once_in_thread(body.read, _READ_BYTES)
                except StoreError as error:
                    if (failures := failures + 1) >= ATTEMPTS:
                        await backoff.sleep_or_raise(error)
                    log.info("backup_read_again", key=key, from_byte=done, reason=str(error))
                    body.close()
                    rest = await self._call_with_retries(
                        self._get_object, key, {"Range": f"bytes={done}-", "IfMatch": answer["ETag"]}
                    )
                    body = rest["Body"]
                    if rest["ResponseMetadata"]["HTTPStatusCode"] != _PARTIAL_CONTENT:
                        raise
                    continue
                if not piece:
                    return
                done, failures, backoff = done + len(piece), 0, Backoff()
                yield piece
        finally:
            body.close()

    async def read_range(self, name: str, start: int, size: int) -> bytes:
        """Return `size` bytes from offset `start`, or fewer at the end of the object. Raises ObjectMissing."""
        return await self._call_with_retries(self._read_range, self._prefix + name, start, size) if size else b""

    def _read_range(self, key: str, start: int, size: int) -> bytes:
        try:
            answer = self._get_object(key, {"Range": f"bytes={start}-{start + size - 1}"})
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] == _BEYOND_END:
                return b""
            raise
        with closing(answer["Body"]) as body:
            data: bytes = body.read()
        # A server may ignore the range.
        return data if answer["ResponseMetadata"]["HTTPStatusCode"] == _PARTIAL_CONTENT else data[start : start + size]

    def _client(self) -> Any:
        with self._connection.lock:
            if self._connection.client is None:
                self._connection.client = self._create_client()
            return self._connection.client

    def _create_client(self) -> Any:
        target, session = self._target, Session()
        session.register_component("data_loader", _get_shared_data_loader())
        # Timestamps in responses are unused, and parsing them would take most of a listing's CPU time.
        session.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=str)
        try:
            client = session.create_client(
                "s3",
                region_name=target.region,
                endpoint_url=target.endpoint,
                aws_access_key_id=target.access_key_id,
                aws_secret_access_key=self._secret_key,
                verify=provide_combined_ca_bundle(os.environ.get("AWS_CA_BUNDLE")),
                config=Config(
                    connect_timeout=CONNECT_TIMEOUT_S,
                    read_timeout=READ_TIMEOUT_S,
                    max_pool_connections=MAX_CONNECTIONS,
                    retries={"total_max_attempts": ATTEMPTS, "mode": "standard"},
                    s3={"addressing_style": self._connection.style},
                    # Many other stores do not support the newer checksums.
                    request_checksum_calculation="when_required",
                    response_checksum_validation="when_required",
                ),
            )
        except ValueError as error:
            raise StoreError(f"the target's endpoint or region cannot be used: {error}") from error
        client.meta.events.register("before-sign.s3.DeleteObjects", _add_content_md5_header)
        client.meta.events.register("before-sign.s3.PutObject", _drop_expect_header)
        if self._resolve is not None:
            pin_addresses(client, self._resolve)
        return client

    async def _call_with_retries[T](self, work: Callable[..., T], *arguments: Any) -> T:
        backoff = Backoff()
        while True:
            try:
                return await self._call_once_in_thread(work, *arguments)
            except StoreError as error:
                await backoff.sleep_or_raise(error)

    async def _call_once_in_thread[T](self, work: Callable[..., T], *arguments: Any) -> T:
        def run() -> T:
            with self._translate_store_errors():
                result = self._run_with_addressing_fallback(work, *arguments)
            self._connection.has_worked = True
            return result

        # On cancellation, do not wait for an unresponsive store. The abandoned request does no harm.
        return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=self._connection.threads)

    def _run_with_addressing_fallback[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Run `work`, retrying with virtual-hosted addressing if the store rejects path-style addressing."""
        style = self._connection.style
        try:
            return work(*arguments)
        except ClientError as error:
            may_change = self._target.addressing_style == "auto" and style == "path"
            if not may_change or error.response.get("Error", {}).get("Code") not in _NEEDS_VIRTUAL_HOST:
                raise
        with self._connection.lock:
            if self._connection.style == style:
                self._connection.client.close()
                self._connection.style, self._connection.client = "virtual", None
        return work(*arguments)

    @contextmanager
    def _translate_store_errors(self) -> Iterator[None]:
        where = self._location_description
        try:
            yield
        except exceptions.ClientError as error:
            answer, status = error.response.get("Error", {}), error.response["ResponseMetadata"]["HTTPStatusCode"]
            code = answer.get("Code", "?")
            # A response to HEAD has no body, so a RequestTimeout shows only as its status.
            may_be_timeout = (error.operation_name, status) == ("HeadObject", HTTPStatus.BAD_REQUEST)
            kind = StoreUnavailable if may_be_timeout or _is_transient_error(status, code) else StoreError
            if error.operation_name == "DeleteObject" and (status == _FORBIDDEN or code in _CANNOT_DELETE):
                kind = DeletionRefused
            elif error.operation_name == "GetObject" and kind is StoreError:
                kind = ObjectUnreadable
            elif error.operation_name == "GetObject" and status >= _SERVER_ERRORS and code != "SlowDown":
                kind = ReadFailed
            raise (ObjectMissing if code == "NoSuchKey" else kind)(
                f"{where}: {error.operation_name} failed with {code}: {answer.get('Message', '')}"
            ) from error
        except (
            exceptions.ConnectionError,
            exceptions.HTTPClientError,
            exceptions.IncompleteReadError,
            ResponseParserError,
            URLLib3SSLError,
            OSError,
        ) as error:
            raise (StoreUnavailable if self._connection.has_worked else StoreError)(f"{where}: {error}") from error
        except (exceptions.BotoCoreError, httpx2.ConnectError) as error:
            raise StoreError(f"{where}: {error}") from error

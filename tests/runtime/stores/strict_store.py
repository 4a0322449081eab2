"""moto's S3 store behind a filter that rejects what AWS, Cloudflare and MinIO reject.

Sources: AWS's PutObject and UploadPart ("Content-MD5 OR x-amz-checksum- HTTP header is required for Put Part requests
with Object Lock parameters"); Cloudflare's "Multipart upload"; github.com/minio/minio/issues/20989.
"""

import base64
import hashlib
import io
from collections.abc import Iterable
from typing import Any
from urllib.parse import parse_qs


class StrictStore:
    """A WSGI application, served at `url`. `parts` has the numbers and sizes of all uploaded parts.

    With `path_error`, it answers with this code unless the bucket is in the host name, below ``s3.test``.
    """

    def __init__(self, store: Any) -> None:
        self._store = store
        self._open: dict[str, str] = {}
        self._sizes: dict[str, dict[int, int]] = {}
        self.may_list_uploads = True
        self.deletes_batches = True
        self.deletions = 0
        self.parts: list[tuple[int, int]] = []
        self.url = ""
        self.path_error = ""

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
        environ["wsgi.input"] = io.BytesIO(body)
        bucket, is_virtual, _ = environ["HTTP_HOST"].partition(".s3.test")
        environ["HTTP_HOST"] = self.url.removeprefix("http://")
        if is_virtual:
            for name in ("PATH_INFO", "RAW_URI", "REQUEST_URI"):
                environ[name] = f"/{bucket}{environ[name]}"
        problem = self._problem(environ, body)
        if self.path_error and not is_virtual:
            problem = 403, self.path_error, "Please use virtual hosted style to access."
        if problem is None:
            return self._store(environ, start_response)  # type: ignore[no-any-return]
        status, code, message = problem
        start_response(f"{status} {code}", [("Content-Type", "application/xml")])
        return [f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode()]

    def _problem(self, environ: dict[str, Any], body: bytes) -> tuple[int, str, str] | None:
        method, key = environ["REQUEST_METHOD"], environ["PATH_INFO"]
        query = {name: values[0] for name, values in parse_qs(environ["QUERY_STRING"], keep_blank_values=True).items()}
        upload = query.get("uploadId", "")
        if method == "PUT" and key.count("/") > 1:
            md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
            if environ.get("HTTP_CONTENT_MD5") != md5:
                return 400, "InvalidRequest", "Content-MD5 OR x-amz-checksum- HTTP header is required"
            if upload:
                self._sizes.setdefault(upload, {})[int(query["partNumber"])] = len(body)
                self.parts.append((int(query["partNumber"]), len(body)))
        self.deletions += method == "DELETE" or "delete" in query
        if "delete" in query and not self.deletes_batches:
            return 501, "NotImplemented", "A header or query you provided requested a function that is not implemented."
        if (
            "delete" in query
            and environ.get("HTTP_CONTENT_MD5") != base64.b64encode(hashlib.md5(body).digest()).decode()
        ):
            return 400, "MissingContentMD5", "Missing required header for this request: Content-Md5."
        if method == "POST" and upload:
            *sizes, last = [size for _, size in sorted(self._sizes[upload].items())]
            if len({*sizes}) > 1 or any(last > size for size in sizes):
                return 400, "InvalidPart", "All non-trailing parts must have the same length."
        if method == "GET" and "uploads" in query:
            if not self.may_list_uploads:
                return 403, "AccessDenied", "Access Denied"
            if query.get("prefix", "").endswith("/"):
                # MinIO matches the prefix against whole keys, and no key ends with a slash.
                environ["QUERY_STRING"] += "-no-such-key"
        return None

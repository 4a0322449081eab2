"""A small S3 server that fails on request. Its one bucket is a directory, and it has no multipart uploads."""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

from consensus.model.backup import S3Target

FAULTS = ("503 SlowDown", "500 InternalError", "429 TooManyRequests", "400 RequestTimeout", "522 ", "reset", "cut")
"""Transient ones. `reset` closes the connection instead of responding, and `cut` in the middle of the response."""


class FaultyS3(ThreadingHTTPServer):
    """`choose_fault` gets the method of each request, and returns a status with an error code, one of FAULTS, or ""."""

    request_queue_size = 64

    def __init__(self, root: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.root, self.received_bytes = root, 0
        self.choose_fault: Callable[[str], str] = lambda _method: ""
        self.is_locked = False
        """Whether it refuses to delete and overwrite objects, like a bucket lock of Cloudflare R2."""
        self.unreadable: dict[str, str] = {}
        """The status and error code with which downloads fail, by the last part of the key."""
        self.refused: list[str] = []
        self.page_size, self.sends_tokens, self.knows_start_after = 1000, True, True
        self.target = S3Target(bucket="backups", endpoint=f"http://127.0.0.1:{self.server_port}", access_key_id="id")

    def handle_error(self, request: object, client_address: object) -> None:
        if not isinstance(sys.exception(), ConnectionError):
            raise

    def list_page(self, query: dict[str, str]) -> bytes:
        prefix, entries = query.get("prefix", ""), dict[str, str]()
        after = query.get("continuation-token") or (query.get("start-after", "") if self.knows_start_after else "")
        files = {str(each.relative_to(self.root)): each for each in (self.root / prefix).rglob("*") if each.is_file()}
        for key in sorted(each for each in files if each > after and not each.endswith("~")):
            folder, is_nested, _ = key.removeprefix(prefix).partition("/")
            if is_nested and query.get("delimiter"):
                entry = f"<CommonPrefixes><Prefix>{escape(prefix + folder)}/</Prefix></CommonPrefixes>"
                entries[f"{prefix}{folder}/~"] = entry
            else:
                entries[key] = f"<Contents><Key>{escape(key)}</Key><Size>{files[key].stat().st_size}</Size></Contents>"
        page = list(entries)[: self.page_size]
        parts = [entries[each] for each in page]
        if len(entries) > len(page):
            token = f"<NextContinuationToken>{escape(page[-1])}</NextContinuationToken>"
            parts += ["<IsTruncated>true</IsTruncated>", token * self.sends_tokens]
        return f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: FaultyS3

    def handle_expect_100(self) -> bool:
        """A server that is down reads no body."""
        self._fault = self.server.choose_fault(self.command)
        self.close_connection = self._fault == "down"
        return not self.close_connection and super().handle_expect_100()

    def do_GET(self) -> None:
        fault = self._fault if "Expect" in self.headers else self.server.choose_fault(self.command)
        body = self.rfile.read(size := int(self.headers.get("Content-Length", 0)))
        self.server.received_bytes += len(body)
        if fault in ("reset", "down") or len(body) < size:
            self.close_connection = True
            return
        status, _, code = fault.partition(" ")
        status, data = (status, _encode_error(code)) if status.isdigit() else self._serve(body)
        if fault == "cut" and (not data or self.command == "HEAD"):
            self.close_connection = True
            return
        self.send_response(int(status))
        self.send_header("Content-Length", str(len(data)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data[: len(data) // 2] if fault == "cut" else data)
        self.close_connection |= fault == "cut"

    do_PUT = do_HEAD = do_DELETE = do_POST = do_GET

    def _serve(self, body: bytes) -> tuple[str, bytes]:
        url = urlsplit(self.path)
        query, key = dict(parse_qsl(url.query, keep_blank_values=True)), unquote(url.path)[len("/backups/") :]
        path = self.server.root / key
        if "list-type" in query:
            return "200", self.server.list_page(query)
        if query:
            return "501", _encode_error("NotImplemented")
        if self.server.is_locked and self.command in ("PUT", "DELETE") and path.exists():
            self.server.refused.append(key)
            return "403", _encode_error("ObjectLockedByBucketPolicy")
        if self.command == "PUT":
            path.parent.mkdir(parents=True, exist_ok=True)
            (unfinished := path.with_name(f"{threading.get_ident()}~")).write_bytes(body)
            unfinished.rename(path)
        elif self.command == "DELETE":
            path.unlink(missing_ok=True)
        elif not path.is_file():
            return "404", _encode_error("NoSuchKey")
        elif self.command == "GET" and (fault := self.server.unreadable.get(path.name)):
            return fault.split()[0], _encode_error(fault.split()[1])
        elif "Range" not in self.headers:
            return "200", path.read_bytes()
        else:
            first, last = self.headers["Range"].removeprefix("bytes=").split("-")
            with path.open("rb") as file:
                file.seek(int(first))
                data = file.read(int(last) + 1 - int(first) if last else -1)
            return ("206", data) if data else ("416", _encode_error("InvalidRange"))
        return "200", b""

    def log_message(self, format: str, *args: object) -> None:
        pass


def _encode_error(code: str) -> bytes:
    return f"<Error><Code>{code}</Code></Error>".encode() if code else b"<html><p>The proxy's own page"


@contextmanager
def serve_faulty_s3(root: Path) -> Iterator[FaultyS3]:
    root.mkdir(exist_ok=True)
    with FaultyS3(root) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()

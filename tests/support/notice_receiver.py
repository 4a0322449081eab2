"""A server for the notices about runs of pipelines, which answers as the API documentation of the git servers says."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, Self

from consensus.encoding.webhook_signature import sign_github_webhook

COMMIT = "1" * 40
REPOSITORY = "https://git.example.com/team/group/web.git"
_STATES = {
    "github": ("error", "failure", "pending", "success"),
    "gitea": ("error", "failure", "pending", "success", "warning"),
    "gitlab": ("pending", "running", "success", "failed", "canceled", "skipped"),
}
_PATHS = {
    "github": f"/repos/group/web/statuses/{COMMIT}",
    "gitea": f"/repos/group/web/statuses/{COMMIT}",
    "gitlab": f"/projects/team%2Fgroup%2Fweb/statuses/{COMMIT}",
}


class Receiver:
    """Takes webhooks that are signed with ``key`` at ``/hook``, and statuses of commits below ``/github``,
    ``/gitea`` and ``/gitlab``.

    `refusals`: the next answers, as status codes.
    """

    def __init__(self) -> None:
        self.taken: list[tuple[str, dict[str, Any]]] = []
        self.refusals: list[int] = []
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                data = self.rfile.read(int(self.headers["Content-Length"]))
                code = receiver.refusals.pop(0) if receiver.refusals else receiver.choose_status(self, data)
                self.send_response(code)
                self.send_header("Content-Length", "0")
                self.end_headers()
                if code < 300:
                    receiver.taken.append((self.path, json.loads(data)))

            def log_message(self, format: str, *args: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._server.server_close()

    @staticmethod
    def choose_status(request: BaseHTTPRequestHandler, data: bytes) -> int:
        kind = request.path.split("/")[1]
        if kind == "hook":
            return (
                204 if request.headers["X-Hub-Signature-256"] == f"sha256={sign_github_webhook('key', data)}" else 401
            )
        body, login = json.loads(data), request.headers["Authorization"]
        expected = "token t0ken" if kind == "gitea" else "Bearer t0ken"
        if login != expected or not request.headers["User-Agent"]:
            return 401
        if request.path != f"/{kind}{_PATHS[kind]}":
            return 404
        known = {"state", "description", "target_url", *(("name", "ref") if kind == "gitlab" else ("context",))}
        return 201 if body["state"] in _STATES[kind] and set(body) <= known else 422

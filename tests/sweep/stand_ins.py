"""The servers that the daemon sends to and fetches from, all on loopback of the sealed host."""

import io
import json
import socket
import ssl
import tarfile
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.hivemind.cloud.servers import served
from tests.hivemind.cloud.test_hetzner import Servers
from tests.support.git_server import GitServer
from tests.support.openid_provider import OpenIdProvider, run_provider
from tests.support.smtp_server import SmtpServer
from tests.sweep.sealed_host import IMAGE

LOGIN = "ann:secret"
TEMPLATE = f"""services:
  web:
    image: {IMAGE}
    command: [sleep, "600"]
    environment: [SERVICE_URL_WEB_80, A=$SERVICE_PASSWORD_A, "B=${{B:-b}}"]
    volumes: ["data:/data"]
"""
DOCKERFILE = f'FROM {IMAGE}\nSTOPSIGNAL SIGKILL\nCMD ["sleep", "9999"]\n'
_INDEX = {"apiVersion": "v1", "entries": {"shop": [{"name": "shop", "version": "1.0.0", "urls": ["shop.tgz"]}]}}
_CHART = {
    "shop/Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}",
    "shop/values.yaml": "objects: []",
    "shop/templates/all.yaml": "{{ range .Values.objects }}\n---\n{{ toYaml . }}\n{{ end }}",
}


def archive(files: Mapping[str, str], *, compressed: bool = False) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz" if compressed else "w") as tar:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text.encode())
            tar.addfile(entry, io.BytesIO(text.encode()))
    return data.getvalue()


def chart() -> bytes:
    """A Helm chart whose manifests are its value `objects`."""
    return archive(_CHART, compressed=True)


@dataclass(frozen=True)
class FakeServers:
    """
    Attributes:
        http: the URL of a server that takes everything: alerts, logs, traces and backups. It also has `chart`.
        smtp: HOST:PORT of a mail server that asks for LOGIN.
        git, cloud, syslog: URLs.
        commit: the only one of the repository.
        certificate: the file with the certificate of the servers that use TLS.
        asked: how often `http` was asked for each path.
    """

    http: str
    smtp: str
    git: str
    commit: str
    cloud: str
    syslog: str
    certificate: Path
    asked: Counter[str]
    openid: OpenIdProvider


@contextmanager
def stand_ins(folder: Path) -> Iterator[FakeServers]:
    asked: Counter[str] = Counter()
    with GitServer(folder) as git, ThreadingHTTPServer(("127.0.0.1", 0), _handler(asked)) as http:
        commit = git.push("Begin", {"Dockerfile": DOCKERFILE, "book.yaml": TEMPLATE})
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(git.certificate, folder / "key.pem")
        threading.Thread(target=http.serve_forever, daemon=True).start()
        with (
            SmtpServer(context, LOGIN) as smtp,
            served(Servers(), "127.0.0.1") as cloud,
            run_provider() as openid,
            socket.socket(type=socket.SOCK_DGRAM) as syslog,
        ):
            syslog.bind(("127.0.0.1", 0))
            yield FakeServers(
                http=f"http://127.0.0.1:{http.server_port}",
                smtp=f"127.0.0.1:{smtp.port}",
                git=git.url,
                commit=commit,
                cloud=cloud,
                syslog=f"syslog://127.0.0.1:{syslog.getsockname()[1]}",
                certificate=git.certificate,
                asked=asked,
                openid=openid,
            )
        http.shutdown()


def _handler(asked: Counter[str]) -> type[BaseHTTPRequestHandler]:
    answers = {"/index.yaml": json.dumps(_INDEX).encode(), "/shop.tgz": chart(), "/_bulk": b'{"errors": false}'}

    class Handler(BaseHTTPRequestHandler):
        def _answer(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            path = self.path.partition("?")[0]
            asked[path] += 1
            content = answers.get(path, b"<ListBucketResult/>" if path.startswith("/backups") else b"{}")
            self.send_response(200)
            self.send_header("Content-Length", str(len(content)))
            self.send_header("ETag", '"0"')
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _answer

        def log_message(self, format: str, *args: object) -> None:
            pass

    return Handler

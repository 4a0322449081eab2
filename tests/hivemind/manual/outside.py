"""The servers outside of the cluster that the pages name: Helm charts, manifests, logs, traces, mail and S3.

    with outside(folder) as words:
        words["https://charts.bitnami.com/bitnami"]  # the address here

Daemons trust them if SSL_CERT_FILE is `certificate` in `folder`.
"""

import io
import json
import logging
import ssl
import tarfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.git_server import GitServer, write_certificate
from tests.support.registry import Registry
from tests.support.smtp_server import SmtpServer

MAKE_CERTIFICATE = """openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=shop \
    -addext subjectAltName=DNS:shop.example.com -keyout privkey.pem -out fullchain.pem 2> /dev/null"""
"""The files that readers have who bought a certificate."""
CERTIFICATE = GitServer.CERTIFICATE
_KEY = "key.pem"
_CHART_TYPE = "application/vnd.cncf.helm.chart.content.v1.tar+gzip"
_CHART = {
    "Chart.yaml": "{apiVersion: v2, name: wordpress, version: 27.1.0, description: A blog}",
    "values.yaml": "replicaCount: 1",
    "templates/all.yaml": """
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ .Release.Name }}}
spec:
  replicas: {{ .Values.replicaCount }}
  template:
    metadata: {labels: {app: {{ .Release.Name }}}}
    spec: {containers: [{name: web, image: nginx}]}
""",
}
_ENTRY = {"version": "27.1.0", "urls": ["wordpress.tgz"]}
_DEPLOYMENT = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx-deployment}
spec:
  selector: {matchLabels: {app: nginx}}
  template:
    metadata: {labels: {app: nginx}}
    spec: {containers: [{name: nginx, image: nginx}]}
"""


@contextmanager
def outside(folder: Path, images: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """The addresses in the pages → those of these servers. `images` has the names of images in the same way."""
    if not (folder / _KEY).exists():
        write_certificate(folder / CERTIFICATE, folder / _KEY, "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / CERTIFICATE, folder / _KEY)
    login = "hivemind@example.com:PASSWORD"
    with (
        _web(images) as url,
        SmtpServer(context, login) as mail,
        serve_s3() as store,
        Registry() as registry,
    ):
        registry.push_artifact("bitnamicharts/wordpress:27.1.0", _CHART_TYPE, _archive(images), title="wordpress.tgz")
        yield {
            "oci://registry-1.docker.io": f"oci://{registry.host}",
            "https://ca.example.com": url,
            "https://charts.bitnami.com/bitnami": f"{url}/charts",
            "https://k8s.io/examples/application/deployment.yaml": f"{url}/deployment.yaml",
            "https://elasticsearch:9200": url,
            "http://jaeger:14268/api/traces": f"{url}/api/traces",
            "smtp.example.com:587": f"127.0.0.1:{mail.port}",
            "https://s3.example.com": store,
        }


@contextmanager
def _web(images: Mapping[str, str]) -> Iterator[str]:
    """Has files, and takes logs as Elasticsearch and traces as Jaeger."""
    files = {
        "/charts/index.yaml": json.dumps({"entries": {name: [_ENTRY] for name in ("wordpress", "nginx")}}).encode(),
        "/charts/wordpress.tgz": _archive(images),
        "/deployment.yaml": _replace_nginx_image(images, _DEPLOYMENT).encode(),
    }

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._respond(200 if self.path in files else 404, files.get(self.path, b""))

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            created = [{"create": {"status": 201}} for _ in body.splitlines()[::2]] if self.path == "/_bulk" else []
            self._respond(200, json.dumps({"errors": False, "items": created}).encode())

        def _respond(self, status: int, body: bytes) -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def _archive(images: Mapping[str, str]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as tar:
        for name, text in _CHART.items():
            content = _replace_nginx_image(images, text).encode()
            entry = tarfile.TarInfo(f"wordpress/{name}")
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return data.getvalue()


def _replace_nginx_image(images: Mapping[str, str], text: str) -> str:
    return text.replace("image: nginx", f"image: {images['nginx']}")


@contextmanager
def serve_s3(address: str = "127.0.0.1", *, keeps_objects: bool = False) -> Iterator[str]:
    """Serve a store with the bucket `backups` at an address of this machine, and yield its URL.

    All of a process's servers share their objects, so the bucket is emptied unless `keeps_objects` is set.
    """
    import boto3
    from moto.server import ThreadedMotoServer

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address=address, port=0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    url = f"http://{host}:{port}"
    login = {"aws_access_key_id": "id", "aws_secret_access_key": "secret"}
    bucket = boto3.resource("s3", endpoint_url=url, region_name="us-east-1", **login).create_bucket(Bucket="backups")
    if not keeps_objects:
        bucket.objects.delete()
    yield url
    server.stop()

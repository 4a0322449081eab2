"""A repository with the chart that the API reference installs."""

import io
import tarfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

_FILES = {
    "Chart.yaml": "{apiVersion: v2, name: nginx, version: 9.5.0}",
    "values.yaml": "{replicaCount: 1, service: {type: ClusterIP}}",
    "templates/settings.yaml": """
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ .Release.Name }}}
data: {replicas: {{ .Values.replicaCount | quote }}}
""",
}


@contextmanager
def chart_repository(folder: Path) -> Iterator[str]:
    """Serves the repository during the block. Yields its URL."""
    with tarfile.open(folder / "nginx-9.5.0.tgz", "w:gz") as tar:
        for name, text in _FILES.items():
            entry = tarfile.TarInfo(f"nginx/{name}")
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    (folder / "index.yaml").write_text(
        "apiVersion: v1\nentries:\n  nginx:\n  - version: 9.5.0\n    urls: [nginx-9.5.0.tgz]\n"
    )
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(folder))) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()

"""Tests installing, upgrading, rolling back and removing a Helm chart from an HTTP repository through the CLI."""

import io
import tarfile
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx2
import pytest

from tests.support.cli import command_line
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PORT = 18097
FILES = {
    "Chart.yaml": "{apiVersion: v2, name: hello, version: VERSION}",
    "values.yaml": "{replicas: 1, greeting: hello, broken: none}",
    "templates/NOTES.txt": "Version {{ .Chart.Version }} says {{ .Values.greeting }}.",
    "templates/all.yaml": """
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ .Release.Name }}}
spec:
  replicas: {{ .Values.replicas }}
  template:
    metadata: {labels: {app: {{ .Release.Name }}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: hivemind/whoami
          {{- if eq .Values.broken "web" }}
          command: [sh, -c, exit 1]
          {{- end }}
          env: [{name: GREETING, value: {{ .Values.greeting | quote }}}]
          ports: [{containerPort: 80}]
          volumeMounts: [{name: files, mountPath: /files}]
      volumes: [{name: files, projected: {sources: [{configMap: {name: page}}, {secret: {name: login}}]}}]
---
{kind: ConfigMap, metadata: {name: page}, data: {page.txt: "{{ .Values.greeting }}"}}
---
{kind: Secret, metadata: {name: login}, stringData: {password: secret}}
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}}
spec: {type: NodePort, selector: {app: {{ .Release.Name }}}, ports: [{port: 80, nodePort: 18097}]}
""",
    "templates/hooks.yaml": """
{{- range $event := list "pre-install" "post-upgrade" "test" }}
---
apiVersion: v1
kind: Pod
metadata: {name: {{ $event }}, annotations: {helm.sh/hook: {{ $event }}}}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: busybox
      command: [sh, -c, "echo {{ $event }} ran; test {{ $event }} != '{{ $.Values.broken }}'"]
{{- end }}
""",
}


def make_chart_archive(version: str) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as tar:
        for name, text in FILES.items():
            content = text.replace("VERSION", version).encode()
            entry = tarfile.TarInfo(f"hello/{name}")
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return data.getvalue()


@pytest.fixture
def repository(tmp_path: Path) -> Iterator[str]:
    """The URL of a repository with versions 1.0.0, 1.1.0 and a preview of 2.0.0."""
    index = "apiVersion: v1\nentries:\n  other:\n  - {version: 9.0.0}\n  hello:\n"
    for version in ("1.0.0", "1.1.0", "2.0.0-rc.1"):
        (tmp_path / f"hello-{version}.tgz").write_bytes(make_chart_archive(version))
        index += f"  - version: {version}\n    urls: [hello-{version}.tgz]\n"
    (tmp_path / "index.yaml").write_text(f"{index}  zebra:\n  - {{version: 1.0.0}}\n")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=str(tmp_path))) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def test_a_helm_release_is_installed_upgraded_rolled_back_and_deleted(
    three: SimulatedCluster, repository: str, tmp_path: Path
) -> None:
    def run(*arguments: str, exit_code: int = 0) -> str:
        done = command_line(three, 2)("helm", *arguments)
        assert done.exit_code == exit_code, done.output
        return done.output

    run("repo", "add", "local", repository)
    assert "local/hello  1.1.0" in run("search", "repo", "HELL")
    run("pull", "local/hello", "--untar", "-d", str(tmp_path), "--version=1.0.0")
    assert "greeting: hello" in run("show", "values", str(tmp_path / "hello"))
    assert "Version 1.0.0 says hello." in run("install", "web", "local/hello", "--version", "~1.0")
    url = f"http://{three.node(1).address}:{PORT}"
    wait_until(
        lambda: httpx2.get(url, trust_env=False, verify=False).is_success,
        60,
        "an answer",
        errors=(httpx2.TransportError,),
    )
    assert "Version 1.1.0 says 0755." in run("upgrade", "web", "local/hello", "--set-string", "greeting=0755")
    with three.client(2) as client:
        assert client.get("/api/apps/web").json()["data"]["env"] == {"GREETING": "0755"}
    assert "Version 1.1.0 says 0755." in run("status", "web")
    assert "test ran" in run("test", "web", "--logs")
    changes = run("diff", "web", "local/hello", "--set", "greeting=hi").splitlines()
    assert {line.split()[-1] for line in changes if line[:2] in ("- ", "+ ")} == {"'0755'", "hi"}
    assert "Version 1.0.0 says hello." in run("rollback", "web")
    numbers = [line.split()[0] for line in run("history", "web").splitlines() if line.strip()]
    assert [number for number in numbers if number.isdecimal()] == ["1", "2", "3"]
    undone = run("upgrade", "web", "local/hello", "--set", "broken=web", "--atomic", "--timeout", "1s", exit_code=1)
    assert "release 'web' was rolled back to revision 3" in undone
    assert run("get", "values", "web", "--revision", "2").strip() == "greeting: '0755'"
    broken = run("upgrade", "-i", "web", "local/hello", "--set", "broken=post-upgrade", "--wait=true", exit_code=1)
    assert "hook 'post-upgrade' failed: exited with code 1\npost-upgrade ran" in broken
    run("uninstall", "web")
    with three.client(2) as client:
        assert client.get("/api/apps").json()["data"]["apps"] == []
        assert client.get("/api/config-files").json()["data"]["config_files"] == []
    manifests = tmp_path / "manifests.yaml"
    command = command_line(three, 2)
    manifests.write_text(command("helm", "template", "web", "local/hello", "--no-hooks").stdout)
    assert command("apply", "-f", str(manifests), "-n", "shop", "--detach").exit_code == 0
    deleted = command("delete", "-f", str(manifests), "-n", "shop").output
    assert ("login.password" in deleted, "page.page.txt" in deleted) == (True, True), deleted

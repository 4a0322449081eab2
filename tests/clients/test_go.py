"""The Go client (api/clients/go), including the two unchanged example programs of the API reference.

The programs connect to http://localhost:4483. They run in a separate mount namespace whose /etc/hosts maps localhost
to a node of the test cluster.
"""

import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from api.catalog import all_routes
from tests.clients.go_toolchain import MODULE, build_program, make_environment
from tests.support.cluster import Cluster, Node

WITHOUT_METHOD = {"GET /docs", "GET /openapi.json", "POST /graphql", "DELETE /volumes/{}", "POST /cicd/webhooks/{}"}
FOR_PROMETHEUS = {"GET /metrics/targets", "GET /containers/{}/metrics"}
STREAMED = {
    "GET /volumes/{}/file",
    "PUT /volumes/{}/file",
    "GET /stream/events",
    "GET /containers/{}/logs",
    "GET /apps/{}/logs",
    "GET /stacks/{}/logs",
    "GET /jobs/{}/runs/{}/logs",
    "GET /volumes/{}/backup",
    "GET /kept-copies/{}/files/archive",
    "GET /kept-copies/{}/backup",
    "GET /backup-schedules/{}/backups/{}",
    "PUT /volumes/{}/restore",
    "PUT /volumes/{}/sync",
    "GET /cluster/backup",
    "POST /images/build",
    "GET /containers/{}/files",
    "PUT /containers/{}/files",
}

Run = Callable[..., subprocess.CompletedProcess[str]]
pytestmark = pytest.mark.timeout(900)
"""Go may have to compile its standard library first."""


def _go(folder: Path, *arguments: str, **more: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["go", *arguments],
        cwd=MODULE,
        env={**make_environment(folder), **more},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=600,
    )


def _run_at(node: Node, program: Path, folder: Path, **more: str) -> subprocess.CompletedProcess[str]:
    hosts = folder / "hosts"
    hosts.write_text(f"{node.address} localhost\n")
    own_namespace = ["unshare", "--mount"] if os.geteuid() == 0 else ["unshare", "--map-root-user", "--mount"]
    script = f"mount --bind {hosts} /etc/hosts && exec {program}"
    return subprocess.run(
        [*own_namespace, "sh", "-c", script],
        env={**make_environment(folder), **more},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=240,
    )


@pytest.mark.go
def test_the_example_programs_of_the_api_reference_work(three_nodes: Cluster, admin_token: str, tmp_path: Path) -> None:
    """`deploy` reads its token from the environment, `scale` from the file that `hivemind login` writes."""
    deployed = _run_at(three_nodes.node(2), build_program(tmp_path, "deploy"), tmp_path, HIVEMIND_TOKEN=admin_token)
    assert deployed.returncode == 0, deployed.stderr
    lines = deployed.stdout.splitlines()
    assert lines[0] == "App ID: web-server"
    assert re.fullmatch(r"Container IDs: \[\S+ \S+\]", lines[1])
    assert lines[2:] == ["Service ID: web.local", "Message: Application deployed successfully"]

    scale = build_program(tmp_path, "scale")
    refused = _run_at(three_nodes.node(3), scale, tmp_path)
    assert refused.returncode == 1
    assert "Scaling failed: " in refused.stderr
    assert "401" in refused.stderr
    (tmp_path / ".hivemind").mkdir()
    (tmp_path / ".hivemind/token").write_text(admin_token + "\n")
    scaled = _run_at(three_nodes.node(3), scale, tmp_path)
    assert scaled.returncode == 0, scaled.stderr
    assert scaled.stdout.splitlines() == [
        "Previous replicas: 2",
        "New replicas: 5",
        "Message: Application scaled successfully",
    ]
    again = _run_at(three_nodes.node(1), tmp_path / "deploy", tmp_path)
    assert again.returncode == 1
    assert "Deployment failed: app 'web-server' already exists" in again.stderr
    with three_nodes.client(1) as client:
        assert client.delete("/api/apps/web-server").status_code == 200


@pytest.mark.go
def test_programs_of_the_released_client_compile(tmp_path: Path) -> None:
    """The program uses the whole published API of version 0.2.0: all method signatures and all fields of types."""
    assert build_program(tmp_path, "published").exists()


@pytest.mark.go
def test_the_go_tests_of_the_client_pass(three_nodes: Cluster, admin_token: str, tmp_path: Path) -> None:
    """Includes the Go test that needs a live cluster."""
    servers = ",".join(node.url for node in three_nodes.nodes)
    done = _go(tmp_path, "test", "-count=1", "./...", HIVEMIND_TEST_SERVERS=servers, HIVEMIND_TOKEN=admin_token)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.go
def test_the_client_passes_gofmt_and_vet(tmp_path: Path) -> None:
    assert subprocess.run(["gofmt", "-l", MODULE], capture_output=True, text=True, check=True).stdout == ""
    vetted = _go(tmp_path, "vet", "./...")
    assert vetted.returncode == 0, vetted.stderr


def test_the_client_uses_only_the_standard_library() -> None:
    assert "require" not in (MODULE / "go.mod").read_text()
    imports = {
        name
        for path in MODULE.rglob("*.go")
        for name in re.findall(r'^\s+"([^"]+)"$', path.read_text(), re.MULTILINE)
        if "." in name.partition("/")[0]
    }
    assert imports == {"github.com/ao/hivemind/pkg/api/types"}


def test_every_operation_of_the_api_has_a_method() -> None:
    covered = set(STREAMED)
    for path in (MODULE / "pkg/client").glob("*.go"):
        for method, expression in re.findall(r"c, (?:(get|post|put|patch|remove), )?(\"/.*)", path.read_text()):
            covered.add(f"{_METHODS[method]} {_path_of(expression)}")
        for method, expression in re.findall(r"(?:Do|ask)\(ctx, (get|post), (\".*)", path.read_text()):
            covered.add(f"{_METHODS[method]} {_path_of(expression)}")
    routes = {re.sub(r"\{\w+\}", "{}", route.name) for route in all_routes()}
    assert not routes - covered - WITHOUT_METHOD - FOR_PROMETHEUS


_METHODS = {"get": "GET", "post": "POST", "put": "PUT", "patch": "PATCH", "remove": "DELETE", "": "GET"}
_PART = r"part\((?:[\w.]+|qualified\([\w., ]+\))\)"


def _path_of(expression: str) -> str:
    """`"/apps/"+part(name)+"/rollback", body)` → `/apps/{}/rollback`."""
    match = re.match(rf'("[^"]*"|{_PART}|\+)+', expression)
    assert match is not None, expression
    path = re.sub(_PART, "{}", match[0]).replace('"', "").replace("+", "")
    return path.partition("?")[0]

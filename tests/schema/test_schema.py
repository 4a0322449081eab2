"""Runs schemathesis with /api/openapi.json against a live cluster. scripts/schema_fuzz starts this test."""

import os
from pathlib import Path
from typing import Any

import httpx2
import pytest

from tests.schema.fuzzer import needs_schemathesis, run_fuzzer
from tests.support.cluster import Cluster
from tests.support.templates import make_coolify, replace_public_sources

EXCLUDED_PATHS = (
    "/stream/events",  # the response does not end
    "/nodes/{node_id}",
    "/nodes/{node_id}/leave",  # the cluster must keep its nodes
    "/nodes/{node_id}/lock-out",
    "/nodes/{node_id}/maintenance",
    "/users/{user_id}",  # the user of the test must remain
    "/users/{user_id}/password",
    "/users/{user_id}/role",
    "/auth/logout",
    "/auth/totp",  # wrong passwords would lock the user out
    "/auth/totp/recovery-codes",
    "/auth/totp/disable",
    "/auth/rotate-keys",
    "/cluster/rotate-ca",
    "/alert-receivers",  # nodes would send to generated addresses
    "/alert-receivers/{receiver_name}",
    "/alert-receivers/{receiver_name}/test",
    "/catalog/sources/{source_name}",
    "/login-providers",
    "/login-providers/{provider_name}",
    "/cloud/providers",
    "/cloud/providers/{provider_name}",
    "/observability/tracing/configure",
    "/observability/logging/configure",
)


@pytest.mark.soak
@needs_schemathesis
def test_every_response_conforms_to_the_openapi_document(tmp_path: Path) -> None:
    """The requests go to a follower, which forwards writes to the leader."""
    seconds = os.environ.get("HIVEMIND_SCHEMA_SECONDS", "600")
    with Cluster(data_dir=tmp_path / "cluster", nodes=3) as cluster:
        replace_public_sources(cluster, "team", make_coolify())
        with cluster.client(1) as client:
            key = client.post("/api/auth/api-keys", json={"name": "fuzz"}).json()["data"]["key"]
            known = _create_objects(cluster, client)
        excluded = "|".join(path.replace("{", r"\{").replace("}", r"\}") for path in EXCLUDED_PATHS)
        done = run_fuzzer(
            f"{cluster.node(2).url}/api/openapi.json",
            *("--header", f"Authorization: Bearer {key}"),
            *("--max-time", seconds),
            *("--exclude-path-regex", f"^(/api)?({excluded})$"),
            folder=tmp_path,
            known=known,
        )
        print(done.stdout[-20_000:], done.stderr[-5_000:])
        assert done.returncode == 0, "schemathesis found the problems printed above"
        assert all(node.is_running() for node in cluster.nodes)
        cluster.wait_ready([1, 2, 3])


def _create_objects(cluster: Cluster, client: httpx2.Client) -> dict[str, str]:
    """Create an object of each kind, and return its name or id by path variable."""

    def create(path: str, body: dict[str, Any]) -> dict[str, Any]:
        answer = client.post(f"/api{path}", json=body)
        assert answer.status_code == 201, answer.text
        return dict(answer.json()["data"])

    spec = {"name": "known", "image": "busybox", "command": ["sleep", "36000"], "ports": [{"container_port": 80}]}
    app = create("/deploy", spec)
    create("/volumes/create", {"name": "known"})
    create("/roles", {"name": "known", "permissions": [{"verb": "read", "resource": "apps"}]})
    create("/groups", {"name": "known", "roles": ["known"], "members": ["admin"]})
    deployment = create("/deployments", {"app_name": "known", "replicas": 2})
    return {
        "app_name": "known",
        "service_name": "known",
        "volume_name": "known",
        "role_name": "known",
        "group_name": "known",
        "container_id": app["container_ids"][0],
        "id": deployment["id"],
        "node_id": cluster.node(3).name,
    }

"""Tests that same-named apps, services, volumes and jobs in three namespaces have separate containers and data."""

from collections.abc import Iterator
from typing import Any

import httpx2
import pytest

from tests.support.apps import containers, deploy, wait_running
from tests.support.leaders import catch_up
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NAMESPACES = ("default", "shop", "dev")
SCRIPT = 'sign; echo "app of $OWNER, tag $TAG"; exec sleep 600'


async def sign(process: Process) -> int:
    with (process.volumes["/data"] / "owners").open("a") as owners:
        print(process.env["OWNER"], file=owners)
    return 0


def call_api(client: httpx2.Client, method: str, path: str, body: Any = None, *, expected: int = 200) -> Any:
    answer = client.request(method, f"/api{path}", json=body)
    assert answer.status_code == expected, answer.text
    return answer.json().get("data")


@pytest.fixture(scope="module")
def client(three: SimulatedCluster) -> Iterator[httpx2.Client]:
    """An admin's client of a cluster with everything in each namespace."""
    three.programs["sign"] = sign
    for number, namespace in enumerate(NAMESPACES, 1):
        body = {
            "name": f"{namespace}/db",
            "image": "sh",
            "command": ["sh", "-c", SCRIPT],
            "env": {"OWNER": namespace, "TAG": "old"},
            "replicas": 1,
            "ports": [{"container_port": 80}],
            "volumes": [{"name": "db", "mount_path": "/data"}],
            "stop_grace_period": "1s",
        }
        deploy(three, number, body)
    with three.client(1, timeout_s=30) as admin:
        for namespace in NAMESPACES:
            job = {"name": "nightly", "image": "sh", "command": ["sh", "-c", f"echo job of {namespace}"]}
            call_api(admin, "POST", f"/jobs?namespace={namespace}", {**job, "schedule": "@yearly"}, expected=201)
            # A running replica gets requests a moment later.
            service = f"/services/db?namespace={namespace}"
            wait_until(lambda path=service: call_api(admin, "GET", path)["endpoints"], 30, "the replica serves")  # type: ignore[misc]
        catch_up(three)
        yield admin


def list_namespace_objects(client: httpx2.Client, namespace: str) -> dict[str, Any]:
    """Everything that clients can see in `namespace` and that only a change there may change."""
    found = {
        table: call_api(client, "GET", f"/{table}?namespace={namespace}")[table]
        for table in ("apps", "services", "volumes", "jobs", "containers", "deployments")
    }
    return {**found, "runs": call_api(client, "GET", f"/jobs/nightly/runs?namespace={namespace}")["runs"]}


def list_writer_namespaces(cluster: SimulatedCluster, namespace: str) -> set[str]:
    """The namespaces of the apps that wrote to the volume `db` of `namespace`, as its app reads them."""
    (process,) = (each for each in cluster.list_running() if each.env.get("OWNER") == namespace)
    return set((process.volumes["/data"] / "owners").read_text().split())


def test_logs_data_and_events_are_those_of_the_namespace(three: SimulatedCluster, client: httpx2.Client) -> None:
    for namespace in NAMESPACES:
        path = f"/apps/db/logs?namespace={namespace}"
        wait_until(lambda path=path: call_api(client, "GET", path)["logs"], 20, "the app wrote")  # type: ignore[misc]
        lines = call_api(client, "GET", path)["logs"].splitlines()
        assert [f"app of {namespace}, tag old" in line for line in lines] == [True], lines
        assert list_writer_namespaces(three, namespace) == {namespace}
        created = call_api(client, "GET", f"/events?types=container_created&resources=app/{namespace}/db")["events"]
        (container,) = containers(three, 1, f"{namespace}/db")
        assert [event["data"]["id"] for event in created] == [container["id"]]


def test_changes_in_one_namespace_leave_the_others_alone(three: SimulatedCluster, client: httpx2.Client) -> None:
    before = {namespace: list_namespace_objects(client, namespace) for namespace in ("default", "dev")}

    def logged(text: str) -> bool:
        return text in call_api(client, "GET", "/apps/db/logs?namespace=shop")["logs"]

    call_api(client, "POST", "/scale?namespace=shop", {"name": "db", "replicas": 2})
    wait_running(three, 1, "shop/db", 2)
    change = {"app_name": "db", "environment": {"TAG": "new"}}
    deployment = call_api(client, "POST", "/deployments?namespace=shop", change, expected=201)["id"]
    call_api(client, "POST", f"/deployments/{deployment}/execute")

    def ended(deployment: str) -> bool:
        return bool(call_api(client, "GET", f"/deployments/{deployment}")["status"] == "completed")

    wait_until(lambda: ended(deployment), 60, "the update is complete", poll_s=1)
    wait_until(lambda: logged("app of shop, tag new"), 20, "the new containers wrote")
    back = call_api(client, "POST", "/apps/db/rollback?namespace=shop", {})["deployment_id"]
    wait_until(lambda: ended(back), 60, "the rollback is complete", poll_s=1)
    assert call_api(client, "GET", "/apps/db?namespace=shop")["env"]["TAG"] == "old"
    call_api(client, "POST", "/jobs/nightly/trigger?namespace=shop", expected=201)
    runs = "/jobs/nightly/runs?namespace=shop"
    wait_until(
        lambda: [run["status"] for run in call_api(client, "GET", runs)["runs"]] == ["succeeded"], 30, "the job ran"
    )
    assert {namespace: list_namespace_objects(client, namespace) for namespace in before} == before

    call_api(client, "DELETE", "/apps/db?namespace=shop")
    wait_until(lambda: not containers(three, 1, "shop/db"), 20, "the containers have ended")
    call_api(client, "DELETE", "/volumes/db?namespace=shop")
    call_api(client, "DELETE", "/jobs/nightly?namespace=shop")
    assert {namespace: list_namespace_objects(client, namespace) for namespace in before} == before
    for namespace in before:
        assert list_writer_namespaces(three, namespace) == {namespace}


def test_a_user_of_one_namespace_sees_and_changes_only_that(three: SimulatedCluster, client: httpx2.Client) -> None:
    permissions = [{"verb": "*", "resource": "*", "scope": "namespace/dev"}]
    call_api(client, "POST", "/roles", {"name": "dev", "permissions": permissions}, expected=201)
    call_api(client, "POST", "/users", {"username": "dora", "password": "dora-password", "role": "dev"}, expected=201)
    catch_up(three)
    before = list_namespace_objects(client, "default")
    with httpx2.Client(
        base_url=three.node(3).url, auth=("dora", "dora-password"), timeout=30, trust_env=False, verify=False
    ) as dora:
        for table in ("apps", "services", "volumes", "jobs", "containers"):
            assert {row["namespace"] for row in call_api(dora, "GET", f"/{table}")[table]} == {"dev"}
        assert {row["namespace"] for row in call_api(dora, "GET", "/containers?app=db")["containers"]} == {"dev"}
        assert call_api(dora, "GET", "/apps/db")["namespace"] == "dev"
        call_api(dora, "GET", "/apps/db?namespace=default", expected=404)
        call_api(dora, "DELETE", "/apps/db?namespace=default", expected=404)
        call_api(dora, "POST", "/scale", {"name": "default/db", "replicas": 0}, expected=404)
        call_api(dora, "POST", "/scale", {"name": "db", "replicas": 0})
        wait_until(lambda: not containers(three, 1, "dev/db"), 20, "the containers have ended")
    assert list_namespace_objects(client, "default") == before

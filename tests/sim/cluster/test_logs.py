"""Tests container logs during and after a node outage, and the masking of secrets in them."""

import itertools
import json
import re
import time

import pytest
import trio

from api.catalog import all_routes
from tests.api.test_scopes import STREAMS
from tests.sim.cluster.test_jobs import create_job, get_data
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
SECRET = "x7Kp2mQ9-marked"
LOST_S = 300
"""Long enough for the cluster to give up the node's containers."""


async def count(process):
    for number in itertools.count():
        process.print(f"line {number}")
        await trio.sleep(1)


async def work(process):
    process.print("begun")
    await trio.sleep(20)
    process.print("done")
    return 0


async def leak(process):
    process.print(f"connecting to postgres://app:{process.read_environment()['KEY']}@db")
    await trio.sleep(1)
    return 1 if process.env.get("CRASH") else await process.serve()


def start_three(simulate):
    cluster = simulate(nodes=3, seed=1, programs={"count": count, "work": work})
    wait_all_voting(cluster)
    return cluster, leader(cluster), followers(cluster)[0]


def request(cluster, node, path):
    with cluster.client(node.number, timeout_s=120) as client:
        return client.get(f"/api{path}")


def deploy_counter(cluster, node, name, **spec):
    with cluster.client(node.number) as client:
        client.post("/api/deploy", json={"name": name, "image": "x", "command": ["count"], **spec}).raise_for_status()
    time.sleep(10)


def place_on(node):
    return {"node_affinity": f"node.id = {node.name}"}


def test_logs_list_unreachable_nodes_and_fail_if_no_replica_is_reachable(simulate):
    cluster, near, far = start_three(simulate)
    deploy_counter(cluster, near, "spread", replicas=3)
    deploy_counter(cluster, near, "alone", **place_on(far))
    Faults(cluster).kill_daemon(far.number)
    data = request(cluster, near, "/apps/spread/logs").json()["data"]
    assert [each["node_id"] for each in data["missing"]] == [far.name]
    assert (data["logs"].count("line 0"), data["logs"].count("cannot read the log")) == (2, 1)
    assert request(cluster, near, "/apps/alone/logs").status_code == 503


@pytest.mark.soak_after(1)
@pytest.mark.parametrize(
    ("fault", "outage_s", "is_down_first"),
    [
        ("kill_daemon", 20, False),
        ("kill_daemon", 20, True),
        ("isolate", LOST_S, False),
        ("isolate", 20, False),
        ("isolate", 20, True),
        ("isolate", LOST_S, True),
        ("kill_daemon", LOST_S, False),
    ],
)
def test_a_log_stream_resumes_without_a_gap(simulate, fault, outage_s, is_down_first):
    cluster, near, far = start_three(simulate)
    deploy_counter(cluster, near, "web", **place_on(far))
    faults, events = Faults(cluster), []
    if is_down_first:
        getattr(faults, fault)(far.number)
    begin_s, headers = time.monotonic(), {"Accept": "text/event-stream"}
    with (
        cluster.client(near.number, timeout_s=120) as client,
        client.stream("GET", "/api/apps/web/logs?follow=true&tail=3", headers=headers) as response,
    ):
        for line in response.iter_lines():
            if line.startswith("data: "):
                events.append(json.loads(line.removeprefix("data: ")))
            if len(events) == 3 and not is_down_first and line.startswith("data: "):
                getattr(faults, fault)(far.number)
            if time.monotonic() - begin_s > outage_s:
                faults.heal_all()
            if time.monotonic() - begin_s > outage_s + 90:
                break
    numbers = [int(each["message"].split()[1]) for each in events if not each.get("notice")]
    # The replacement of a lost container counts from 0 again.
    assert set(numbers) == set(range(min(numbers), max(numbers) + 1))
    assert max(numbers) > outage_s + 5
    assert len([each for each in events if each.get("notice")]) <= 1
    if outage_s != LOST_S:
        assert numbers == sorted(set(numbers))


@pytest.mark.soak_after(1)
@pytest.mark.parametrize(("fault", "running_s"), [("isolate", 5), ("kill_daemon", 5), ("isolate", 40)])
def test_the_output_of_a_run_is_available_again_when_its_node_returns(simulate, fault, running_s):
    cluster, near, far = start_three(simulate)
    job = {"name": "bill", "command": ["work"], "backoff_limit": 0, **place_on(far)}
    path = f"/jobs/bill/runs/{create_job(cluster, near.number, job)['run_id']}/logs"
    time.sleep(running_s)
    outage = getattr(Faults(cluster), fault)(far.number)
    time.sleep(LOST_S)
    response = request(cluster, near, path)
    assert (response.status_code, far.name in response.text) == (503, True), response.text
    outage.heal()
    time.sleep(120)
    assert running_s > 20 or not far.engine.processes
    assert get_data(cluster, near.number, path) == {
        "logs": "bill-1 | begun\nbill-1 | done\n",
        "truncated": False,
        "missing": [],
    }


def test_viewers_read_no_secret_that_a_container_prints(simulate, tmp_path):
    cluster = simulate(nodes=1, programs={"leak": leak})

    def run(*words):
        return cluster.cli(1, *map(str, words))

    def deploy(**environment):
        web = BOX | {"command": ["leak"], "environment": {"KEY": "${KEY}", **environment}}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        return run("stack", "deploy", "shop", "-f", tmp_path / "compose.yaml").returncode

    assert run("env", "set", "--secret", f"KEY={SECRET}", "-n", "shop").returncode == 0
    assert deploy() == 0
    job = ("--extends", "web", "--schedule", "@yearly", "--", "leak")
    assert run("set", "tick", "-n", "shop", *job).returncode == 0
    assert deploy(CRASH="1")
    run_id = json.loads(run("job", "run", "tick", "-n", "shop", "-o", "json").stdout)["run_id"]
    wait_until(lambda: SECRET in run("job", "logs", "tick", "-n", "shop").stdout, 60, "the job's output")
    with cluster.client(1) as client:
        client.post("/api/users", json={"username": "vera", "password": PASSWORD}).raise_for_status()
        token = client.post("/api/auth/login", json={"username": "vera", "password": PASSWORD}).json()["data"]["token"]
        stack = client.get("/api/stacks/shop/deploys/3").json()["data"]
        failure = stack["failures"][0]
        running = [each["id"] for each in client.get("/api/containers").json()["data"]["containers"]]
        keys = {
            "shop",
            "web",
            "tick",
            failure["deployment_id"],
            failure["failed_replicas"][0]["container_id"],
            *running,
        }

        def read(path, **query):
            query |= {} if path.startswith("/stacks/") else {"namespace": "shop"}
            return client.get(f"/api{path}", params=query, auth=None, headers={"Authorization": f"Bearer {token}"}).text

        routes = [each for each in all_routes() if each.reads and each.name not in STREAMS and "{" in each.path]
        patterns = {each.path.replace("{run_id}", run_id).replace("{number}", "3") for each in routes}
        paths = {re.sub(r"\{\w+\}", key, each) for each in patterns for key in keys}
        texts = {path: read(path, **({"previous": "true"} if path.endswith("/logs") else {})) for path in sorted(paths)}
        assert [path for path, text in texts.items() if SECRET in text] == []
        masked = {path for path, text in texts.items() if "postgres://app:***@db" in text}
        assert masked >= {"/stacks/shop", "/stacks/shop/logs", "/apps/web/logs", f"/jobs/tick/runs/{run_id}/logs"}
        assert masked >= {f"/containers/{each}/logs" for each in keys if each.startswith(("web.", "tick."))}
        for query in ({}, {"tail": 1}):
            assert "connecting" not in read("/apps/web/logs", grep=f"app:{SECRET[:3]}", **query)
            assert "connecting" in read("/apps/web/logs", grep="app:***", **query)
        assert SECRET in client.get("/api/apps/web/logs?namespace=shop").text
        for query in ("", "&grep=connecting&tail=1"):
            url = f"/api/apps/web/logs?namespace=shop&follow=true{query}"
            with client.stream("GET", url, auth=None, headers={"Authorization": f"Bearer {token}"}) as response:
                assert next(response.iter_lines()).endswith("postgres://app:***@db")

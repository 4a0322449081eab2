"""Tests that a stack deploy is atomic, and that `stack rollback` reverts it, through the CLI."""

import json
import random
from pathlib import Path

import pytest

from tests.sim.cluster.test_repeated_deploys import PROGRAMS, STORY, Stack, service
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SERVING: list[str] = []
"""The versions whose containers run now."""
TOGETHER: list[set[str]] = []
"""`SERVING` after each start and each end."""
HEALTHY = {"test": ["CMD", "true"], "interval": "1s", "retries": 1}


def read_configs(path):
    return "".join(each.read_text() for each in ([path] if path.is_file() else path.rglob("*")) if each.is_file())


async def serve(process):
    files = (Path(mount.source) for mount in process.spec.mounts if mount.kind == "bind")
    SERVING.append(version := " ".join([process.argv[1], *map(read_configs, files)]))
    TOGETHER.append(set(SERVING))
    try:
        return await process.serve(lambda path: (200, process.argv[1]))
    finally:
        SERVING.remove(version)
        TOGETHER.append(set(SERVING))


def make_server_service(version, *, is_broken=False, port=None, domain=None, **keys):
    keys |= {"ports": [f"{port}:80"]} if port else {}
    keys |= {"x-hivemind": {"routes": [f"{domain}=80"]}} if domain else {}
    check = {**HEALTHY, "test": ["CMD", "false"]} if is_broken else HEALTHY
    return service("echo a typo; exit 3" if is_broken else f"serve {version}", healthcheck=check, **keys)


@pytest.fixture(scope="module")
def one_node(tmp_path_factory):
    programs, folder = {**PROGRAMS, "serve": serve}, tmp_path_factory.mktemp("cluster")
    with SimulatedCluster(nodes=1, programs=programs, data_dir=folder) as cluster:
        yield cluster


@pytest.fixture
def stack(one_node, tmp_path):
    made = Stack(one_node, tmp_path, tmp_path.name.replace("_", "-").replace("--", "-")[5:])
    TOGETHER.clear()
    yield made
    one_node.cli(1, "stack", "rm", made.name)


def deploy(stack, services, code=0, **more):
    stack.write(services, **more)
    return stack.run("stack", "deploy", "-f", stack.file, "--prune", code=code)


def list_changes(stack, services, **more):
    """Return what a deploy of `services` would change."""
    stack.write(services, **more)
    answer = json.loads(stack.cluster.cli(1, "stack", "diff", "-f", stack.file, "--prune", "-o", "json").stdout)
    return [(each["change"], each["name"]) for each in answer["objects"] if each["change"] != "none"]


def test_a_renamed_service_is_removed_only_when_its_replacement_serves(stack):
    old = {"web": make_server_service("web", port=28101, domain="a.test")}
    deploy(stack, old)
    text = deploy(stack, {"front": make_server_service("front", is_broken=True, port=28101, domain="a.test")}, code=1)
    assert ("a typo" in text, "Rolled back stack" in text) == (True, True), text
    assert list_changes(stack, old) == []
    deploy(stack, {"front": make_server_service("front", port=28101, domain="a.test")})
    assert all(each & {"web", "front"} for each in TOGETHER[TOGETHER.index({"web"}) :])
    assert stack.count_running() == {"front": 1}


def test_a_renamed_database_never_runs_beside_the_old_one(stack):
    for name in ("db", "postgres"):
        deploy(stack, {name: make_server_service(name, volumes=["data:/data"])}, volumes={"data": None})
    assert stack.count_running() == {"postgres": 1}
    assert not any({"db", "postgres"} <= each for each in TOGETHER)


def test_a_rollback_reports_that_a_migration_is_not_reverted(stack):
    def make_services(version, is_broken):
        after = {"migrate": {"condition": "service_completed_successfully"}}
        app = make_server_service(f"app{version}", is_broken=is_broken, depends_on=after)
        return {
            "migrate": service(f"tell migration {version}"),
            "app": app,
            "worker": make_server_service(f"worker{version}"),
        }

    deploy(stack, make_services(1, False))
    text = deploy(stack, make_services(2, True), code=1)
    assert "migrate has completed: what it has done, such as a migration, is not rolled back" in text
    assert STORY == ["migration 1", "migration 2"]
    assert list_changes(stack, make_services(1, False)) == [("start", "migrate")]


def test_a_rollback_reverts_the_last_deploy_and_a_second_one_reverts_the_rollback(stack):
    old, new = (
        {"web": make_server_service("web1"), "old": make_server_service("old")},
        {"web": make_server_service("web2"), "new": make_server_service("new")},
    )
    deploy(stack, old)
    assert "has no deploy to roll back" in stack.run("stack", "rollback", stack.name, code=7)
    deploy(stack, new)
    for services in (old, new):
        stack.run("stack", "rollback", stack.name)
        assert list_changes(stack, services) == []
        assert stack.count_running() == dict.fromkeys(services, 1)


def make_project(rng, seed, *, is_broken):
    """Some services, among which two ports and two domains are dealt out. A broken one is always new or changed."""
    names = rng.sample(["a", "b", "c", "d"], rng.randint(1, 3))
    ports = rng.sample([28200 + 2 * seed, 28201 + 2 * seed, None], 3)
    domains = rng.sample([f"x{seed}.test", f"y{seed}.test", None], 3)
    return {
        name: make_server_service(
            f"{name}{rng.randint(1, 2)}", is_broken=is_broken and name == names[0], port=port, domain=domain
        )
        for name, port, domain in zip(names, ports, domains, strict=False)
    }


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 60))])
def test_after_each_deploy_the_stack_fully_matches_the_last_successful_project(stack, seed):
    rng = random.Random(seed)
    deploy(stack, good := make_project(rng, seed, is_broken=False))
    for _ in range(5):
        is_broken = rng.random() < 0.4
        services = make_project(rng, seed, is_broken=is_broken)
        text = deploy(stack, services, code=int(is_broken))
        good = good if is_broken else services
        assert list_changes(stack, good) == [], text
        assert stack.count_running().keys() == good.keys(), text


@pytest.mark.parametrize("keeps_worker", [True, False])
def test_a_rollback_restores_the_config_versions(stack, keeps_worker):
    def deploy_with(text, code, worker="worker"):
        check = service("check-files && serve web", configs=["settings"], healthcheck=HEALTHY, restart="always")
        services = {worker: make_server_service(worker, configs=["settings"], port=28103), "web": check}
        return deploy(stack, services, code, configs={"settings": {"content": text}})

    deploy_with("good", 0)
    text = deploy_with("broken", 1, "worker" if keeps_worker else "renamed")
    assert "Rolled back stack" in text, text
    wait_until(lambda: set(SERVING) == {"web good", "worker good"}, 60, lambda: str(SERVING))
    deploy_with("better", 0)
    wait_until(lambda: set(SERVING) == {"web better", "worker better"}, 60, lambda: str(SERVING))

"""Tests that all entry points of an atomic deploy end in the same state, despite client and leader failures.

Version 1 has `api`, `web` and a migration. Version 2 updates `api`, migrates, and renames `web` to `front`, which takes
over its port. `front` becomes healthy only after the fault, so each fault meets an unfinished deploy.
"""

import itertools
import json

import httpx2
import pytest
import trio

from api.app import Api
from api.formats.compose.loader.loading import load
from hivemind.deploying import watch
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.leaders import catch_up, leader, wait_all_voting
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.pipelines import OPTIONS, serve_runs
from tests.support.waiting import wait_until

MIGRATIONS: list[str] = []
"""The versions of the migrations that have started."""
HEALTHY: set[str] = set()
"""The names of the services whose health checks pass."""
KILLED = "killed"
_numbers = itertools.count()


async def migrate(process):
    MIGRATIONS.append(process.argv[1])
    await trio.sleep(float(process.env.get("TAKES", 2)))
    return 0


async def is_healthy(process):
    return int(process.argv[1] not in HEALTHY)


def make_project(version, port, *, is_broken=False, migration_s=2):
    box = {"image": "busybox:local", "pull_policy": "never", "environment": {"VERSION": str(version)}}
    after = {"migrate": {"condition": "service_completed_successfully"}}
    server, name = {**box, "restart": "always", "command": ["serve"]}, {1: "web", 2: "front", 3: "site"}[version]
    check = {"test": ["CMD", "is-healthy", name], "interval": "1s", "start_period": "1h"}
    migration = {**box["environment"], "TAKES": str(migration_s)}
    services = {
        "migrate": {**box, "restart": "no", "command": ["migrate", str(version)], "environment": migration},
        "api": {**server, "depends_on": after},
        name: {**server, "ports": [f"{port}:80"], "healthcheck": check},
    }
    if is_broken:
        services[name] |= {"command": ["sh", "-c", "echo a typo; exit 3"], "depends_on": after}
    return {"services": services}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    with serve_runs(tmp_path_factory.mktemp("git")) as served:
        yield served


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, runs):
    programs = {"migrate": migrate, "is-healthy": is_healthy, "serve": lambda process: process.serve()}
    with SimulatedCluster(data_dir=tmp_path_factory.mktemp("cluster"), programs=programs, options=OPTIONS) as running:
        wait_all_voting(running)
        yield running


class Killed(BaseException):
    """Ends a client as SIGKILL does: it sends no further request."""


class Shop:
    """A stack, and the entry points that deploy it. They talk to the leader, and return their exit code."""

    def __init__(self, cluster, runs, folder):
        self.cluster, (self.git, self.children) = cluster, runs
        number = next(_numbers)
        self.name, self.port, self.file = f"shop{number}", 28400 + number, folder / "compose.yaml"
        self.node, self.output, self.is_client_killed = leader(cluster), "", False

    def write(self, version, **options):
        self.file.write_text(json.dumps(make_project(version, self.port, **options)))

    def cli(self, *words):
        if self.is_client_killed:
            raise Killed
        done = self.cluster.cli(self.node.number, *words)
        self.output += done.stdout + done.stderr
        return done.returncode

    def get(self, path):
        with self.cluster.client(self.node.number % 3 + 1) as client:
            scope = {} if path.startswith("/stacks") else {"namespace": self.name}
            return client.get(f"/api{path}", params=scope).raise_for_status().json()["data"]

    def wait(self):
        return self.cli("stack", "wait", self.name, "--deploy", "2")

    def stack_deploy(self, *flags):
        return self.cli("stack", "deploy", self.name, "-f", str(self.file), *flags)

    def stack_deploy_detached(self):
        return self.stack_deploy("--detach", "--atomic") or self.wait()

    def compose_up(self, flags=("--wait",)):
        return self.cli("compose", "-p", self.name, "-f", str(self.file), "up", *flags)

    def compose_up_detached(self):
        return self.compose_up(("-d", "--atomic")) or self.wait()

    def request(self):
        body = {"compose": load([self.file], name=self.name).document, "atomic": True}
        with self.cluster.client(self.node.number) as client:
            send = {"url": f"/api/stacks/{self.name}", "json": body, "headers": {"Idempotency-Key": f"{self.name}-2"}}
            try:
                response = client.put(**send)
            except httpx2.TransportError:
                response = client.put(**send)
        assert response.raise_for_status().json()["data"]["deploy"] == 2
        return self.wait()

    def catalog(self):
        return self.cli("catalog", "install", str(self.file), "--name", self.name, "--no-protect", "--yes")

    def push(self, documents=None):
        self.start_run(documents)
        return self.wait_for_run()

    def start_run(self, documents):
        documents = documents or {"compose.yaml": json.loads(self.file.read_text())}
        self.git.push("A release", {f"{self.name}/{name}": json.dumps(each) for name, each in documents.items()})
        assert self.cli("stack", "deploy", self.name, "--repository", self.git.url, "--path", self.name, "-d") == 0

    def wait_for_run(self):
        catch_up(self.cluster)

        def find_ended_run():
            run = self.get(f"/cicd/pipelines/{self.name}/runs")["runs"][0]
            return run["end_time"] and run

        # The child process starts in real time, while simulated minutes pass.
        run = wait_until(find_ended_run, 3000, "the end of the run", errors=(httpx2.HTTPError,), poll_s=5)
        self.output += run["message"]
        if "exited with code -9" in run["message"]:
            raise Killed
        return (
            0
            if run["status"] == "success"
            else ExitCode.CONFLICT
            if "superseded" in run["message"]
            else ExitCode.GENERAL
        )

    def observe(self):
        """Wait for the last deploy. Return the statuses of all, the running versions, and who has the port."""
        wait_until(lambda: self.get(f"/stacks/{self.name}/deploys")["deploys"][0]["is_final"], 300, "the last deploy")
        statuses = [each["status"] for each in self.get(f"/stacks/{self.name}/deploys")["deploys"]][::-1]
        apps = [self.get(f"/apps/{each['name']}") for each in self.get("/apps")["apps"] if each["name"] != "migrate"]
        assert all(app["running_replicas"] == 1 for app in apps), apps
        publishers = [app["name"] for app in apps if str(self.port) in json.dumps(app["ports"])]
        return statuses, {app["name"]: app["env"]["VERSION"] for app in apps}, publishers


@pytest.fixture
def shop(cluster, runs, tmp_path):
    MIGRATIONS.clear()
    HEALTHY.clear()
    HEALTHY.update({"web", "site"})
    made = Shop(cluster, runs, tmp_path)
    yield made
    print(made.output)
    cluster.cli(1, "stack", "rm", made.name)


class Fault:
    """Strikes when the cluster has accepted the next deploy, and then lets `front` become healthy."""

    def __init__(self, shop, monkeypatch, strike):
        self.shop, self.has_begun, self.ended, self._drops_response = shop, False, trio.Event(), False
        handle, send_all, poll = Api.handle_request, trio.SocketStream.send_all, watch._long_poll_deploy

        async def handle_with_fault(api, request):
            reply = await handle(api, request)
            has_deploy = f"{shop.name}/2" in api._deps.replica.state.stack_deploys
            if has_deploy and request.method != "GET" and not self.has_begun:
                self.has_begun, self._drops_response = True, strike is Fault.lose_response
                shop.cluster.loop.nursery.start_soon(self._run, strike)
            return reply

        async def send_or_drop(stream, data):
            if self._drops_response and bytes(data).startswith(b"HTTP/1.1 200"):
                self._drops_response = False
                await stream.aclose()
                raise trio.BrokenResourceError
            await send_all(stream, data)

        async def poll_until_killed(*arguments):
            response = await poll(*arguments)
            if shop.is_client_killed:
                raise Killed
            return response

        monkeypatch.setattr(Api, "handle_request", handle_with_fault)
        monkeypatch.setattr(trio.SocketStream, "send_all", send_or_drop)
        monkeypatch.setattr(watch, "_long_poll_deploy", poll_until_killed)

    async def _run(self, strike):
        await trio.sleep(1)
        await strike(self)
        await trio.sleep(5)
        HEALTHY.add("front")
        self.ended.set()

    async def do_nothing(self):
        return

    async def lose_response(self):
        assert not self._drops_response, "the response was not dropped"

    async def kill_client(self):
        self.shop.is_client_killed = True
        for child in self.shop.children:
            child.kill()

    async def overlap(self):
        body = {"compose": make_project(3, self.shop.port), "atomic": True}
        path = self.shop.file.with_name("newer.yaml")
        path.write_text(json.dumps(body["compose"]))
        body["compose"] = load([path], name=self.shop.name).document
        async with self.shop.cluster.async_client(self.shop.node.number % 3 + 1) as client:
            (await client.put(f"/api/stacks/{self.shop.name}", json=body)).raise_for_status()

    async def kill_leader(self):
        async with self.shop.cluster.async_client(self.shop.node.number) as client:
            path = f"/api/apps/migrate?namespace={self.shop.name}"
            while not any(  # noqa: ASYNC110
                each["status"] == "running" for each in (await client.get(path)).json()["data"]["containers"]
            ):
                await trio.sleep(0.1)
        await self.shop.node.kill_in_loop()
        await trio.sleep(20)
        self.shop.node.start_in_loop()


ENTRY_POINTS = {
    "stack deploy": Shop.stack_deploy,
    "stack deploy --detach --atomic": Shop.stack_deploy_detached,
    "compose up --wait": Shop.compose_up,
    "compose up -d --atomic": Shop.compose_up_detached,
    "API request": Shop.request,
    "catalog install": Shop.catalog,
    "git push": Shop.push,
}
OLD = ["succeeded", "rolled_back"], {"api": "1", "web": "1"}, ["web"]
NEW = ["succeeded", "succeeded"], {"api": "2", "front": "2"}, ["front"]
NEWER = ["succeeded", "superseded", "succeeded"], {"api": "3", "site": "3"}, ["site"]
SCENARIOS = {
    "success": (Fault.do_nothing, 0, NEW),
    "broken rename": (Fault.do_nothing, ExitCode.GENERAL, OLD),
    "killed client": (Fault.kill_client, KILLED, NEW),
    "lost response": (Fault.lose_response, 0, NEW),
    "overlapping deploy": (Fault.overlap, ExitCode.CONFLICT, NEWER),
    "killed leader": (Fault.kill_leader, 0, NEW),
}
"""The fault, the exit code of the client, and the state at the end."""


CASES = [
    pytest.param(entry_point, scenario, marks=pytest.mark.slow if row % len(SCENARIOS) == column else pytest.mark.soak)
    for row, entry_point in enumerate(ENTRY_POINTS)
    for column, scenario in enumerate(SCENARIOS)
]
"""CI runs each entry point and each scenario at least once."""


@pytest.mark.parametrize(("entry_point", "scenario"), CASES)
def test_all_entry_points_end_in_the_same_state(shop, monkeypatch, entry_point, scenario):
    strike, exit_code, state = SCENARIOS[scenario]
    shop.write(1)
    assert (shop.catalog() if entry_point == "catalog install" else shop.stack_deploy()) == 0
    shop.write(2, is_broken=scenario == "broken rename")
    fault = Fault(shop, monkeypatch, strike)
    try:
        result = ENTRY_POINTS[entry_point](shop)
    except* Killed:
        result = KILLED
    assert fault.has_begun, shop.output
    shop.cluster.loop.run(fault.ended.wait)
    shop.cluster.wait_ready([1, 2, 3])
    assert (result, shop.observe()) == (exit_code, state), shop.output
    assert ["1", "2", "3"][: len(state[0])] == MIGRATIONS


@pytest.mark.soak
def test_a_run_that_starts_again_on_a_busy_cluster_does_not_repeat_its_migration(shop, monkeypatch):
    """The daemon of the run restarts when the migration has completed, while `front` is still starting."""

    async def restart_run(fault):
        await trio.sleep(160)
        async with shop.cluster.async_client(shop.node.number) as client:
            response = await client.get(f"/api/cicd/pipelines/{shop.name}/runs?namespace={shop.name}")
        node = next(each for each in shop.cluster.nodes if each.name == response.json()["data"]["runs"][0]["node_id"])
        await node.kill_in_loop()
        node.start_in_loop()
        while len(shop.children) < started + 2:  # noqa: ASYNC110
            await trio.sleep(1)

    busy = ("--name", "busy", "--image", "busybox:local", "--schedule", "*/10 * * * * *", "--", "true")
    shop.write(1)
    assert (shop.stack_deploy(), shop.cli("job", "create", *busy)) == (0, 0)
    shop.write(2, migration_s=150)
    started = len(shop.children)
    Fault(shop, monkeypatch, restart_run)
    try:
        assert shop.push() == 0
    finally:
        shop.cli("job", "rm", "busy")
    assert (MIGRATIONS, shop.observe(), len(shop.children)) == (["1", "2"], NEW, started + 2)


@pytest.mark.slow
def test_the_history_has_the_commit_of_a_push_and_manual_deploys_too(shop):
    shop.write(1)
    assert shop.stack_deploy() == 0
    project, before = make_project(1, shop.port), shop.get("/apps/web")["containers"][0]["id"]
    project["services"]["api"]["environment"] = {"OF_RUN": "${COMMIT} ${BRANCH} ${TAG:-none}"}
    shop.file.write_text(json.dumps(project))
    shop.git.push("Settings", {f"{shop.name}/.env": "BRANCH=own"})
    assert shop.push() == 0
    history = json.loads(shop.cluster.cli(1, "stack", "history", shop.name, "--manual", "-o", "json").stdout)
    assert [(row["deploy"], row["status"], row["current"]) for row in history] == [
        (2, "success", True),
        (1, "success", False),
    ]
    assert shop.get("/apps/api")["env"] == {"OF_RUN": f"{history[0]['commit_hash']} own none"}
    assert shop.get("/apps/web")["containers"][0]["id"] == before


def make_pod(command, **more):
    return {"template": {"spec": {"containers": [{"name": "main", "image": "x", "command": command, **more}]}}}


def make_chart(version, **more):
    pod = make_pod(["serve"], env=[{"name": "VERSION", "value": version}], **more)
    web = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": pod}
    return {"Chart.yaml": {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}, "templates/web.yaml": web}


@pytest.mark.soak
def test_the_hook_of_a_pushed_chart_gets_more_than_ten_minutes(shop):
    metadata = {"name": "migrate", "annotations": {"helm.sh/hook": "pre-install"}}
    slow = make_pod(["migrate", "1"], env=[{"name": "TAKES", "value": "660"}])
    hook = {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": slow}
    assert shop.push({**make_chart("1"), "templates/hook.yaml": hook}) == 0
    assert (MIGRATIONS, shop.get(f"/stacks/{shop.name}")["last_deploy"]["status"]) == (["1"], "succeeded")


@pytest.mark.soak
def test_a_chart_push_does_not_wait_for_the_previous_broken_one(shop):
    assert shop.push(make_chart("1")) == 0
    shop.start_run(make_chart("2", readinessProbe={"exec": {"command": ["is-healthy", "never"]}}))
    wait_until(lambda: shop.get("/apps/web")["deployment_id"], 3000, "the broken rollout", poll_s=2)
    assert shop.push(make_chart("3")) == 0, shop.output
    _, broken, _ = shop.get(f"/stacks/{shop.name}/deploys")["deploys"]
    assert broken["message"].startswith(("cancelled by run 3", "superseded"))
    assert shop.get("/apps/web")["env"]["VERSION"] == "3"


@pytest.mark.soak
def test_a_run_that_times_out_says_that_its_deploy_continues(shop):
    shop.write(2, migration_s=1500)
    HEALTHY.add("front")
    shop.git.push("A release", {f"{shop.name}/compose.yaml": shop.file.read_text()})
    body = {"repository_url": shop.git.url, "stack_config": {"path": shop.name}, "run_config": {"timeout": "20m"}}
    with shop.cluster.client(1) as client:
        client.put(f"/api/stacks/{shop.name}/source", json=body).raise_for_status()
    assert shop.wait_for_run() == ExitCode.GENERAL
    assert "timed out after 20m; deploy 1 continues" in shop.output
    assert shop.cli("stack", "wait", shop.name, "--timeout", "1h") == 0

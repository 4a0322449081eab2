"""Tests that repeated deploys, and stacks whose services exit, behave as with docker compose."""

import json
import re
import time
from pathlib import Path

import pytest
import trio
import yaml

from consensus.model.credential_detection import CREDENTIAL, PUBLIC
from hivemind.dashboard import load_static_files
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

STORY: list[str] = []
"""What the containers have told since the test began."""
AT_ONCE_S = 45
"""Simulated. The waits that these tests exclude take five or ten minutes."""
AFTER_MIGRATION = {"migrate": {"condition": "service_completed_successfully"}}


async def tell(process):
    STORY.append(" ".join(process.argv[1:]))
    process.print(STORY[-1])
    return 0


async def told(process):
    return int(" ".join(process.argv[1:]) not in STORY)


async def await_story(process):
    before = len(STORY)
    while process.argv[1] not in STORY[before:]:  # noqa: ASYNC110
        await trio.sleep(0.5)
    return 0


async def check_files(process):
    """Fail if a config file or a secret has the word `broken`."""
    files = [Path(mount.source) for mount in process.spec.mounts if mount.kind == "bind"]
    files = [each for path in files for each in ([path] if path.is_file() else path.rglob("*")) if each.is_file()]
    assert files
    return int(any("broken" in each.read_text() for each in files))


PROGRAMS = {"tell": tell, "told": told, "await": await_story, "check-files": check_files}


def service(script, **keys):
    return {"image": "busybox:local", "pull_policy": "never", "command": ["sh", "-c", script], **keys}


class Stack:
    def __init__(self, cluster, folder, name):
        self.cluster, self.folder, self.name = cluster, folder, name
        self.file = str(folder / "compose.yaml")
        STORY.clear()

    def write(self, services, **more):
        Path(self.file).write_text(yaml.safe_dump({"name": self.name, "services": services, **more}))

    def run(self, *words, code=0):
        began = time.monotonic()
        done = self.cluster.cli(1, *words)
        assert done.returncode == code, done.stdout + done.stderr
        assert time.monotonic() - began < AT_ONCE_S, done.stdout + done.stderr
        return done.stdout + done.stderr

    def deploy(self, code=0):
        return self.run("stack", "deploy", "-f", self.file, code=code)

    def diff(self):
        return self.run("stack", "diff", "-f", self.file)

    def get(self, path):
        with self.cluster.client(1) as client:
            scope = {} if path.startswith("/stacks") else {"namespace": self.name}
            return client.get(f"/api{path}", params=scope).raise_for_status().json()["data"]

    def count_running(self):
        return {app["name"]: app["running_replicas"] for app in self.get("/apps")["apps"]}

    def list_alerts(self):
        time.sleep(1)  # simulated, for a round of the leader
        return sorted(each["id"] for each in self.get("/alerts")["alerts"] if self.name in each["message"])

    def list_deployments(self, app):
        wait_until(lambda: not self.get(f"/apps/{app}")["deployment_id"], AT_ONCE_S, "the end of the deployment")
        return [each["status"] for each in self.get("/deployments")["deployments"] if each["app_name"] == app][::-1]


@pytest.fixture(scope="module")
def one_node(tmp_path_factory):
    with SimulatedCluster(nodes=1, programs=PROGRAMS, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def stack(one_node, tmp_path):
    made = Stack(one_node, tmp_path, tmp_path.name.replace("_", "-").replace("--", "-")[5:])
    yield made
    one_node.cli(1, "stack", "rm", made.name)


def test_the_update_of_a_one_shot_runs_once_and_a_failed_one_does_not_run_the_old_version(stack):
    for version, exit_code in (1, 0), (2, 0), (3, 1), (3, 1), (2, 0):
        stack.write(
            {"buckets": service(f"tell made {version}; exit {exit_code}", volumes=["data:/data"])},
            volumes={"data": None},
        )
        stack.deploy(code=exit_code)
    assert STORY == ["made 1", "made 2", "made 3", "made 3", "made 2"]
    assert stack.list_deployments("buckets") == ["completed", *["failed", "completed"] * 2], (
        "each failure is rolled back"
    )
    assert stack.list_alerts() == []


def test_a_deploy_calls_each_service_by_its_name_in_the_file(stack):
    """Not `app web`, `service web`, `'web'` or `shop/web`, in progress, warnings and failures alike."""
    outputs = []
    for version, exit_code in (1, 0), (2, 0), (3, 1):
        migrate = service(f"sleep 8; tell {version}; exit {exit_code}")
        web = service(f"tell {version}; sleep 9999", depends_on=AFTER_MIGRATION, volumes=["/cache"])
        stack.write({"migrate": migrate, "web": web})
        outputs.append(stack.deploy(code=exit_code))
    text = "".join(outputs)
    assert "warning: web has its data at /cache" in text
    assert "web: waits for migrate (0 of 1 completed)" in text
    assert "the migration migrate failed" in text
    prose = re.sub(r"(?m)^(create|update|unchanged) .*", "", text)  # The table of changes has a column for the kind.
    assert re.findall(r"(?:\b(?:app|service) |[/'])(?:web|migrate)\b", prose) == [], text


def test_a_server_without_a_restart_policy_is_rolled_back_if_its_new_version_exits_with_0(stack):
    stack.write({"web": service("tell web 1; sleep 9999")})
    stack.deploy()
    stack.write({"web": service("tell usage")})
    assert "Rolled back stack" in stack.deploy(code=1)
    assert (STORY, stack.count_running()) == (["web 1", "usage"], {"web": 1})


def test_the_stack_list_shows_a_rolled_back_deploy_until_the_next_one(stack):
    good = {"web": service("sleep 9999"), "cache": service("sleep 9999", volumes=["/data"])}
    stack.write(good)
    assert "anonymous volume" in stack.deploy()
    stack.write({**good, "web": service("exit 3")})
    text = stack.deploy(code=1)
    assert ("web failed to start" in text, "\nweb: " in text, "anonymous" in text) == (
        True,
        True,
        False,
    ), text
    listed = stack.run("stack", "ls")
    assert "deploy_failed" in listed
    assert "deploy 2 failed and was rolled back: web failed to start" in listed
    assert "no deploy to roll back" in stack.run("stack", "rollback", stack.name, code=ExitCode.CONFLICT)
    stack.write(good)
    stack.deploy()
    assert "MESSAGE" not in stack.run("stack", "ls")
    stack.run("stop", "cache", "-n", stack.name)
    assert "partly_stopped" in stack.run("stack", "ls")


def test_a_plan_hides_passwords_like_the_dashboard(stack):
    stack.write({"web": service("sleep 9999", environment={"TITLE": "a", "DB_PASSWORD": "a", "DSN": "a"})})
    stack.deploy()
    changed = {"TITLE": "My shop", "DB_PASSWORD": "hunter2", "DSN": "postgres://shop:hunter2@db/shop"}
    stack.write({"web": service("sleep 9999", environment=changed)})
    assert ("My shop" in stack.diff(), "hunter2" in stack.diff()) == (True, False)
    assert f"/{CREDENTIAL.pattern}/i" in load_static_files()["/core/differences.js"].body.decode().replace("\\/", "/")
    assert f"/{PUBLIC.pattern}/;" in load_static_files()["/parts/variables.js"].body.decode()


def test_a_second_deploy_starts_a_failed_migration_again(stack):
    migrate = service("told tried && exit 0; tell tried; sleep 5; echo no database yet; exit 1")
    stack.write({"migrate": migrate, "app": service("tell app; sleep 9999", depends_on=AFTER_MIGRATION)})
    text = stack.deploy(code=1)
    assert ("exited with code 1" in text, "no database yet" in text) == (True, True), text
    assert ["start", "app", "migrate"] in map(str.split, stack.deploy().splitlines())
    assert STORY == ["tried", "app"]


def test_a_deploy_and_a_start_restart_crashed_services(stack):
    stack.write({"app": service("tell up; await crash; exit 1")})
    stack.deploy()
    for words in (
        ("stack", "deploy", "-f", stack.file),
        ("start", "app", "-n", stack.name),
        ("stack", "start", stack.name),
    ):
        STORY.append("crash")
        wait_until(lambda: stack.get("/apps/app")["status"] == "failed", AT_ONCE_S, "the crash")
        stack.run(*words)
        assert (STORY[-1], stack.count_running()) == ("up", {"app": 1}), words


@pytest.mark.parametrize(
    "keys",
    [
        pytest.param({"volumes": ["data:/data"]}, id="one writer"),
        pytest.param({"deploy": {"update_config": {"order": "stop-first"}}}, id="stop first"),
    ],
)
def test_a_failed_migration_fails_the_deploy_and_the_old_app_stays(stack, keys):
    def deploy(release, exit_code):
        migrate = service(f"sleep 4; tell migration {release}; exit {exit_code}", volumes=["data:/data"])
        seed = service(f"tell seed {release}", depends_on=AFTER_MIGRATION)
        after_seed = {"seed": AFTER_MIGRATION["migrate"]}
        app = service(f"tell app {release}; sleep 9999", restart="always", depends_on=after_seed, **keys)
        stack.write({"app": app, "seed": seed, "migrate": migrate}, volumes={"data": None})
        STORY.clear()
        return stack.deploy(code=int(exit_code > 0))

    deploy(1, 0)
    for _ in range(2):
        text = deploy(2, 7)
        assert ("exited with code 7" in text, "migration 2" in text) == (True, True), text
        assert stack.list_deployments("app")[-1] == "rolled_back"
        assert (STORY, stack.count_running()["app"]) == (["migration 2"], 1)
    assert stack.list_deployments("migrate") == ["failed", "completed"] * 2
    (last, *_) = (each for each in stack.get("/deployments")["deployments"] if each["app_name"] == "app")
    assert last["message"] == "migrate, which it depends on, has failed: exited with code 7"
    assert stack.get(f"/deployments/{last['id']}")["failed_replicas"][0]["logs"] == "migration 2\n"
    deploy(3, 0)
    assert (STORY, stack.list_alerts()) == (["migration 3", "seed 3", "app 3"], [])


def test_a_changed_app_of_a_stopped_stack_waits_for_its_new_migration(stack):
    for release in 1, 2:
        app = service(f"tell app {release}; sleep 9999", depends_on=AFTER_MIGRATION)
        stack.write({"app": app, "migrate": service(f"sleep 4; tell migration {release}")})
        stack.deploy()
        stack.run("stack", "stop", stack.name)
    assert STORY == ["migration 1", "app 1", "migration 2", "app 2"]


@pytest.mark.parametrize("kind", ["configs", "secrets"])
def test_a_failed_change_of_a_file_fails_again_when_redeployed(stack, kind):
    file = stack.folder / "web.conf"
    stack.write(
        {"web": service("check-files && sleep 9999", **{kind: ["conf"]})}, **{kind: {"conf": {"file": file.name}}}
    )
    file.write_text("first line\nworking value\n")
    stack.deploy()
    file.write_text("first line\nbroken value\n")
    for _ in range(2):
        text = stack.diff()
        assert f"app web\n  - {kind}[conf]: version 1\n  + {kind}[conf]: version 2\n" in text
        assert ("line 2: working value" in text, "line 2: broken value" in text) == (kind == "configs",) * 2
        assert "Rolled back stack" in stack.deploy(code=1)
    file.write_text("first line\nmended value\n")
    stack.deploy()
    assert stack.list_alerts() == []
    noun = "config file" if kind == "configs" else "secret"
    assert f"changed {noun} conf to version 3" in stack.run("app", "history", "web", "-n", stack.name)
    assert "-  conf: 1\n+  conf: 3\n" in stack.run("app", "diff", "web", "-n", stack.name)


@pytest.mark.parametrize("tool", ["apply", "helm"])
def test_a_failed_change_of_a_kubernetes_secret_fails_again_when_redeployed(stack, tool):
    command = ["sh", "-c", "check-files && sleep 9999"]
    container = {"name": "web", "image": "x", "command": command, "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    volumes = [{"name": "v", "secret": {"secretName": "words"}}]
    spec = {"template": {"spec": {"containers": [container], "volumes": volumes}}}
    web = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}
    (stack.folder / "Chart.yaml").write_text("{apiVersion: v2, name: web, version: 1.0.0}")
    file = stack.folder / "templates/all.yaml"
    file.parent.mkdir()
    deploy, delete = {
        "apply": (("apply", "-f", str(file)), ("delete", "-f", str(file))),
        "helm": (("helm", "upgrade", "--install", "web", str(stack.folder)), ("helm", "uninstall", "web")),
    }[tool]
    for word, code in ("good", 0), ("broken", 1), ("broken", 1):
        words = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "words"}, "stringData": {"WORD": word}}
        file.write_text(yaml.safe_dump_all([web, words]))
        stack.run(*deploy, "-n", stack.name, code=code)
    plan = stack.run(*deploy, "-n", stack.name, "--dry-run")
    assert "]: version 2" in plan
    stack.run(*delete, "-n", stack.name)


@pytest.mark.parametrize("action", ["rollback", "pause"])
def test_the_alert_ends_when_the_file_is_reverted(stack, action):
    keys = {"deploy": {"update_config": {"failure_action": action, "order": "start-first"}}}
    for script, code in ("tell web; sleep 9999", 0), ("exit 1", 1), ("exit 1", 1), ("tell web; sleep 9999", 0):
        stack.write({"web": service(script, **keys)})
        text = stack.deploy(code=code)
        assert any("rollout-failed" in each for each in stack.list_alerts()) == bool(code), text
    assert STORY == ["web"]


def test_a_start_restores_the_replicas_from_before_the_first_stop(stack):
    idle = service("sleep 9999")
    services = {"web": idle, "agent": {**idle, "deploy": {"mode": "global"}}, "off": {**idle, "scale": 0}}
    stack.write(services)
    stack.deploy()
    stack.run("scale", "web=3", "-n", stack.name)
    for words in (
        ("stack", "start", stack.name),
        ("stack", "deploy", "-f", stack.file),
        ("stack", "restart", stack.name),
    ):
        stack.run("stop", "web", "web", "-n", stack.name)
        stack.run("stack", "stop", stack.name)
        assert set(stack.count_running().values()) == {0}
        stack.run(*words)
        assert stack.count_running() == {"web": 3, "agent": 1, "off": 0}, words
    before = {each["id"] for each in stack.get("/containers")["containers"]}
    answer = json.loads(stack.run("-o", "json", "stack", "start", stack.name).partition("\n}")[0] + "}")
    assert {each["change"] for each in answer["objects"]} == {"none"}
    stack.run("stack", "restart", stack.name)
    assert before.isdisjoint(each["id"] for each in stack.get("/containers")["containers"])


def test_a_service_that_lacks_its_database_gets_a_suggestion_to_add_one(stack):
    migration = service("echo KeyError: DATABASE_URL; exit 1")
    stack.write({"migrate": migration, "web": service("sleep 600", depends_on=AFTER_MIGRATION)})
    advice = f"Next: migrate has no DATABASE_URL; `hivemind database add postgres -n {stack.name}`"
    assert advice in stack.deploy(code=1)
    stack.write({"migrate": migration | {"environment": {"DATABASE_URL": "wrong"}}})
    assert "database add" not in stack.deploy(code=1)

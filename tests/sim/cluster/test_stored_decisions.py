"""Tests that decisions depend neither on timestamp order, when the clock is set back, nor on message wording."""

import base64
import json
import time

import pytest
import trio

from api.deploy_engine.commit import submission
from api.routes import stack_deploys
from consensus.apply import stack_deploy
from consensus.commands import AdvanceStackDeploy
from consensus.log import feature_levels
from consensus.queries.backups import stack_backups
from consensus.queries.rollouts import rollout_progress, secret_and_config_rollouts
from hivemind.deploying import builds, errors
from tests.hivemind.certificates.making import make_certificate
from tests.sim.cluster import test_added_databases as databases
from tests.sim.cluster.test_build_method import Stack, start_git_site, write_files
from tests.sim.cluster.test_build_method import stack as stack
from tests.sim.cluster.test_disaster_recovery import Site
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD, STARTS
from tests.support.simulated.faults import Faults
from tests.support.simulated.programs import PROGRAMS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
IMAGE = {"image": BOX["image"], "pull_policy": "never"}
APP = IMAGE | {"name": "web", "command": ["serve", "web"]}
WEB = BOX | {"command": ["serve", "web"]}


def set_clock_back(cluster, seconds=600):
    Faults(cluster).step_clock(1, -seconds)


def send_request(cluster, method, path, body=None, status=200, **options):
    with cluster.client(1) as client:
        response = client.request(method, f"/api{path}", json=body, **options)
    assert response.status_code == status, response.text
    return response.json()["data" if status < 300 else "error"]


def write_compose(**services):
    return {"compose.yaml": json.dumps({"services": services})}


def write_secret(stack: Stack, verb, file, value):
    file.write_text(value)
    stack.run("secret", verb, "key", file, "-n", "shop")


def deploy_with_secret(stack: Stack, version):
    web = WEB | {"environment": {"KEY": "${KEY}", "VERSION": version}}
    stack.deploy(write_compose(web=web), "--secret-variable", "KEY=key")


def read_key():
    return next(each["KEY"] for name, each in reversed(STARTS) if name == "web")


@pytest.mark.parametrize("stack", [feature_levels.LEVEL, feature_levels.STORED_DECISIONS - 1], indirect=True)
def test_a_rollback_restores_the_secret_version_that_its_deploy_read(stack, tmp_path):
    """Rows of the older level are still ordered by their timestamps, so that cluster keeps its clock."""
    write_secret(stack, "create", tmp_path / "key", "old")
    deploy_with_secret(stack, "1")
    if feature_levels.LEVEL >= feature_levels.STORED_DECISIONS:
        set_clock_back(stack.cluster)
    write_secret(stack, "update", tmp_path / "key", "new")
    assert "was changed after the last deploy" in json.dumps(stack.get())
    deploy_with_secret(stack, "2")
    assert (read_key(), "was changed after the last deploy" in json.dumps(stack.get())) == ("new", False)
    stack.run("rollback", "shop", "--stack", "--to", 1)
    assert read_key() == "old"


def test_a_secret_that_changes_during_a_deploy_is_not_mistaken_for_the_version_that_it_read(
    stack, tmp_path, monkeypatch
):
    execute = submission.execute_plan

    async def rotate_and_execute(call, *arguments, **options):
        monkeypatch.setattr(submission, "execute_plan", execute)
        await trio.to_thread.run_sync(
            send_request, stack.cluster, "PUT", "/security/secrets/key?namespace=shop", {"value": "new"}
        )
        return await execute(call, *arguments, **options)

    write_secret(stack, "create", tmp_path / "key", "old")
    monkeypatch.setattr(submission, "execute_plan", rotate_and_execute)
    deploy_with_secret(stack, "1")
    first = read_key()
    deploy_with_secret(stack, "2")
    second = read_key()
    stack.run("rollback", "shop", "--stack", "--to", 1)
    assert (first, second, read_key()) == ("old", "new", "old")


def test_a_deployment_from_before_an_app_got_node_access_is_not_executed(stack, tmp_path):
    cluster = stack.cluster
    send_request(cluster, "POST", "/deploy", APP, 201)
    time.sleep(30)
    early = send_request(cluster, "POST", "/deployments", {"app_name": "web", "environment": {"BY": "anyone"}}, 201)
    set_clock_back(cluster, 20)
    send_request(cluster, "PUT", "/apps/web", APP | {"binds": [{"host_path": str(tmp_path), "mount_path": "/host"}]})
    stack.run("wait", "web")
    assert (
        "create it again" in send_request(cluster, "POST", f"/deployments/{early['id']}/execute", status=409)["message"]
    )

    set_clock_back(cluster)
    late = send_request(cluster, "POST", "/deployments", {"app_name": "web", "environment": {"BY": "admin"}}, 201)
    send_request(cluster, "POST", f"/deployments/{late['id']}/execute")


def write_chart(folder, certificates):
    (folder / "templates").mkdir(parents=True, exist_ok=True)
    for name, text in write_files("helm").items():
        (folder / name).write_text(text)
    for name in certificates:
        pem = make_certificate("own", None, f"{name}.example", now_s=time.time() - 86400, days=60)
        data = {"tls.crt": pem.pem, "tls.key": pem.key_pem()}
        data = {key: base64.b64encode(text.encode()).decode() for key, text in data.items()}
        secret = {"kind": "Secret", "type": "kubernetes.io/tls", "metadata": {"name": name}, "data": data}
        service = {"kind": "Service", "metadata": {"name": name}}
        service["spec"] = {"selector": {"app": "helm"}, "ports": [{"port": 80}]}
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
        ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name}}
        ingress["spec"] = {
            "tls": [{"hosts": [f"{name}.example"], "secretName": name}],
            "rules": [{"host": f"{name}.example", "http": {"paths": [path]}}],
        }
        (folder / f"templates/{name}.yaml").write_text("\n---\n".join(map(json.dumps, (secret, service, ingress))))


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_release_is_deleted_with_only_its_own_certificates(stack, tmp_path, is_restored):
    cluster, chart = stack.cluster, tmp_path / "chart"
    pem = make_certificate("own", None, "uploaded.example", now_s=time.time() - 86400, days=60)
    body = {"name": "uploaded", "namespace": "shop", "certificate": pem.pem, "key": pem.key_pem()}
    send_request(cluster, "POST", "/certificates", body, 201)
    set_clock_back(cluster)
    write_chart(chart, ["uploaded"])
    stack.run("helm", "install", "web", chart, "-n", "shop")
    set_clock_back(cluster)
    write_chart(chart, ["uploaded", "own"])
    stack.run("helm", "upgrade", "web", chart, "-n", "shop", "--wait")
    if is_restored:
        site = Site(cluster, tmp_path)
        site.run("backup", "run", "shop")
        site.run("helm", "uninstall", "web", "-n", "shop")
        send_request(cluster, "DELETE", "/certificates/uploaded?namespace=shop")
        assert send_request(cluster, "GET", "/certificates?namespace=shop")["certificates"] == []
        site.run("backup", "restore", "shop", "--yes")
    stack.run("helm", "uninstall", "web", "-n", "shop")
    left = send_request(cluster, "GET", "/certificates?namespace=shop")["certificates"]
    assert [each["name"] for each in left] == ["uploaded"]


def test_a_job_does_not_wait_for_an_update_that_failed_before_its_edit(stack):
    cluster = stack.cluster
    job = IMAGE | {"name": "mail", "schedule": "* * * * *", "depends_on": [{"app": "web", "condition": "started"}]}

    STARTS.clear()
    send_request(cluster, "POST", "/deploy", APP, 201)
    stack.run("wait", "web")
    send_request(cluster, "PUT", "/apps/web", APP | {"command": ["missing"]})
    stack.run("wait", "web", fails=True)
    set_clock_back(cluster)
    send_request(cluster, "POST", "/jobs", job | {"command": ["serve", "mail"]}, 201)
    time.sleep(150)
    assert "mail" in dict(STARTS)


def test_only_compose_files_selected_after_the_last_deploy_change_the_build_method(stack):
    compose, manifest = f"services: {json.dumps({'web': WEB})}", write_files("kubernetes")["app.yaml"]
    stack.deploy({"docker-compose.yml": compose})
    stack.deploy({"app.yaml": compose}, "-f", "app.yaml")
    set_clock_back(stack.cluster)
    stack.push({"app.yaml": compose, "README": ""})
    assert "confirm with" in stack.push({"app.yaml": manifest}, fails=True)
    set_clock_back(stack.cluster)
    stack.deploy({"other.yaml": manifest}, "-f", "other.yaml")
    assert stack.list_services() == ["kubernetes"]


def test_a_commit_from_before_the_last_edit_is_not_deployed_again_with_the_owners_permissions(stack):
    stack.deploy(write_files("compose", "first"))
    (run,) = send_request(stack.cluster, "GET", "/cicd/pipelines/shop/runs?namespace=shop")["runs"]
    send_request(stack.cluster, "POST", "/users", {"username": "olga", "password": PASSWORD, "role": "viewer"}, 201)
    stack.run("tenant", "create", "team")
    stack.run("tenant", "add-namespace", "team", "shop")
    stack.run("tenant", "add-member", "team", "olga", "--role", "operator")
    set_clock_back(stack.cluster, 20)
    stack.deploy(write_files("compose", "second"), "--branch", "other")
    path = f"/cicd/pipelines/shop/runs/{run['id']}/rerun?namespace=shop"
    assert (
        "before the last change"
        in send_request(stack.cluster, "POST", path, None, 403, auth=("olga", PASSWORD))["message"]
    )


def test_a_restore_is_followed_by_a_backup(simulate, tmp_path):
    """The clock stays within the slack beyond which a backup from the future is repeated anyway."""
    site = Site(simulate(nodes=1, seed=1), tmp_path)
    site.deploy("shop")
    site.run("backup", "run")
    set_clock_back(site.cluster, 50)
    site.run("backup", "restore", "shop", "--yes")
    before = len(json.loads(site.cluster.cli(1, "backup", "ls", "shop", "-o", "json").stdout))
    time.sleep(stack_backups.FIRST_DELAY_S + 120)
    assert len(json.loads(site.cluster.cli(1, "backup", "ls", "shop", "-o", "json").stdout)) == before + 1


@pytest.mark.parametrize("is_backup_dated_later", [False, True])
def test_a_rollback_with_data_uses_the_last_backup_before_its_deploy(simulate, tmp_path, is_backup_dated_later):
    """Retention must keep that backup, too. The volume is in no storage pool, so the deploy takes no snapshot."""
    site = Site(simulate(nodes=1, seed=1), tmp_path)
    keep = {"keep": {"last": 1, "daily": 0, "weekly": 0, "monthly": 0}, "keep_hours": 0}
    send_request(site.cluster, "PATCH", "/backups/policy", keep)
    site.deploy("shop")
    site.write("good")
    site.run("backup", "run")
    time.sleep(0 if is_backup_dated_later else 60)
    if is_backup_dated_later:
        set_clock_back(site.cluster, 50)
    site.deploy("shop", 2)
    if not is_backup_dated_later:
        set_clock_back(site.cluster, 50)
    site.write("damaged")
    site.run("backup", "run")
    site.run("stack", "rollback", "shop", "--with-data", "--yes")
    assert site.starts[-1] == ("shop 1", ["good"])


def test_a_new_volume_does_not_inherit_the_backup_of_a_deleted_volume_of_that_name(simulate, tmp_path):
    site = Site(simulate(nodes=1, seed=1), tmp_path)
    site.deploy("shop")
    site.run("backup", "run")
    site.run("stack", "rm", "shop", "--volumes")
    set_clock_back(site.cluster, 50)
    site.deploy("shop")
    assert stack_backups.PENDING in site.run("backup", "status", "shop", "-o", "json")


def test_password_attempts_are_counted_regardless_of_the_error_text(stack, monkeypatch):
    async def refuse_new(process):
        return 1 if process.read_environment().get("MYSQL_PASSWORD") == "new" else await PROGRAMS["sh"](process)

    stack.cluster.programs |= {"mariadb": databases.run_database, "sh": refuse_new}
    stack.run("admin", "config", "set", "databases.mariadb_image", "mariadb:local")
    stack.deploy(write_compose(web=WEB))
    stack.run("database", "add", "mariadb", "-n", "shop")
    send_request(stack.cluster, "PUT", "/security/secrets/mariadb.password?namespace=shop", {"value": "new"})

    def count_attempts():
        found = send_request(stack.cluster, "GET", "/deployments?namespace=shop")["deployments"]
        return [each["status"] for each in found].count("rolled_back")

    wait_until(count_attempts, 900, "the first attempt", poll_s=5)
    monkeypatch.setattr(secret_and_config_rollouts, "_describe_new_version", lambda *_: "the password, as changed")
    wait_until(lambda: count_attempts() >= secret_and_config_rollouts.PASSWORD_ATTEMPTS, 1800, "more", poll_s=5)
    time.sleep(300)
    assert count_attempts() == secret_and_config_rollouts.PASSWORD_ATTEMPTS


def test_a_stack_shows_an_update_that_is_dated_before_its_app(stack):
    stack.deploy(write_compose(web=WEB))
    set_clock_back(stack.cluster)
    body = {"app_name": "shop/web", "environment": {"A": "b"}}
    update = send_request(stack.cluster, "POST", "/deployments", body, 201)
    send_request(stack.cluster, "POST", f"/deployments/{update['id']}/execute")
    assert update["id"] in json.dumps(stack.get())


def test_a_cancelled_deploy_is_recognised_regardless_of_its_message(stack, tmp_path, monkeypatch):
    def deploy(*flags, **web):
        (tmp_path / "compose.yaml").write_text(write_compose(web=WEB | web)["compose.yaml"])
        stack.run("stack", "deploy", "shop", "-f", tmp_path / "compose.yaml", *flags)

    def reword(**fields):
        return AdvanceStackDeploy(**fields | {"message": "stopped on request"})

    monkeypatch.setattr(stack_deploys, "AdvanceStackDeploy", reword)
    deploy()
    deploy("--detach", "--atomic", healthcheck={"test": ["CMD", "false"], "start_period": "10m"})
    send_request(stack.cluster, "POST", "/stacks/shop/deploys/2/cancel")
    assert stack.get()["cause"]["stage"] == "cancelled"


def test_the_stage_of_a_failed_push_does_not_depend_on_its_wording(tmp_path, monkeypatch):
    """The cluster starts here, because pytest replaces the simulated processes' output after the fixtures."""

    def push(name):
        # A command that follows the run would capture the output of its simulated process.
        stack.repository.push(write_compose(web=WEB | {"environment": {"NAME": name}}))
        stack.run("pipeline", "trigger", "shop", "-n", "shop")
        runs = "/cicd/pipelines/shop/runs?namespace=shop"
        wait_until(lambda: send_request(stack.cluster, "GET", runs)["runs"][0]["end_time"], 600, "the end of the run")
        return stack.get()["cause"]["stage"]

    class Reworded(errors.ImageNotBuilt):
        def __init__(self):
            super().__init__("web", "")
            self.summary = "the build has failed"

    def fail_build(*_, **__):
        raise Reworded

    with start_git_site(tmp_path / "cluster") as site:
        stack = Stack(*site)
        stack.deploy(write_compose(web=WEB))
        stages = [push("${MISSING:?not ready: wait for that}")]
        with monkeypatch.context() as patch:
            patch.setattr(stack_deploy, "explain_step_refusal", lambda *_: "a restore is in the way")
            stages.append(push("blocked"))
            patch.setattr(builds, "list_builds", fail_build)
            stages.append(push("unbuilt"))
    assert stages == ["config", "conflict", "build"]


def test_a_stack_shows_a_finished_update_that_is_dated_before_its_files(stack):
    stack.deploy(write_compose(web=WEB))
    set_clock_back(stack.cluster)
    update = send_request(
        stack.cluster, "POST", "/deployments", {"app_name": "shop/web", "environment": {"A": "b"}}, 201
    )
    path = f"/deployments/{update['id']}"
    send_request(stack.cluster, "POST", f"{path}/execute")
    wait_until(lambda: send_request(stack.cluster, "GET", path)["status"] == "completed", 120, "the update")
    assert update["id"] in json.dumps(stack.get())


def test_scaling_up_is_judged_only_by_the_replicas_that_it_adds(stack, monkeypatch):
    seen, list_tasks = [], rollout_progress._list_desired_tasks
    monkeypatch.setattr(rollout_progress, "_list_desired_tasks", lambda *args: seen.append(args) or list_tasks(*args))
    send_request(stack.cluster, "POST", "/deploy", APP | {"replicas": 2}, 201)
    wait_until(lambda: len(send_request(stack.cluster, "GET", "/containers")["containers"]) == 2, 120, "two replicas")
    set_clock_back(stack.cluster)
    update = send_request(stack.cluster, "POST", "/deployments", {"app_name": "web", "replicas": 3}, 201)
    send_request(stack.cluster, "POST", f"/deployments/{update['id']}/execute")
    wait_until(
        lambda: send_request(stack.cluster, "GET", f"/deployments/{update['id']}")["status"] == "completed", 120, "it"
    )
    assert len(rollout_progress.list_new_revision_replicas(*seen[-1])) == 1


def test_a_rollback_reads_a_commit_from_the_folder_in_which_it_was_deployed(stack):
    stack.deploy(write_files("compose", "old"))
    stack.deploy({"deploy/stack.yml": f"services: {json.dumps({'new': WEB})}"}, "--path", "deploy", "-f", "stack.yml")
    assert stack.list_services() == ["new"]
    stack.run("stack", "rollback", stack.name)
    assert stack.list_services() == ["old"]

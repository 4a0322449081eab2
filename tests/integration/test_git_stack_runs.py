"""Tests stack deploys from a git repository over HTTPS, with a real daemon, its child process and a real engine."""

import json
from collections.abc import Iterator

import httpx2
import pytest

from tests.support.images import BUSYBOX_IMAGE
from tests.support.sops import FILES as SOPS_FILES
from tests.support.sops import encrypt
from tests.support.stack_site import Site, open_site
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker

_SLEEP = "trap 'exit 0' TERM; sleep 600 & wait"
_DOCKERFILE = f"FROM {BUSYBOX_IMAGE}\nCOPY word /word\nCMD {_SLEEP}\n"
_COMPOSE = """
services:
  web:
    build: .
    environment: {GREETING: "${GREETING}", PASSWORD: "${PASSWORD}"}
    volumes: ["./data:/data", "../shared/motd:/motd:ro"]
"""
_DATABASE = f"""
  db:
    image: {BUSYBOX_IMAGE}
    command: [sh, -c, "{_SLEEP}"]
    volumes: ["rows:/rows"]
volumes: {{rows: {{}}}}
"""
_DEPLOYMENT = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: NAME}}
spec:
  selector: {{matchLabels: {{app: NAME}}}}
  template:
    metadata: {{labels: {{app: NAME}}}}
    spec:
      containers:
        - name: main
          image: {BUSYBOX_IMAGE}
          command: [sh, -c, "{_SLEEP}"]
          env: [{{name: WORD, value: "VALUE"}}]
"""
_HOOK = f"""
apiVersion: batch/v1
kind: Job
metadata: {{name: migrate, annotations: {{helm.sh/hook: "pre-install,pre-upgrade"}}}}
spec:
  backoffLimit: 0
  template:
    spec: {{restartPolicy: Never, containers: [{{name: main, image: "{BUSYBOX_IMAGE}", command: ["COMMAND"]}}]}}
"""


@pytest.fixture(scope="module")
def site(docker_host, tmp_path_factory) -> Iterator[Site]:
    with open_site(docker_host, tmp_path_factory.mktemp("stacks")) as opened:
        yield opened


@pytest.mark.soak
def test_a_compose_project_is_redeployed_on_push_and_survives_broken_commits(site):
    site.ask("POST", "/security/secrets/create", {"name": "word", "namespace": "shop", "value": "s3cret-word\n"})
    site.follow("shop", secret_variables={"PASSWORD": "word"})
    files = {"compose.yaml": _COMPOSE + _DATABASE, "Dockerfile": _DOCKERFILE, "word": "one", "data/seed": "1"}
    neighbours = {"compose.yaml": f"services: {{other: {{image: {BUSYBOX_IMAGE}}}}}", "shared/motd": "hello"}
    site.deploy("shop", {**{f"shop/{name}": text for name, text in files.items()}, **neighbours})
    first = site.get_app("shop", "web")
    assert site.list_apps("shop") == ["db", "web"]
    assert (first["status"], first["env"]) == ("running", {"GREETING": "", "PASSWORD": "$(HIVEMIND_SECRET_PASSWORD)"})

    hook = site.ask("POST", "/cicd/pipelines/shop/webhook")

    def is_built(path):
        commit = {"id": site.git.push("A change", {path: "again"}), "modified": [path]}
        body = json.dumps({"ref": "refs/heads/main", "before": "1" * 40, "after": commit["id"], "commits": [commit]})
        headers = {"X-Gitlab-Token": hook["secret"], "X-Gitlab-Event": "Push Hook", "Content-Type": "application/json"}
        return bool(site.client.post(hook["path"], content=body, headers=headers).json()["data"].get("run_id"))

    assert [is_built("shared/other"), is_built("shared/motd")] == [False, True]
    site.deploy("shop", {"README": "after that run"})

    def list_replicas():
        return [each["id"] for each in site.get_app("shop", "web")["containers"] if each["status"] == "running"]

    replicas = list_replicas()
    assert "building" not in site.deploy("shop", {"README": "elsewhere"})["log"]
    assert list_replicas() == replicas

    site.deploy("shop", {"shop/compose.yaml": _COMPOSE, "shop/Dockerfile": f"{_DOCKERFILE}ENV NEW=1\n"})
    good = site.get_app("shop", "web")["image_digest"]
    assert good != first["image_digest"]
    assert (site.list_apps("shop"), site.list_volumes("shop")) == (["web"], {"rows", "data"})

    for broken, reason in (
        ({"shop/compose.yaml": "services: ["}, "deploy: shop/compose.yaml: line "),
        ({"shop/compose.yaml": 'services: {web: {image: x, ports: ["${PASSWORD}"]}}'}, "***"),
        ({"shop/compose.yaml": _COMPOSE, "shop/Dockerfile": f"{_DOCKERFILE}COPY missing /\n"}, "missing"),
        ({"shop/Dockerfile": f"{_DOCKERFILE}CMD exit 3\n"}, "deploy: the update of web was rolled back"),
    ):
        run = site.push("shop", broken)
        assert run["status"] == "failed", run["log"]
        assert reason in run["message"].partition("\n")[0]
        assert "s3cret-word" not in run["message"] + run["log"]
        assert (site.get_app("shop", "web")["image_digest"], len(list_replicas())) == (good, 1)


@pytest.mark.soak
def test_only_builds_that_use_the_commit_are_rebuilt_for_a_new_commit(site):
    def list_containers():
        return {name: site.get_app("stamp", name)["containers"][0]["id"] for name in ("plain", "web")}

    services = {"web": {"build": "web"}, "plain": {"build": "plain"}}
    files = {
        "stamp/compose.yaml": json.dumps({"services": services}),
        "stamp/web/Dockerfile": f"FROM {BUSYBOX_IMAGE}\nARG COMMIT\nRUN echo $COMMIT > /commit\nCMD {_SLEEP}\n",
        "stamp/plain/Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCMD {_SLEEP}\n",
    }
    site.follow("stamp")
    site.deploy("stamp", files)
    before = list_containers()
    run = site.deploy("stamp", {"stamp/README": "a change"})
    assert site.cluster.cli(1, "exec", "stamp/web", "--", "cat", "/commit").stdout.strip() == run["commit_hash"]
    assert [name for name, container in list_containers().items() if container != before[name]] == ["web"]


def test_manifests_deploy_as_a_stack_and_include_files_generated_by_steps(site):
    step = {"name": "render", "image": BUSYBOX_IMAGE, "command": "sed s/NAME/made/ kube/template > kube/made.yaml"}
    site.follow("kube", {"steps": [step]}, variables={"WORD": "one"})
    template = _DEPLOYMENT.replace("VALUE", "${WORD} ${OTHER}")
    site.deploy("kube", {"kube/template": template, "kube/old.yaml": template.replace("NAME", "old")})
    assert site.list_apps("kube") == ["made", "old"]
    assert site.get_app("kube", "made")["env"]["WORD"] == "one ${OTHER}"
    site.deploy("kube", {"kube/old.yaml": ""})
    assert site.list_apps("kube") == ["made"]

    job = _HOOK.replace(', annotations: {helm.sh/hook: "pre-install,pre-upgrade"}', "")
    run = site.push("kube", {"kube/job.yaml": job.replace("COMMAND", "false")})
    assert (run["status"], "job migrate fails: " in run["message"].partition("\n")[0]) == ("failed", True), run
    site.deploy("kube", {"kube/job.yaml": job.replace("COMMAND", "true")})


def test_a_chart_is_installed_and_upgraded(site):
    site.follow("chart", files=["../production.yaml"], variables={"WORD": "one"})
    claim = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: rows}, spec: {}}"
    files = {
        "chart/Chart.yaml": "{apiVersion: v2, name: chart, version: 1.0.0}",
        "chart/values.yaml": "word: default",
        "chart/templates/app.yaml": _DEPLOYMENT.replace("NAME", "web").replace("VALUE", "{{ .Values.word }}"),
        "chart/templates/claim.yaml": claim,
        "chart/templates/hook.yaml": _HOOK.replace("COMMAND", "true"),
        "production.yaml": "word: ${WORD}",
    }
    site.deploy("chart", files)
    assert (site.list_apps("chart"), site.get_app("chart", "web")["env"]["WORD"]) == (["web"], "one")
    site.deploy("chart", {"production.yaml": "", "chart/templates/claim.yaml": ""})
    assert (site.get_app("chart", "web")["env"]["WORD"], site.list_volumes("chart")) == ("default", {"rows"})
    broken = {"production.yaml": "word: new", "chart/templates/hook.yaml": _HOOK.replace("COMMAND", "false")}
    run = site.push("chart", broken)
    assert (run["status"], "migrate" in run["message"].partition("\n")[0]) == ("failed", True), run
    assert site.get_app("chart", "web")["env"]["WORD"] == "default"


@pytest.mark.soak
def test_a_member_of_a_tenant_deploys_until_they_are_removed(site):
    login = {"username": "joe", "password": "a long enough phrase"}
    site.ask("POST", "/tenants", {"name": "team", "namespaces": ["team"]})
    site.ask("POST", "/tenants/team/members", {**login, "role": "operator"})
    with httpx2.Client(base_url=site.cluster.node(1).url, auth=tuple(login.values())) as client:
        Site(site.cluster, client, site.git).follow("team")
    files = {"compose.yaml": _COMPOSE, "Dockerfile": _DOCKERFILE, "word": "one", "data/seed": "1"}
    site.deploy("team", {**{f"team/{name}": text for name, text in files.items()}, "shared/motd": "hello"})
    run = site.push("team", {"team/compose.yaml": f"{_COMPOSE}    privileged: true\n"})
    assert (run["status"], "need permission nodes:update" in run["message"]) == ("failed", True), run
    site.ask("DELETE", "/tenants/team/members/joe")
    run = site.push("team", {"team/compose.yaml": _COMPOSE})
    assert (run["status"], "its owner was deleted" in run["message"]) == ("failed", True), run


@pytest.mark.soak
def test_a_deploy_is_finished_after_its_daemon_was_killed(site):
    def kill_in_rollout(place):
        wait_until(lambda: site.get_app("crash", "web")["deployment_id"], 90.0, "the rollout", poll_s=0.1)
        assert site.ask("GET", place)["end_time"] is None
        site.cluster.node(1).kill9()
        site.cluster.node(1).start()
        site.cluster.wait_ready([1])

    site.follow("crash")
    files = {"compose.yaml": "services: {web: {build: .}}", "Dockerfile": _DOCKERFILE, "word": "one"}
    site.deploy("crash", {f"crash/{name}": text for name, text in files.items()})
    before = site.get_app("crash", "web")["image_digest"]
    run = site.push("crash", {"crash/word": "two"}, kill_in_rollout)
    assert run["status"] == "success", run
    assert site.get_app("crash", "web")["image_digest"] != before


def test_sops_files_are_decrypted_and_missing_files_are_reported(site):
    key, sealed = ((SOPS_FILES / name).read_text() for name in ("key.txt", "app.env"))
    site.ask("POST", "/security/secrets/create", {"name": "age", "namespace": "vault", "value": key})
    site.follow("vault", secret_variables={"SOPS_AGE_KEY": "age"})
    web = {
        "image": BUSYBOX_IMAGE,
        "command": ["sh", "-c", _SLEEP],
        "env_file": "app.env",
        "environment": {"KEY": "${SOPS_AGE_KEY:-hidden}"},
        "volumes": ["./app.conf:/app.conf:ro"],
    }
    files = {"compose.yaml": json.dumps({"services": {"web": web}}), "app.env": sealed, "app.conf": "a"}
    site.deploy("vault", {f"vault/{name}": text for name, text in files.items()})
    environment = site.get_app("vault", "web")["env"]
    assert (environment["A"], environment["KEY"]) == ("b c", "hidden")
    assert "app.conf does not exist" in site.deploy("vault", {"vault/app.conf": None})["log"]
    manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {a: b}}"
    run = site.push("vault", {"vault/compose.yaml": None, "vault/map.yaml": manifest})
    assert (run["status"], "--type" in run["message"], site.list_apps("vault")) == ("failed", True, ["web"]), run


@pytest.mark.sops
def test_a_decrypted_value_reaches_the_container_but_not_the_spec(site, tmp_path):
    key, password = (SOPS_FILES / "key.txt").read_text(), "marked-value-4711"
    site.ask("POST", "/security/secrets/create", {"name": "age", "namespace": "cache", "value": key})
    site.follow("cache", secret_variables={"SOPS_AGE_KEY": "age"})
    web = {"image": BUSYBOX_IMAGE, "command": ["sh", "-c", _SLEEP, "${CACHE_PASSWORD}"]}
    sealed = encrypt(tmp_path / ".env", f"CACHE_PASSWORD={password}\n".encode()).read_text()
    run = site.deploy("cache", {"cache/compose.yaml": json.dumps({"services": {"web": web}}), "cache/.env": sealed})
    assert password not in str(
        [run, site.get_app("cache", "web"), site.ask("GET", "/apps/web/history?namespace=cache")]
    )
    assert password in site.cluster.cli(1, "exec", "cache/web", "--", "cat", "/proc/1/cmdline").stdout


def test_a_late_webhook_cancels_a_run_only_for_a_newer_commit(site):
    site.follow("late")
    hook = site.ask("POST", "/cicd/pipelines/late/webhook")
    compose = f"""
services:
  web:
    image: {BUSYBOX_IMAGE}
    command: [sh, -c, "{_SLEEP}"]
    healthcheck: {{test: [CMD, "CHECK"], interval: 1s, start_period: 10m}}
"""

    def deliver(commit):
        commits = [{"id": commit, "modified": ["late/compose.yaml"]}]
        body = json.dumps({"ref": "refs/heads/main", "before": "1" * 40, "after": commit, "commits": commits})
        headers = {"X-Gitlab-Token": hook["secret"], "X-Gitlab-Event": "Push Hook", "Content-Type": "application/json"}
        return site.client.post(hook["path"], content=body, headers=headers).json()["data"]["run_id"]

    def read_run(run_id, part=""):
        return site.ask("GET", f"/cicd/pipelines/late/runs/{run_id}{part}")

    broken = site.git.push("Broken", {"late/compose.yaml": compose.replace("CHECK", "false")})
    first = site.ask("POST", "/cicd/pipelines/late/trigger")["run_id"]
    wait_until(lambda: read_run(first)["step"] == "deploy", 180.0, "the clone")
    deliver(broken)
    wait_until(lambda: "brings no new commit" in str(read_run(first, "/log")), 180.0, lambda: str(read_run(first)))
    last = deliver(site.git.push("Mended", {"late/compose.yaml": compose.replace("CHECK", "true")}))
    wait_until(lambda: read_run(last)["end_time"], 180.0, lambda: str(read_run(last, "/log")), poll_s=0.5)
    assert (read_run(first)["message"], read_run(last)["status"]) == (
        "it was still queued, and was superseded by run 3",
        "success",
    )

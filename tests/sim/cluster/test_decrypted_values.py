"""Tests that SOPS-encrypted values reach containers, but no response, export, log or unencrypted row."""

import json
import re

import pytest
import trio

from runtime.engine.env_file import with_env_file
from tests.support.sops import KEY, encrypt

pytestmark = [pytest.mark.slow, pytest.mark.sops]
MARK = "marked-"
COMPOSE = """
include: [part/compose.yaml]
x-shared: &shared {URL: "redis://:${PASSWORD}@db"}
services:
  web:
    image: shop:${TAG}
    command: record --requirepass ${PASSWORD}
    environment: {<<: *shared, PASSED: null, VERSION: "${TAG}"}
    env_file: [app.env, {path: raw.env, format: raw}, whole.txt]
    label_file: labels.env
    mem_limit: ${MEMORY}
    healthcheck: {test: [CMD, echo, "${PASSWORD}"]}
    post_start: [{command: [echo, "${PASSWORD}"]}]
    configs: [settings]
    secrets: [key, token]
configs: {settings: {content: "password ${PASSWORD}"}}
secrets: {key: {file: key.json}, token: {environment: PASSWORD}}
"""
VARIABLES = 'PASSWORD="marked-{}" # note\nPASSED=marked-passed\nUNUSED=marked-unused\nTAG=v1.2.3\nMEMORY=128m\n'
ENCRYPTED = {
    "app.env": "export QUOTED='marked-$a b'\nLINES=\"marked-a\\nb\"\nPASSWORD=marked-${TAG}\n",
    "raw.env": 'RAW="marked-raw"\n',
    "whole.txt": 'WHOLE="first\nmarked-whole"\n',
    "labels.env": "token=marked-label\n",
    "part/.env": "INCLUDED=marked-included\n",
    "key.json": '{"key": "marked-key"}',
}
TEMPLATE = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {tier: {{ .Values.tier }} } }
    spec:
      containers:
        - {name: web, image: x, command: [record, "{{ .Values.auth.password }}", "{{ .Values.round }}"]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {a: "is {{ .Values.auth.password }}"} }
---
apiVersion: batch/v1
kind: Job
metadata: {name: check, annotations: {helm.sh/hook: "post-install,pre-upgrade,test"} }
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - {name: check, image: x, command: [check], envFrom: [{configMapRef: {name: settings} }]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed}
spec: {podSelector: {matchLabels: {tier: {{ .Values.tier }} } } }
"""


async def _check(process):
    return int(not with_env_file(process.spec).env["a"].startswith(f"is {MARK}"))


class Shop:
    """A node whose containers record how they were started."""

    def __init__(self, simulate):
        self.started = []
        self.cluster = simulate(
            nodes=1, programs={"record": self._record, "check": _check}, options=["--label", "hivemind.unguarded=shop"]
        )

    async def _record(self, process):
        self.started.append(with_env_file(process.spec))
        await trio.sleep_forever()

    def run(self, command):
        done = self.cluster.cli(1, *command.split())
        assert done.returncode == 0, done.stderr
        assert MARK not in done.stdout + done.stderr
        return done.stdout + done.stderr

    def deploy_stored_files(self, stack):
        """Deploy as the dashboard's editor does."""
        with self.cluster.client(1) as client:
            files = client.get("/api/stacks/shop/file").json()["data"]
            read = client.post("/api/stacks/shop/compose", json=files).json()["data"]
            return client.put(f"/api/stacks/{stack}", json={"compose": read["compose"], "source": read["source"]})

    def check_nothing_leaks(self, *expected):
        """Read every route that can be about the app, as an admin, and all files of the replicated log."""
        with self.cluster.client(1) as client:
            (container, *_) = client.get("/api/apps/web?namespace=shop").json()["data"]["containers"]
            names = {"app_name": "web", "stack_name": "shop", "release_name": "shop", "container_id": container["id"]}
            read = set()
            for path, methods in client.get("/api/openapi.json").json()["paths"].items():
                path = path.removeprefix("/api")
                is_known = set(re.findall(r"\{(\w+)\}", path)) <= set(names)
                if "get" in methods and is_known and path.startswith(_AREAS):
                    response = client.get(f"/api{path.format(**names)}?namespace=shop")
                    if response.status_code == 400:
                        response = client.get(f"/api{path.format(**names)}")
                    assert MARK not in response.text, path
                    read |= {path} if response.is_success else set()
        assert read >= {"/apps/{app_name}/history", "/events", *expected}
        logs = [path.read_bytes() for path in self.cluster.data_dir.rglob("raft/**/*") if path.is_file()]
        assert any(b"HIVEMIND_SECRET_DECRYPTED_" in each for each in logs)
        assert not any(MARK.encode() in each for each in logs)
        assert MARK not in self.cluster.log_tails()


_AREAS = (
    "/apps",
    "/stacks",
    "/containers",
    "/deployments",
    "/events",
    "/services",
    "/security",
    "/helm/releases",
    "/config",
)


@pytest.fixture
def shop(simulate, tmp_path, monkeypatch):
    for name, value in KEY.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    return Shop(simulate)


@pytest.mark.parametrize(("file", "flags"), [(".env", ""), ("live.env", "--env-file live.env")])
def test_decrypted_values_of_a_compose_project_do_not_leak(shop, tmp_path, file, flags):
    (tmp_path / "part").mkdir()
    (tmp_path / "part/compose.yaml").write_text("services: {part: {image: x, command: 'sleep 9999 ${INCLUDED}'}}")
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    for name, text in ENCRYPTED.items():
        encrypt(tmp_path / name, text.encode())
    for version in ("old", "new"):
        encrypt(tmp_path / file, VARIABLES.format(version).encode())
        shop.run(f"stack diff shop {flags}")
        shop.run(f"stack deploy shop {flags}")
        assert shop.started[-1].args[-1] == f"marked-{version}"
    expected = {"QUOTED": "marked-$a b", "LINES": "marked-a\nb", "PASSWORD": "marked-v1.2.3", "RAW": '"marked-raw"'}
    assert expected.items() <= shop.started[-1].env.items()
    shop.run(f"stack deploy shop {flags}")
    assert len(shop.started) == 2

    shop.run("stack rollback shop")
    assert (len(shop.started), shop.started[-1].args[-1]) == (3, "marked-old")
    # The stored files refer to the values of their own deploy.
    assert shop.deploy_stored_files("shop").is_success
    shop.run("wait shop/web")
    assert shop.started[-1].args[-1] == "marked-old"
    assert {each["change"] for each in shop.deploy_stored_files("shop").json()["data"]["objects"]} == {"none"}
    elsewhere = shop.deploy_stored_files("copy")
    assert (elsewhere.is_success, "DECRYPTED_PASSWORD" in elsewhere.text) == (False, True)
    shop.check_nothing_leaks("/stacks/{stack_name}/file")


def test_decrypted_values_of_a_chart_do_not_leak(shop, tmp_path):
    (tmp_path / "chart/templates").mkdir(parents=True)
    (tmp_path / "chart/Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    (tmp_path / "chart/templates/all.yaml").write_text(TEMPLATE)
    (tmp_path / "chart/templates/NOTES.txt").write_text("Log in with {{ .Values.auth.password }}")
    for version in ("old", "new"):
        encrypt(tmp_path / f"{version}.yaml", f"{{tier: front, auth: {{password: marked-{version}}}}}".encode())
    for command, version in (
        ("install shop ./chart -f old.yaml --wait", "old"),
        ("test shop", "old"),
        ("diff shop ./chart -f new.yaml", "old"),
        ("upgrade shop ./chart -f new.yaml --wait", "new"),
        ("upgrade shop ./chart --reuse-values --set round=2 --wait", "new"),
        ("rollback shop 1 --wait", "old"),
        ("template shop ./chart --set auth.password=<hidden>,tier=front", "old"),
    ):
        shop.run(f"helm {command} -n shop")
        shop.run("helm get all shop -n shop")
        assert shop.started[-1].command[1] == f"marked-{version}"
    # The policy selects the app by this label.
    assert json.loads(shop.run("app info shop/web -o json"))["labels"]["tier"] == "front"
    shop.check_nothing_leaks("/helm/releases/{release_name}")
    shop.run("helm uninstall shop -n shop")
    assert json.loads(shop.run("secret ls -n shop -o json")) == []

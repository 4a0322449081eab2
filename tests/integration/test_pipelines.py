"""Tests a pipeline with an HTTPS repository and a real engine: a failing test, a push that fixes it, and an update."""

import json
from pathlib import Path
from typing import Any

import httpx2
import pytest
from playwright.sync_api import expect

from runtime.engine.docker.pipeline_caches import CACHE_LABEL
from runtime.engine.docker.pipeline_workspaces import LABEL
from tests.conformance.cases import by_heading
from tests.conformance.shapes import Allowed, differences
from tests.support.browser import chromium, load, logged_in, why_no_browser
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.engine_api import EngineApi
from tests.support.git_server import GitServer
from tests.support.images import BUSYBOX_IMAGE
from tests.support.leaders import catch_up
from tests.support.notice_receiver import Receiver
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker

_OPTIONS = ("--allowed-targets", "127.0.0.0/8")
"""The servers of the tests are on loopback addresses."""
_REPORT = '<testsuite><testcase classname="sums" name="adds"{}</testsuite>'
_FAILING = _REPORT.format('><failure message="expected 4, got 5"/></testcase>')
_PASSING = _REPORT.format("/>")
_FILES = {
    "Dockerfile": f"FROM {BUSYBOX_IMAGE}\nCOPY built /built\nCMD trap 'exit 0' TERM; sleep 600 & wait\n",
    ".dockerignore": "reports\n",
    "result.xml": _FAILING,
    "word": "one",
}
_PIPELINE = {
    "name": "web",
    "repository_secret": "repo-token",
    "build_config": {
        "build_command": 'echo "building $STAGE"\ncp word built\ncat /cache/built || true\ncp word /cache/built',
        "docker_image": BUSYBOX_IMAGE,
        "build_args": {"STAGE": "production"},
    },
    "cache_config": {"paths": ["/cache"]},
    "deployment_config": {
        "strategy": {"type": "blue-green", "verification_timeout": 60, "keep_old": "0s"},
        "environment": "production",
        "replicas": 2,
    },
    "test_config": {
        "test_command": "test -s built; mkdir -p reports/unit; cp result.xml reports/unit/",
        "reports_path": "reports",
        "timeout_seconds": 60,
    },
}

_SECRET = {"name": "repo-token"}
_STEPS = {
    "build_config": {"docker_image": "none.invalid/none"},
    "test_config": {},
    "cache_config": {"paths": ["/cache"], "size": 1},
    "steps": [
        {
            "name": "compile",
            "image": BUSYBOX_IMAGE,
            "command": 'echo "$STAGE $SHORT $TOKEN"; cp word built',
            "env": {"SHORT": "t0"},
            "secrets": [{**_SECRET, "env": "TOKEN"}],
        },
        {
            "name": "check",
            "image": BUSYBOX_IMAGE,
            "command": 'test -s built; echo "$(cat /run/secrets/repo-token) from a file"; test -z "$TOKEN"',
            "secrets": [_SECRET],
            "timeout": "1m",
            "reports_path": "result.xml",
        },
    ],
}


def _call_api(client: httpx2.Client, method: str, path: str, **more: Any) -> Any:
    answer = client.request(method, f"/api{path}", **more)
    assert answer.status_code < 300, f"{method} {path}: {answer.status_code} {answer.text}"
    return answer.json()["data"]


def test_a_push_leads_to_running_replicas(docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with GitServer(tmp_path, login="x-access-token:t0ken") as git, Receiver() as receiver:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        about = {"repository_url": git.url, "webhook_url": f"{receiver.url}/hook", "webhook_secret": "hook-key"}
        with (
            Cluster(
                nodes=2, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host, options=_OPTIONS
            ) as cluster,
            cluster.client(1) as first,
            cluster.client(2) as second,
        ):

            def result_of(run_id: str) -> dict[str, Any]:
                place = f"/cicd/pipelines/web/runs/{run_id}"

                def ended() -> bool:
                    return _call_api(first, "GET", place)["end_time"] is not None

                wait_until(ended, 90.0, lambda: f"the end of {_call_api(first, 'GET', place)}", poll_s=0.2)
                catch_up(cluster)
                result: dict[str, Any] = _call_api(first, "GET", place)
                return result

            git.push("Add sums", _FILES)
            _call_api(first, "POST", "/security/secrets/create", json={"name": "repo-token", "value": "t0ken\n"})
            _call_api(first, "POST", "/security/secrets/create", json={"name": "hook-key", "value": "key"})
            _call_api(first, "POST", "/cicd/pipelines", json={**_PIPELINE, **about})

            triggered = _call_api(first, "POST", "/cicd/pipelines/web/trigger")
            assert list(differences(by_heading()["Trigger Pipeline"].response, triggered, Allowed())) == []
            failed = result_of(triggered["run_id"])
            assert (failed["status"], failed["step"], failed["author"]) == ("failed", "test", "Ann")
            assert failed["message"] == "test: 1 of 1 tests failed\n  sums adds: expected 4, got 5"
            assert _call_api(first, "GET", "/apps")["apps"] == [], "nothing is deployed"
            hivemind = command_line(cluster, 2)
            assert "expected 4, got 5" in hivemind("pipeline", "logs", "web").output
            (event,) = hivemind("events", "--types", "pipeline_run_failed").stdout.splitlines()
            assert event.endswith("message=test: 1 of 1 tests failed sums adds: expected 4, got 5")

            commit = git.push("Mend sums", {"result.xml": _PASSING})
            hook = _call_api(first, "POST", "/cicd/pipelines/web/webhook")
            push = {"ref": "refs/heads/main", "after": commit}
            with httpx2.Client(base_url=cluster.node(2).url, headers={"X-Gitlab-Token": hook["secret"]}) as server:
                pushed = server.post(hook["path"], json=push)
            assert pushed.status_code == 202, pushed.text
            mended = result_of(pushed.json()["data"]["run_id"])
            assert (mended["status"], mended["message"], mended["commit_hash"]) == ("success", "", commit)
            assert mended["tests"] == {"passed": 1}
            app = _call_api(first, "GET", "/apps/web")
            assert (app["replicas"], app["labels"]) == (2, {"environment": "production"})
            logs = [
                _call_api(client, "GET", f"/cicd/pipelines/web/runs/{mended['id']}/log")["lines"]
                for client in (first, second)
            ]
            assert logs[0] == logs[1]
            assert {"build: building production", "build: one"} <= set(logs[0]), logs[0]

            git.push("Say two", {"word": "two"})
            file = tmp_path / "pipeline.json"
            file.write_text(json.dumps({**_PIPELINE, **_STEPS, **about}))
            changed = hivemind("pipeline", "update", "-f", str(file), "--build-arg", "STAGE=test")
            assert changed.exit_code == 0, changed.output
            followed = hivemind("pipeline", "trigger", "web", "--follow")
            assert followed.exit_code == 0, followed.output
            assert "compile: test t0 ***" in followed.stdout
            assert "t0ken" not in followed.stdout
            assert "check: *** from a file" in followed.stdout
            assert "check: the cache is emptied: " in followed.stdout
            refused = hivemind("secret", "delete", "repo-token")
            assert "is used by pipeline web" in refused.output
            token = _call_api(first, "GET", "/security/secrets/repo-token")
            assert token["used_by"] == ["pipeline web"]
            assert token["last_accessed"] is not None
            runs = _call_api(second, "GET", "/cicd/pipelines/web/runs")
            assert [one["number"] for one in runs["runs"]] == [3, 2, 1]
            names = ["clone", "compile", "check", "image", "deploy"]
            assert [step["name"] for step in runs["runs"][0]["steps"]] == names
            assert runs["runs"][0]["tests"] == {"passed": 1}
            updated = _call_api(second, "GET", f"/deployments/{runs['runs'][0]['deployment_id']}")
            assert (updated["status"], updated["strategy"]["type"]) == ("completed", "blue-green")
            assert "Say two" in hivemind("pipeline", "runs", "web").stdout
            (listed,) = _call_api(second, "GET", "/cicd/pipelines")["pipelines"]
            assert (listed["last_run_status"], listed["last_run_at"]) == ("success", runs["runs"][0]["start_time"])
            assert hivemind("pipeline", "logs", "web").stdout.startswith("clone: https://")
            assert list(differences(by_heading()["List Pipeline Runs"].response, runs, Allowed())) == []
            if why_no_browser() is None:
                _check_run_in_dashboard(cluster, runs["runs"][0]["id"])

            def results() -> list[str]:
                return [body["status"] for _, body in receiver.taken if body["end_time"] is not None]

            wait_until(lambda: results() == ["failed", "success", "success"], 60.0, lambda: str(results()), poll_s=0.1)

            for strategy in ("blue-green", "canary"):
                assert hivemind("pipeline", "update", "web", "--strategy", strategy).exit_code == 0
                config = _call_api(first, "GET", "/cicd/pipelines/web")["deployment_config"]
                kept = _PIPELINE["deployment_config"]["strategy"] if strategy == "blue-green" else {"type": "canary"}
                assert config["strategy"].items() >= kept.items(), config
            deleted = hivemind("pipeline", "delete", "web")
            assert deleted.exit_code == 0, deleted.output
            engine, names = EngineApi(docker_host), [node.name for node in cluster.nodes]
            wait_until(
                lambda: not any(engine.volumes({CACHE_LABEL: name}) for name in names), 60.0, "no cache", poll_s=0.1
            )


def _check_run_in_dashboard(cluster: Cluster, run_id: str) -> None:
    """The dashboard shows the steps of a run, and their log."""
    with chromium() as browser:
        page = logged_in(browser, cluster).new_page()
        load(page, f"{cluster.node(1).url}/pipelines/web/runs/{run_id}")
        expect(page.get_by_text("1 passed, 0 failed, 0 skipped")).to_be_visible()
        other = page.get_by_role("log").get_by_text("*** from a file")
        expect(other).to_be_visible()
        page.get_by_role("button", name="compile").click()
        expect(page.get_by_role("log")).to_contain_text("t0 ***")
        expect(other).to_be_hidden()


def test_another_node_restarts_the_run_of_a_lost_one(
    docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        with Cluster(
            nodes=3, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host, options=_OPTIONS
        ) as cluster:
            git.push("Wait at first", {"a": ""})
            body = {
                "name": "web",
                "repository_url": git.url,
                "poll_interval": "10s",
                "build_config": {"docker_image": BUSYBOX_IMAGE, "build_command": "echo begun; sleep 5"},
            }
            with cluster.client(2) as client:
                _call_api(client, "POST", "/cicd/pipelines", json=body)
                runs = wait_until(
                    lambda: _call_api(client, "GET", "/cicd/pipelines/web/runs")["runs"], 30.0, poll_s=0.1
                )
                place = f"/cicd/pipelines/web/runs/{runs[0]['id']}"
                wait_until(
                    lambda: "build: begun" in _call_api(client, "GET", f"{place}/log")["lines"],
                    60.0,
                    poll_s=0.1,
                )
                catch_up(cluster)
                before = _call_api(client, "GET", place)
            lost = next(node for node in cluster.nodes if node.name == before["node_id"])
            left = next(node for node in cluster.nodes if node is not lost)
            lost.kill9()
            with cluster.client(left.number, timeout_s=30.0) as client:
                assert _call_api(client, "GET", f"{place}/log")["ended"] is False

                def ended() -> bool:
                    answer = client.get(f"/api{place}")
                    return answer.status_code == 200 and answer.json()["data"]["end_time"] is not None

                wait_until(ended, 90.0, "the end of the run", poll_s=0.3)
                after = _call_api(client, "GET", place)
            assert (after["status"], after["message"]) == ("success", "")
            assert after["node_id"] not in (None, lost.name)
            assert after["commit_hash"] == before["commit_hash"]
            engine = EngineApi(docker_host)
            assert engine.containers({LABEL: lost.name})
            lost.start()
            wait_until(lambda: not engine.containers({LABEL: lost.name}), 60.0, "no container is left", poll_s=0.2)

            with cluster.client(left.number) as client:
                place = f"/cicd/pipelines/web/runs/{_call_api(client, 'POST', '/cicd/pipelines/web/trigger')['run_id']}"
                wait_until(
                    lambda: "build: begun" in _call_api(client, "GET", f"{place}/log")["lines"],
                    60.0,
                    poll_s=0.1,
                )
                hivemind = command_line(cluster, left.number)
                assert hivemind("pipeline", "cancel", "web").exit_code == 0
                assert hivemind("pipeline", "update", "web", "--poll-interval", "").exit_code == 0
                assert _call_api(client, "GET", "/cicd/pipelines/web")["poll_interval"] is None
                canceled = _call_api(client, "GET", place)
            assert canceled["status"] == "canceled"
            wait_until(lambda: not engine.containers({LABEL: canceled["node_id"]}), 60.0, "its containers end")

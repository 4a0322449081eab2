"""Tests pipelines on three engines: from a push to running replicas under load, and the isolation of failing runs."""

import hashlib
import hmac
import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.e2e.reached import STALL
from tests.support.cli import command_line
from tests.support.constant_requests import Requests
from tests.support.git_server import GitServer
from tests.support.images import BUSYBOX_IMAGE, busybox_archive
from tests.support.small_disk import small_disk
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

PORT = 18098
FILES = {
    "Dockerfile": f"""
FROM {BUSYBOX_IMAGE}
COPY built /www/index.html
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-p", "80", "-h", "/www"]
""",
    "page": "one",
    "test.sh": """
mkdir reports
case $(cat built) in
*wrong*) result='<failure message="expected no wrong page"/>' ;;
esac
echo "<testsuite><testcase classname='pages' name='front'>$result</testcase></testsuite>" > reports/pages.xml
""",
}
PIPELINE: dict[str, Any] = {
    "name": "web",
    "build_config": {"docker_image": BUSYBOX_IMAGE, "build_command": "cp page built"},
    "test_config": {"test_command": "sh test.sh", "reports_path": "reports"},
    "deployment_config": {"replicas": 3, "strategy": {"type": "blue-green", "keep_old": "0s"}},
}


class GitPusher:
    """Pushes to a repository, and sends the requests of a git server to the webhook of the pipeline `web`."""

    def __init__(self, cluster: LabCluster, git: GitServer) -> None:
        self._cluster = cluster
        self._git = git
        self._hook = cluster.post(1, "/cicd/pipelines/web/webhook")
        self._count = 0

    def send(self, page: str, **files: str) -> str:
        """Push a page. Returns the id of the run."""
        commit = self._git.push(f"Say {page}", {**FILES, "page": page, **files})
        self._count += 1
        run_id: str = self.deliver(commit)["data"]["run_id"]
        return run_id

    def deliver(self, commit: str, *, secret: str = "", expected: int = 202) -> dict[str, Any]:
        """The answer to a request about `commit`; that of the latest push has the same delivery id each time."""
        body = json.dumps({"ref": "refs/heads/main", "after": commit}).encode()
        signature = hmac.new((secret or self._hook["secret"]).encode(), body, hashlib.sha256).hexdigest()
        headers = {"X-Gitea-Signature": signature, "X-Gitea-Delivery": str(self._count)}
        answer = httpx2.post(self._cluster.node(2).url + self._hook["path"], content=body, headers=headers)
        assert answer.status_code == expected, answer.text
        found: dict[str, Any] = answer.json()
        return found


def run_of(cluster: LabCluster, number: int, run_id: str) -> dict[str, Any]:
    return cluster.get(number, f"/cicd/pipelines/web/runs/{run_id}")


def wait_for_run_end(
    cluster: LabCluster, run_id: str, *, at: int = 1, timeout_s: float = 120.0
) -> tuple[dict[str, Any], str]:
    """The run when it has ended, and the seconds that each of its steps took."""
    steps: dict[str, float] = {}
    run: dict[str, Any] = {}

    def is_over() -> bool:
        run.update(run_of(cluster, at, run_id))
        steps.setdefault(run["step"], time.monotonic())
        return run["end_time"] is not None

    wait_until(is_over, timeout_s, lambda: f"the end of {run}", errors=NOT_YET)
    times = [*steps.values(), time.monotonic()]
    took = (f"{step} {end - begin:.1f} s" for step, begin, end in zip(steps, times, times[1:], strict=False))
    return run, ", ".join(took)


def forget_images(cluster: LabCluster) -> None:
    """Remove all images of the cluster's registry that no container uses from the engines, and the caches of builds."""
    for number in cluster.numbers:
        engine = cluster.node(number).host.engine
        engine.call("POST", "/build/prune?all=true")
        for image in engine.call("GET", "/images/json"):
            names = [*(image["RepoTags"] or ()), *(image["RepoDigests"] or ())]
            if names and all(name.startswith("127.0.0.1:") for name in names):
                engine.request("DELETE", f"/images/{quote(image['Id'])}?force=true")


@pytest.mark.soak
def test_a_push_leads_to_running_replicas(cluster: LabCluster, git: GitServer, figure: Callable[[str], None]) -> None:
    """CI has this path on one engine, in tests/integration/test_pipelines.py."""
    hivemind = command_line(cluster, 3)
    urls = [f"http://{cluster.node(number).address}:{PORT}/" for number in cluster.numbers]

    def shows(page: str) -> None:
        def everywhere() -> bool:
            return {httpx2.get(url).text for url in urls} == {page}

        wait_until(everywhere, 60, f"the page {page!r} at every node", errors=NOT_YET)

    for url in ("file:///srv/repository", "ext::sh -c true"):
        refused = hivemind("pipeline", "create", "--name", "web", "--repository", url)
        assert refused.exit_code != 0
        assert "repository_url: expected a URL that begins with https://" in refused.output
    cluster.post(1, "/cicd/pipelines", {**PIPELINE, "repository_url": git.url})
    pushes = GitPusher(cluster, git)
    first, _ = wait_for_run_end(cluster, pushes.send("one"))
    assert first["status"] == "success", first
    published = hivemind("app", "update", "web", "--publish", f"{PORT}:80", "--drain-timeout", STALL)
    assert published.exit_code == 0, published.output
    shows("one")

    with Requests(*urls) as requests:
        failed, took = wait_for_run_end(cluster, pushes.send("wrong"))
        figure(f"a push that fails its tests: {took}")
        assert (failed["status"], failed["step"], failed["deployment_id"]) == ("failed", "test", None)
        assert failed["message"] == "test: 1 of 1 tests failed\n  pages front: expected no wrong page"

        pushes.deliver(failed["commit_hash"], secret="guess", expected=401)
        mended_id = pushes.send("two")
        mended, took = wait_for_run_end(cluster, mended_id)
        figure(f"a push that is deployed: {took}")
        assert (mended["status"], mended["message"]) == ("success", "")
        assert pushes.deliver(mended["commit_hash"])["data"]["run_id"] is None, "this delivery had arrived before"
        shows("two")
        assert len(cluster.get(2, "/cicd/pipelines/web/runs")["runs"]) == 3

        forget_images(cluster)
        back = hivemind("app", "rollback", "web")
        assert back.exit_code == 0, back.output
        shows("one")
    assert requests.problems == []
    assert requests.answers.keys() == {"one", "two"}
    figure(f"{requests.answers.total()} requests during an update and a rollback, 0 failed")


def _wait_for_log_line(cluster: LabCluster, run_id: str, line: str, at: int = 1) -> dict[str, Any]:
    """The run once its log has `line`."""
    place = f"/cicd/pipelines/web/runs/{run_id}"
    wait_until(lambda: line in cluster.get(at, f"{place}/log")["lines"], 90.0, f"{line!r} in the log", errors=NOT_YET)
    return run_of(cluster, at, run_id)


def _restart_after_kill(cluster: LabCluster, victim: int, run: dict[str, Any]) -> None:
    """Kill a node, and start it again. If it had the run, another node must have got it before."""
    other = next(number for number in cluster.numbers if number != victim)
    cluster.node(victim).kill9()
    if run["node_id"] == cluster.node(victim).name:

        def has_moved() -> bool:
            return run_of(cluster, other, run["id"])["node_id"] not in (None, run["node_id"])

        wait_until(has_moved, 90.0, "another node has the run", errors=NOT_YET)
    cluster.node(victim).start()
    cluster.wait_ready(cluster.numbers)


@pytest.mark.soak
def test_a_run_is_deployed_once_although_the_leader_and_the_building_node_are_killed(
    cluster: LabCluster, git: GitServer
) -> None:
    """The leader is killed first, then the node with the run, each in the middle of a build."""
    build = {**PIPELINE["build_config"], "build_command": "cp page built; echo begun; sleep 12"}
    cluster.post(1, "/cicd/pipelines", {**PIPELINE, "repository_url": git.url, "build_config": build})
    pushes = GitPusher(cluster, git)
    first, _ = wait_for_run_end(cluster, pushes.send("one"))
    assert first["status"] == "success", first
    deployed = len(cluster.get(1, "/deployments")["deployments"])

    run_id = pushes.send("two")
    run = _wait_for_log_line(cluster, run_id, "build: begun")
    _restart_after_kill(cluster, cluster.leader(1), run)
    run = _wait_for_log_line(cluster, run_id, "build: begun", 2)
    _restart_after_kill(cluster, cluster.number_of(run["node_id"]), run)
    done, _ = wait_for_run_end(cluster, run_id)
    assert (done["status"], done["message"]) == ("success", ""), done
    deployments = cluster.get(1, "/deployments")["deployments"]
    assert len(deployments) == deployed + 1
    assert {each["status"] for each in deployments} == {"completed"}
    cluster.wait_engines_agree(1, "web", 3)


@contextmanager
def _small_engine_disk(cluster: LabCluster, number: int, size_bytes: int) -> Iterator[None]:
    """Within the block, the engine of a host has an empty disk of this size."""
    host = cluster.node(number).host
    disk, kept = host.folder / "docker", host.folder / "docker-before"
    host.kill_host()
    disk.rename(kept)
    try:
        with small_disk(disk, size_bytes):
            try:
                cluster.restart_host(number)
                host.engine.load_image(busybox_archive())
                cluster.wait_ready(cluster.numbers)
                yield
            finally:
                host.kill_host()
    finally:
        kept.rename(disk)
        cluster.restart_host(number)
        cluster.wait_ready(cluster.numbers, timeout_s=180)


@contextmanager
def _only_for_builds(cluster: LabCluster, number: int) -> Iterator[None]:
    """Within the block, the other nodes are in maintenance, but keep their containers."""
    others = [cluster.node(each).name for each in cluster.numbers if each != number]
    for name in others:
        cluster.post(number, f"/nodes/{name}/maintenance", {"enable": True, "drain": False})
    try:
        yield
    finally:
        for name in others:
            cluster.post(number, f"/nodes/{name}/maintenance", {"enable": False})


@pytest.mark.soak
def test_runs_that_hang_or_fill_the_disk_fail_and_harm_nothing_else(
    cluster: LabCluster, git: GitServer, tmp_path: Path
) -> None:
    # More than the small disk has, and never all of this machine's.
    fill = "dd if=/dev/zero of=big bs=1M count=2000"
    (tmp_path / "Dockerfile").write_text(f"FROM {BUSYBOX_IMAGE}\nRUN {fill}\n")
    with _small_engine_disk(cluster, 3, 400 << 20):
        cluster.deploy(1, "steady", 3)
        before = {each["id"] for each in cluster.containers(1, "steady")}
        with _only_for_builds(cluster, 3):
            hangs = {"test_command": "sleep 600", "timeout_seconds": 2}
            cluster.post(1, "/cicd/pipelines", {**PIPELINE, "repository_url": git.url, "test_config": hangs})
            pushes = GitPusher(cluster, git)
            failed, _ = wait_for_run_end(cluster, pushes.send("zero"))
            assert failed["status"] == "failed"
            assert failed["message"].startswith("test: not finished within 2 s")

            with cluster.client(1) as client:
                build = {**PIPELINE["build_config"], "build_command": fill}
                body = {**PIPELINE, "repository_url": git.url, "build_config": build}
                assert client.put("/api/cicd/pipelines/web", json=body).status_code == 200
            failed, _ = wait_for_run_end(cluster, pushes.send("one"))
            assert (failed["status"], failed["step"]) == ("failed", "build")
            assert "No space left on device" in failed["message"] or "is nearly full" in failed["message"]

            place = f"/nodes/{cluster.node(3).name}"
            wait_until(lambda: not cluster.get(1, place)["conditions"], 60, "room on the disk", errors=NOT_YET)
            hivemind = command_line(cluster, 3)
            refused = hivemind("image", "build", "-t", "big:1", str(tmp_path))
            assert refused.exit_code == 1
            assert "o space left on device" in refused.output or "is nearly full" in refused.output

            assert {each["id"] for each in cluster.containers(1, "steady")} == before
            cluster.wait_status(1, 3, "ready", 60)
            changed = hivemind("pipeline", "update", "--name", "web", "--build-command", "cp page built")
            assert changed.exit_code == 0, changed.output
            mended, _ = wait_for_run_end(cluster, pushes.send("two"))
            assert mended["status"] == "success", mended
        assert {each["id"] for each in cluster.containers(1, "steady")} == before

"""Tests rolling upgrades, in which features of the new version are refused until all nodes run it."""

import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest

from consensus.log.feature_levels import FINDINGS, LEVEL, OLDEST_LEVEL
from consensus.raft.snapshot import read_snapshot
from consensus.replica import snapshot
from consensus.replica.fingerprint import Fingerprint
from hivemind.progress.diagnosis import has_finding
from tests.support.addresses import free_port
from tests.support.apps import Sleeper, containers, delete, deploy, wait_running
from tests.support.cluster import Cluster
from tests.support.constant_requests import Requests
from tests.support.leaders import NOT_YET, catch_up, leader, status, wait_all_voting, wait_voters_chosen
from tests.support.released import LAST_LEVEL, RELEASES, released_program
from tests.support.waiting import wait_until

NEWER = [sys.executable, "-m", "tests.support.newer_daemon"]
KINDS = {"loop": "crash_loop", "wrong": "wrong_port"}
"""The apps that fail, each with its finding."""
each_recent_release = pytest.mark.parametrize(
    "old_level",
    [
        pytest.param(level, marks=pytest.mark.soak if level < OLDEST_LEVEL else ())
        for level in range(FINDINGS - 1, LAST_LEVEL + 1)
    ],
    ids=RELEASES.get,
)
"""The releases since the last one that reports findings only in the text of messages.

Those from which no rolling upgrade is guaranteed are soaks.
"""
LISTEN_ELSEWHERE = (sys.executable, "-c", "import socket; socket.create_server(('127.0.0.1', 0)).accept()")


def read_feature_level(cluster: Cluster, number: int) -> Any:
    with cluster.client(number) as client:
        return client.get("/api/cluster").json()["data"]["feature_level"]


def use_new_feature(cluster: Cluster, number: int) -> tuple[int, str]:
    """Uses a feature of the new version."""
    with cluster.client(number, timeout_s=30) as client:
        answer = client.post("/api/auth/rotate-keys", json={})
        return answer.status_code, answer.text


@pytest.mark.soak
def test_a_serving_cluster_is_upgraded_node_by_node(tmp_path: Path) -> None:
    with Cluster(data_dir=tmp_path, options=["--preset", "local"]) as cluster:
        wait_all_voting(cluster)
        for node in cluster.nodes:
            assert read_feature_level(cluster, node.number) == LEVEL
            if node.number > 1:
                status, text = use_new_feature(cluster, 1)
                reason = f"needs feature level {LEVEL + 1}, the cluster is at {LEVEL}"
                assert (status, reason in text) == (409, True), text
            assert node.sigterm() == 0
            node.argv[:3] = NEWER
            node.start()
            wait_all_voting(cluster)
        wait_until(
            lambda: read_feature_level(cluster, 1) == read_feature_level(cluster, 3) == LEVEL + 1,
            30,
            "all are at the new level",
            errors=NOT_YET,
        )
        assert use_new_feature(cluster, 1)[0] == 200
        old = cluster.node(3)
        assert old.sigterm() == 0
        old.argv[:3] = [sys.executable, "-m", "hivemind"]
        old.start()
        assert old.wait(60) != 0
        assert "upgrade" in old.log_tail()


@pytest.mark.soak
@pytest.mark.parametrize("old_level", RELEASES, ids=RELEASES.values())
def test_a_released_cluster_is_upgraded_under_running_replicas(tmp_path: Path, old_level: int) -> None:
    """No replica is restarted, and with each mix of versions all nodes accept writes.

    Level 2 has one set of names for the whole cluster. After the upgrade each namespace has its own.
    """
    program = released_program(tmp_path / "released", RELEASES[old_level])
    steady, data, web = Sleeper("steady"), Sleeper("data"), Sleeper("web")
    # For a leader of that release, the time of a restart counts as silence of the node even after its return.
    options = ["--preset", "local", "--lost-after", "30s"]
    with Cluster(data_dir=tmp_path / "cluster", options=options, program=program, executed=True) as cluster:
        wait_all_voting(cluster)
        deploy(cluster, 1, steady.body(6))
        deploy(cluster, 2, data.body(1, volumes=[{"name": "kept", "mount_path": "/data"}]))
        deploy(cluster, 3, web.body(1, namespace="shop", volumes=[{"name": "files", "mount_path": "/data"}]))
        began = map_running_replicas(steady, data, web)
        assert len(began) == 8
        (kept,) = cluster.data_dir.glob("*/engine/volumes/*-kept*/data")
        (kept / "row").touch()
        for node in cluster.nodes:
            assert node.sigterm() == 0
            node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
            node.start()
            wait_all_voting(cluster)
            assert map_running_replicas(steady, data, web) == began
            for number in (1, 2, 3):
                passing = Sleeper(f"passing-{node.number}-{number}")
                deploy(cluster, number, passing.body(3, ports=[{"container_port": 80}]))
                with cluster.client(number, timeout_s=30) as client:
                    scaled = client.post("/api/scale", json={"name": passing.name, "replicas": 1})
                    assert scaled.status_code == 200, scaled.text
                    if node is not cluster.nodes[-1]:
                        assert read_feature_level(cluster, number) == old_level
                    if node is not cluster.nodes[-1] and old_level == 2:
                        refused = client.post("/api/deploy", json=Sleeper("web").body(1))
                        assert refused.status_code == 409, refused.text
                        if number == node.number:
                            assert "needs feature level" in create_secret(client, 409)
                wait_running(cluster, number, passing.name, 1)
                delete(cluster, number, passing.name)
            if node is not cluster.nodes[-1]:
                compare_replicas(cluster, tmp_path)
        wait_until(lambda: read_feature_level(cluster, 1) == LEVEL, 30, "the new level", errors=NOT_YET)
        assert map_running_replicas(steady, data, web) == began
        with cluster.client(2, timeout_s=30) as client:
            create_secret(client, 201)
            assert client.post("/api/cluster/rotate-secrets-key").status_code == 200
        use_names_in_every_namespace(cluster, web)
        assert map_running_replicas(steady, data) == {
            pid: start for pid, start in began.items() if pid not in web.processes()
        }
        assert "state_differs" not in cluster.log_tails(100_000)
        restart_on_the_same_data(cluster, data, kept)


@pytest.mark.timeout(600)
@each_recent_release
@pytest.mark.guarantee
def test_a_release_is_upgraded_under_requests_with_failing_replicas_on_both_versions(
    tmp_path: Path, old_level: int, figure: Any
) -> None:
    """Each node has a replica that serves, one that keeps crashing, and one with the wrong port."""
    program = released_program(tmp_path / "released", RELEASES[old_level])
    options = ["--preset", "local", "--lost-after", "30s"]
    with Cluster(data_dir=tmp_path / "cluster", options=options, program=program, executed=True) as cluster:
        wait_all_voting(cluster)
        sites, closed = {node.name: free_port() for node in cluster.nodes}, free_port()
        for name, port in sites.items():
            site = {
                "name": f"site-{port}",
                "replicas": 1,
                "image": "hivemind/whoami",
                "node_affinity": f"node.id={name}",
            }
            deploy(cluster, 1, {**site, "ports": [{"container_port": 80, "host_port": port}]})
        for name, spec in {
            "wrong": {"ports": [{"container_port": 80, "host_port": closed}], "command": [*LISTEN_ELSEWHERE]},
            "loop": {"command": ["sh", "-c", "sleep 4; exit 1"], "restart": {"policy": "always", "max_backoff": "1s"}},
        }.items():
            deploy(cluster, 1, {"name": name, "image": "hivemind/whoami", "mode": "global", **spec}, running=False)
        wait_for_findings(cluster, 1)
        answered = 0
        for node in cluster.nodes:
            # With the process engine, the daemons carry the traffic. So requests go between the two that stay.
            others = [each for each in cluster.nodes if each is not node]
            urls = [f"http://{entry.address}:{sites[target.name]}/" for entry in others for target in others]
            for url in urls:
                wait_until(partial(httpx2.get, url, trust_env=False), 30, url, errors=(httpx2.TransportError,))
            with Requests(*urls) as requests:
                assert node.sigterm() == 0
                node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
                node.start()
                wait_all_voting(cluster)
            assert requests.problems == []
            answered += requests.answers.total()
            for each in cluster.nodes:
                wait_for_findings(cluster, each.number)
            if node is not cluster.nodes[-1]:
                assert read_feature_level(cluster, node.number) == old_level
                compare_replicas(cluster, tmp_path)
        wait_until(lambda: read_feature_level(cluster, 1) == LEVEL, 30, "the new level", errors=NOT_YET)
        wait_until(lambda: has_stored_finding(cluster, tmp_path), 60, "a finding in the state", poll_s=1)
        compare_replicas(cluster, tmp_path)
        assert "state_differs" not in cluster.log_tails(100_000)
        figure(f"{answered} requests during the upgrade from {RELEASES[old_level]}, and none failed")


def wait_for_findings(cluster: Cluster, number: int) -> None:
    """Wait until node `number` has shown the crash loop and the wrong port of the replicas on all nodes."""
    missing = {(app, node.name) for app in KINDS for node in cluster.nodes}

    def are_shown() -> bool:
        for app, kind in KINDS.items():
            shown = containers(cluster, number, app)
            missing.difference_update((app, each["node_id"]) for each in shown if has_finding(each, kind))
        return not missing

    wait_until(are_shown, 90, lambda: f"the findings of {missing} at node {number}", poll_s=0.5, errors=NOT_YET)


def has_stored_finding(cluster: Cluster, folder: Path) -> bool:
    return any(task.status.findings for task in fetch_image(cluster, 1, folder).state.tasks.values())


def fetch_image(cluster: Cluster, number: int, folder: Path) -> snapshot.StateSnapshot:
    with cluster.client(number, timeout_s=30) as client:
        (folder / "backup").write_bytes(client.get("/api/cluster/backup").raise_for_status().content)
    return snapshot.decode(read_snapshot(folder / "backup").state)


@pytest.mark.soak
@each_recent_release
def test_a_release_runs_on_data_written_by_a_trial_upgrade(tmp_path: Path, old_level: int) -> None:
    """The only node leads during its trial, so the new version writes log entries, snapshots, and files of replicas."""
    program = released_program(tmp_path / "released", RELEASES[old_level])
    before, during, after = Sleeper("before"), Sleeper("during"), Sleeper("after")
    with Cluster(
        data_dir=tmp_path / "c", nodes=1, options=["--preset", "local"], program=program, executed=True
    ) as one:
        node, released = one.node(1), one.node(1).argv
        deploy(one, 1, before.body(1, volumes=[{"name": "old", "mount_path": "/data"}]))
        assert node.sigterm() == 0
        node.argv = [sys.executable, "-m", "tests.support.trial_daemon", *released[len(program) :]]
        node.start()
        wait_all_voting(one)
        volumes, ports = [{"name": "new", "mount_path": "/data"}], [{"container_port": 80}]
        deploy(one, 1, during.body(1, volumes=volumes, ports=ports))
        with one.client(1, timeout_s=30) as client:
            for number in range(220):
                create_secret(client, 201, f"s{number}")
        wait_until(lambda: list((node.data_dir / "raft").rglob("*snapshot*")), 60, "a snapshot")
        began = map_running_replicas(before, during)
        assert (len(began), read_feature_level(one, 1), node.sigterm()) == (2, old_level, 0)
        node.argv = released
        node.start()
        wait_all_voting(one)
        deploy(one, 1, after.body(1))
        assert map_running_replicas(before, during) == began
        with one.client(1, timeout_s=30) as client:
            assert "exists" in create_secret(client, 409, "s219")


def restart_on_the_same_data(cluster: Cluster, app: Sleeper, directory: Path) -> None:
    """The volume `kept` of the released version has got an identity, and is neither copied nor created again."""
    with cluster.client(1, timeout_s=30) as client:
        wait_until(lambda: client.get("/api/volumes/kept").json()["data"]["status"] == "present", 60, "the identity")
        before = app.processes()
        client.post("/api/restart", json={"name": app.name}).raise_for_status()
        wait_until(lambda: app.processes().keys() - before.keys(), 60, "the new replica")
        assert client.get("/api/volumes/kept/usage").json()["data"]["files"] == 1
        assert client.get("/api/kept-copies").json()["data"]["kept_copies"] == []
    assert list(cluster.data_dir.glob("*/engine/volumes/*-kept*/data")) == [directory]


def compare_replicas(cluster: Cluster, folder: Path) -> None:
    """Asserts that the nodes of both versions have the same fingerprint at the same index."""

    def fingerprints() -> set[Fingerprint] | None:
        images = [fetch_image(cluster, node.number, folder) for node in cluster.nodes]
        return {image.fingerprint for image in images} if len({image.index for image in images}) == 1 else None

    assert len(wait_until(fingerprints, 60, "all nodes at one index") or ()) == 1


def create_secret(client: httpx2.Client, status: int, name: str = "token") -> str:
    answer = client.post("/api/security/secrets/create", json={"name": name, "value": "x"})
    assert answer.status_code == status, answer.text
    return answer.text


def map_running_replicas(*apps: Sleeper) -> dict[int, float]:
    """Pids and start times of the replicas of all `apps`."""
    return {pid: start for app in apps for pid, start in app.processes().items()}


def use_names_in_every_namespace(cluster: Cluster, old: Sleeper) -> None:
    """Creates `web` in two more namespaces. Only `old`, in `shop`, has the name before."""
    began = old.processes()
    with cluster.client(1, timeout_s=30) as client:

        def get(path: str) -> Any:
            answer = client.get(f"/api{path}")
            assert answer.status_code == 200, answer.text
            return answer.json()["data"]

        for path in ("/apps/web", "/services/web", "/volumes/files"):
            assert get(path)["namespace"] == "shop"
        scaled = client.post("/api/scale", json={"name": "web", "replicas": 1})
        assert (scaled.status_code, scaled.json()["data"]["previous_replicas"]) == (200, 1), scaled.text
        others = [Sleeper("dev/web"), Sleeper("default/web")]
        for number, other in enumerate(others, 2):
            deploy(cluster, number, other.body(1, volumes=[{"name": "files", "mount_path": "/data"}]))
        catch_up(cluster)
        assert get("/apps/web")["namespace"] == "default"
        for table in ("apps", "services", "volumes"):
            name = "files" if table == "volumes" else "web"
            for namespace in ("default", "dev", "shop"):
                row = get(f"/{table}/{name}?namespace={namespace}")
                assert (row["name"], row["namespace"]) == (name, namespace)
        for other in others:
            assert len(other.processes()) == 1
            delete(cluster, 3, f"web?namespace={other.name.partition('/')[0]}")
        wait_until(lambda: not map_running_replicas(*others), 30, "the new apps have ended")
        assert get("/apps/web")["namespace"] == "shop"
    assert old.processes() == began


@pytest.mark.soak
def test_an_upgrade_of_the_cluster_names_the_command_for_a_released_node(tmp_path: Path) -> None:
    """The released node leads, and the backup must be one that it can read."""
    program = released_program(tmp_path / "released", RELEASES[3])
    options = ["--preset", "local", "--lost-after", "30s"]
    with Cluster(data_dir=tmp_path / "cluster", nodes=2, options=options, program=program, executed=True) as cluster:
        old, new = cluster.nodes
        assert new.sigterm() == 0
        cluster.program = new.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
        new.start()
        cluster.wait_ready([1, 2])
        assert "too old for this command" in cluster.cli(1, "cluster", "upgrade").stderr
        done = cluster.cli(2, "cluster", "upgrade")
        assert done.returncode == 1, done.stdout + done.stderr
        assert f"{old.name}: its version is too old" in done.stdout
        assert f"{new.address}:4483/install | sh" in done.stdout
        (backup,) = new.data_dir.glob("upgrades/*.backup")
        subprocess.run([*program, "admin", "inspect", backup], check=True)


def test_a_worker_follows_leaders_of_either_version(tmp_path: Path) -> None:
    """The worker is upgraded between two voters, so that it meets old and new leaders in both of its versions."""
    program = released_program(tmp_path / "released", RELEASES[LAST_LEVEL])
    options = ["--lost-after", "30s"]
    with Cluster(data_dir=tmp_path / "cluster", nodes=4, options=options, program=program, executed=True) as cluster:
        wait_voters_chosen(cluster)
        names = status(cluster, 1)["voters"]
        (worker,) = (node for node in cluster.nodes if node.name not in names)
        voters = [node for node in cluster.nodes if node is not worker]
        deploy(cluster, 1, {"name": "idle", "image": "idle", "replicas": 0}, running=False)

        def write_at_worker() -> bool:
            with cluster.client(worker.number, timeout_s=30) as client:
                return client.post("/api/scale", json={"name": "idle", "replicas": 0}).is_success

        for upgraded in (voters[0], worker):
            assert upgraded.sigterm() == 0
            upgraded.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
            upgraded.start()
            wait_voters_chosen(cluster)
            for heir in (voters[1], voters[0], voters[2]):
                if leader(cluster) is not heir:
                    done = cluster.cli(heir.number, "cluster", "transfer-leader", heir.name)
                    assert done.returncode == 0, done.stderr
                wait_until(write_at_worker, 30, "a write at the worker")
                assert leader(cluster) is heir
            assert status(cluster, worker.number)["voters"] == names

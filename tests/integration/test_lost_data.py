"""Tests the commands of the manual's page on failed machines, on real daemons."""

import shutil
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.cluster import Cluster
from tests.support.waiting import wait_until

GIVEN = """
hivemind volume create data --node node-3 -n shop
hivemind run --name db -n shop -v data:/data hivemind/whoami
"""


def test_a_database_recovers_when_its_machine_dies_and_returns(tmp_path: Path) -> None:
    home = tmp_path / "home"
    home.mkdir()
    (page,) = pages(["lost-data"])
    _, _, died, returned, missing, _ = page.read_text().split("\n## ")
    words: dict[str, str] = {}

    with Cluster(data_dir=tmp_path / "cluster") as cluster:
        reader, third = Reader(cluster, home, words), cluster.node(3)

        def follow(text: str, given: str = "") -> None:
            (tmp_path / page.name).write_text(text)
            reader.follow(tmp_path / page.name, given)

        def get(path: str) -> Any:
            with cluster.client(1) as client:
                return client.get(f"/api{path}", params={"namespace": "shop"}).json()["data"]

        def directory(node_id: str) -> Path:
            (found,) = cluster.data_dir.glob(f"*/engine/volumes/*-{node_id}-data-*/data")
            return found

        def container(status: str) -> Any:
            return next((each for each in get("/containers")["containers"] if each["status"] == status), None)

        def has_reported_kept_copy() -> bool:
            (kept,) = get("/kept-copies")["kept_copies"]
            return (kept["status"], kept["files"]) == ("present", 2)

        follow("", GIVEN)
        (directory(third.name) / "yesterday").touch()
        follow("", "hivemind volume backup data data.backup -n shop")
        (directory(third.name) / "today").touch()
        third.kill9()
        wait_until(lambda: get("/volumes/data")["status"] == "unreachable", 60, "the loss of the node")
        follow(died.partition("### Unreplicated volume")[2])
        other = wait_until(lambda: container("running"), 60, "the database on another node")["node_id"]
        assert [path.name for path in directory(other).iterdir()] == ["yesterday"]

        third.start()
        # The node may report its copy before the cluster takes it for ready, and until then the copy is unreachable.
        wait_until(has_reported_kept_copy, 60, "the report of the kept copy")
        words["3f9a1c07be42"] = get("/kept-copies")["kept_copies"][0]["id"]
        follow(returned.replace("today.backup", "today.backup --compression gzip"))
        with tarfile.open(home / "today.backup") as archive:
            assert {Path(name).name for name in archive.getnames()} >= {"today", "yesterday"}
        assert wait_until(lambda: container("running"), 60, "the database at home")["node_id"] == third.name
        assert [copy["node_id"] for copy in get("/kept-copies")["kept_copies"]] == [other]

        follow("", "hivemind stop db -n shop")
        shutil.rmtree(directory(third.name).parent)
        with cluster.client(1) as client:
            client.post("/api/scale", json={"name": "shop/db", "replicas": 1}).raise_for_status()
        waiting = wait_until(lambda: container("failed"), 60, "the replica's message")
        assert "`hivemind volume reset data -n shop`" in waiting["message"]
        follow(missing)
        wait_until(lambda: container("running"), 60, "the start on an empty volume")
        assert not list(directory(third.name).iterdir())


@pytest.mark.soak
def test_a_dump_that_failed_to_load_is_recovered_again(tmp_path: Path) -> None:
    (target := tmp_path / "target").mkdir()
    loaded, repaired = tmp_path / "loaded", tmp_path / "repaired"
    with Cluster(nodes=1, data_dir=tmp_path / "cluster") as cluster:

        def run(*words: object, fails: bool = False) -> str:
            done = cluster.cli(1, *map(str, words))
            assert bool(done.returncode) == fails, done.stdout + done.stderr
            return done.stdout + done.stderr

        def read_volume() -> Any:
            with cluster.client(1) as client:
                return client.get("/api/volumes/data").json()["data"]

        run("run", "--name", "db", "-v", "data:/data", "hivemind/whoami")
        commands = "--dump-command", "echo rows", "--restore-command", f"cat > {loaded} && test -e {repaired}"
        options = "--volume", "data", "--schedule", "@yearly", "--directory", target
        run("volume", "backup-schedule", "create", "dumps", *options, *commands)
        run("volume", "backup-schedule", "run", "dumps", "--wait")
        (folder,) = cluster.data_dir.glob("*/engine/volumes/*-data-*")
        shutil.rmtree(folder)
        (step,) = wait_until(lambda: read_volume()["next_steps"], 90, "the advice", poll_s=1)

        assert "run `hivemind stack recover default`" in run(*step["command"], "--yes", fails=True)
        repaired.touch()
        loaded.unlink()
        assert "of schedule dumps" in run(*step["command"], "--yes")
        assert (loaded.read_text(), read_volume()["status"]) == ("rows\n", "present")
        assert "no lost data" in run(*step["command"])
        assert "running" in run("ps")

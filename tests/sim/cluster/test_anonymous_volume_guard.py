"""Tests that no update of an app outside a stack hides the files of an anonymous volume, and that the advice helps."""

import json
import re
import shlex
from pathlib import Path

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(simulate):
    return simulate(nodes=1)


class App:
    """An app with an anonymous volume at /rows."""

    def __init__(self, cluster, folder, **fields):
        self.cluster, self.name, self.file = cluster, "db", folder / "app.json"
        self.spec = {"name": self.name, "image": "app", "command": ["sleep", "86400"], **fields}
        self.run("app", "deploy", "--file", self.write_spec(anonymous_volumes=["/rows"]))

    def write_spec(self, **fields):
        self.file.write_text(json.dumps(self.spec | fields))
        return str(self.file)

    def run(self, *words, code=0):
        done = self.cluster.cli(1, *words)
        assert done.returncode == code, done.stderr
        return done.stderr

    def update(self, code=0, **fields):
        return self.run("app", "update", self.name, "--file", self.write_spec(**fields), code=code)

    def list_folders(self):
        """Return the directory that each running container has at /rows."""
        return [
            Path(process.volumes.get(each.target, each.source))
            for process in self.cluster.list_running()
            for each in process.spec.mounts
            if each.target.rstrip("/") == "/rows"
        ]

    def write_rows(self):
        for folder in self.list_folders():
            (folder / "row").write_text("written")

    def list_files(self):
        return [each.name for folder in self.list_folders() for each in folder.iterdir()]

    def separate(self, refusal):
        for command in re.findall(r"`hivemind (volume separate .+?)`", refusal):
            self.run(*shlex.split(command))


def mount(name, **fields):
    return {"volumes": [{"name": name, "mount_path": "/rows/", **fields}]}


def mount_used_volume(app):
    """Return the mount of a volume that the app has had at another path."""
    app.update(anonymous_volumes=["/rows"], volumes=[{"name": "rows", "mount_path": "/wrong"}])
    return mount("rows")


MOUNTS = {
    "new": lambda app: mount("rows"),
    "per-replica": lambda app: mount("rows", per_replica=True),
    "used-but-empty": mount_used_volume,
    "host-path": lambda app: {"binds": [{"host_path": str(app.file.parent), "mount_path": "/rows"}]},
}


@pytest.mark.parametrize("keeps_data", [True, False])
@pytest.mark.parametrize("kind", MOUNTS)
def test_a_mount_over_written_files_needs_a_decision(cluster, tmp_path, kind, keeps_data):
    app = App(cluster, tmp_path)
    app.write_rows()
    (old_folder,), fields = app.list_folders(), MOUNTS[kind](app)
    refusal = app.update(ExitCode.CONFLICT, **fields)
    assert app.list_files() == ["row"]
    if keeps_data:
        fields = mount(re.search(r"instead: (\S+):/rows", refusal)[1])
    else:
        app.separate(refusal)
    app.update(**fields)
    assert ("row" in app.list_files()) == keeps_data
    assert (old_folder / "row").read_text() == "written"


def test_every_route_that_replaces_a_spec_refuses(cluster, tmp_path):
    app = App(cluster, tmp_path)
    app.write_rows()
    app.run("app", "stop", app.name)
    body, path = app.spec | mount("rows"), f"/apps/{app.name}"
    batch = {"operations": [{"method": "PUT", "path": path, "body": body}], "atomic": True}
    requests = [("PUT", path, body), ("POST", "/batch", batch)]
    requests += [("POST", f"/deploy?update=true&dry_run={dry_run}", body) for dry_run in ("true", "false")]
    with cluster.client(1) as client:
        for method, target, sent in requests:
            response = client.request(method, f"/api{target}", json=sent)
            assert (response.status_code, "would hide them" in response.text) == (409, True), response.text


def test_one_refusal_names_the_volumes_of_all_replicas(cluster, tmp_path):
    app = App(cluster, tmp_path, replicas=3)
    app.write_rows()
    fields = MOUNTS["per-replica"](app)
    app.separate(app.update(ExitCode.CONFLICT, **fields))
    app.update(**fields)
    assert (len(app.list_folders()), app.list_files()) == (3, [])


def test_no_decision_is_needed_for_an_empty_volume_a_filled_one_or_a_rollback(cluster, tmp_path):
    app = App(cluster, tmp_path)
    fields = MOUNTS["new"](app)
    app.update(**fields)
    app.write_rows()
    app.run("app", "rollback", app.name)
    assert app.list_files() == []
    app.write_rows()
    app.update(**fields)
    assert app.list_files() == ["row"]


def test_an_unreachable_node_leaves_a_way_forward(simulate, tmp_path):
    cluster = simulate(nodes=3)
    app = App(cluster, tmp_path, node_affinity=f"node.id={cluster.node(3).name}")
    cluster.node(3).kill9()

    def is_lost():
        done = cluster.cli(1, "node", "info", cluster.node(3).name, "-o", "json")
        return done.returncode == 0 and json.loads(done.stdout)["status"] == "lost"

    # Until then, the scheduler may still put the new volume on that node.
    wait_until(is_lost, 60.0, "the node is lost", poll_s=1)
    del app.spec["node_affinity"]
    refusal = app.update(ExitCode.CONFLICT, **mount("rows"))
    assert "may have files" in refusal
    app.separate(refusal)
    app.update(**mount("rows"))
    assert any(each.node != 3 for each in cluster.list_running())


def test_a_new_mount_around_an_anonymous_volume_is_refused_only_if_that_is_removed(cluster, tmp_path):
    app, around = App(cluster, tmp_path), {"volumes": [{"name": "all", "mount_path": "/app"}]}
    app.update(anonymous_volumes=["/app/rows"])
    (process,) = cluster.list_running()
    Path(process.volumes["/app/rows"], "row").write_text("written")
    assert "/app/rows has files" in app.update(ExitCode.CONFLICT, **around)
    app.update(anonymous_volumes=["/app/rows"], **around)
    app.update(**around)

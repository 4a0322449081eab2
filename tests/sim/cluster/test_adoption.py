"""Tests the adoption of a running compose project with its data by `stack deploy --adopt`."""

import itertools
import json
import os
import shutil
import socket
import sqlite3
from contextlib import closing
from functools import partial

import pytest
import trio

from consensus.model.image import ImageFound
from hivemind.terminal.notes_and_exit_codes import ExitCode
from runtime.adoption.adoption_runner import AdoptionRunner
from runtime.engine.base import ContainerSpec, ImageRef, Mount
from runtime.engine.errors import ImageNotFound
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.compose_projects import ComposeProject
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NUMBERS = itertools.count(1)
SLEEP = ["sleep", "86400"]


@pytest.fixture(scope="module")
def two_nodes(tmp_path_factory):
    programs = {"serve": lambda process: process.serve()}
    with SimulatedCluster(nodes=2, programs=programs, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def project(two_nodes, tmp_path):
    """A project on the node that is not the leader."""
    made = ComposeProject(two_nodes, f"home{next(NUMBERS)}", tmp_path / "project", node=2)
    yield made
    two_nodes.cli(1, "stack", "rm", made.name)


def run_cli(project, *arguments, code=0):
    done = project.run(*arguments, node=1)
    assert done.returncode == code, done.stderr
    return done.stderr


def run_cli_for_output(project, *arguments, code=0):
    done = project.cluster.cli(1, *arguments)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def describe_tree(top):
    return {
        str(path.relative_to(top)): (
            status.st_mode,
            status.st_nlink,
            status.st_mtime_ns,
            path.is_file() and path.read_bytes(),
        )
        for path in top.rglob("*")
        for status in [path.lstat()]
    }


def hold_copying(monkeypatch):
    async def wait(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(AdoptionRunner, "_copy_while_running", wait)


def test_all_kinds_of_mounts_are_adopted_and_the_project_stays_untouched(project, tmp_path):
    project.add_service("db", SLEEP, ["data:/data", "/cache"], restart="unless-stopped")
    project.add_service("web", ["serve"], ["./uploads:/uploads", f"{tmp_path}/media:/media"], port=28201, after="db")
    project.add_service("worker", SLEEP, restart="no")
    mounts = [("db", "/data"), ("db", "/cache"), ("web", "/uploads")]
    for mount in mounts:
        top = project.locate_old(*mount)
        (top / "inner").mkdir(mode=0o750)
        (top / "inner/file").write_text(mount[1])
        os.link(top / "inner/file", top / "second name")
        (top / "link").symlink_to("/nowhere")
    before = [describe_tree(project.locate_old(*mount)) for mount in mounts]

    plan = run_cli(project, "diff", "--adopt")
    assert (run_cli_for_output(project, "volume", "ls", "-n", project.name, "-q"), "differs" in plan) == ("", False)
    for line in (
        f"adopting compose project {project.name} on node {project.node.name}:",
        f"copy Docker volume {project.name}_data to volume data",
        "copy the anonymous volume of db at /cache to volume db-1-",
        f"copy {project.folder}/uploads to volume uploads",
        f"share host path {tmp_path}/media",
        f"stop {project.name}-db-1, {project.name}-web-1, {project.name}-worker-1",
    ):
        assert line in plan

    output = run_cli(project, "deploy", "--adopt")
    assert (plan.count("\n  "), "copying ./uploads" in output) == (output.count("\n  "), False)
    assert [describe_tree(project.locate_new(*mount)) for mount in mounts] == before
    assert [describe_tree(project.locate_old(*mount)) for mount in mounts] == before
    assert set(project.list_old().values()) == {(False, "no")}
    assert {each.address for each in project.list_new()} == {project.node.address}
    stopped = [subject for method, subject in project.node.engine.calls if method == "stop"]
    assert stopped.index(project.containers["web"]) < stopped.index(project.containers["db"])

    changes = json.loads(project.run("diff", "-o", "json").stdout)
    assert {each["change"] for each in changes["objects"]} == {"none"}
    assert not [text for text in changes["warnings"] if "compose project" in text]
    assert "no deploy to roll back" in run_cli_for_output(project, "stack", "rollback", project.name, code=7)

    (project.locate_new("db", "/data") / "newer").write_text("")
    assert "adopt: ignored" in run_cli(project, "deploy", "--adopt", "--force-recreate")
    assert (project.locate_new("db", "/data") / "newer").exists()
    assert describe_tree(project.locate_new("db", "/cache")) == before[1]


def test_only_the_mounted_files_of_a_folder_are_copied(project):
    (project.folder / "app.db").write_bytes(b"\0rows")
    (project.folder / ".env").write_text("PASSWORD=secret")
    project.add_service("web", SLEEP, ["./app.db:/app.db"])
    run_cli(project, "deploy", "--adopt")
    assert [each.name for each in project.locate_new("web", "/app.db").iterdir()] == ["app.db"]


def test_later_deploys_copy_code_and_leave_data_alone(project):
    project.add_service("web", SLEEP, ["./site:/site"])
    for name in ("index.php", "visits.log"):
        (project.folder / "site" / name).write_text("old")
    run_cli(project, "deploy", "--adopt")
    assert "site is only an old copy" in run_cli_for_output(project, "stack", "info", project.name)
    (project.locate_new("web", "/site") / "visits.log").write_text("production")
    (project.folder / "site/index.php").write_text("edited")
    run_cli(project, "deploy")
    found = {each.name: each.read_text() for each in project.locate_new("web", "/site").iterdir()}
    assert found == {"index.php": "edited", "visits.log": "production"}


@pytest.mark.parametrize("edit", ["renamed", "after-failure", "host-path", "with-service", "read-only"])
def test_a_written_folder_is_replaced_only_on_confirmation_and_the_old_mount_restores_it(project, tmp_path, edit):
    project.add_service("web", SLEEP, ["./data/db:/db", "./data/files:/files", "./data:/all"])
    (project.folder / "data/files/old").write_text("old")
    run_cli(project, "deploy", "--adopt")
    (project.locate_new("web", "/files") / "new").write_text("production")
    original = project.services.pop("web")
    shutil.copytree(project.folder / "data/files", moved := (tmp_path if edit == "host-path" else project.folder) / "b")
    source = {"host-path": str(moved), "read-only": "./data/files"}.get(edit, "./b")
    name, mount = "front" if edit == "with-service" else "web", f"{source}:/files{':ro' * (edit == 'read-only')}"
    project.services[name] = edited = original | {"volumes": ["./data/db:/db", mount]}
    if edit != "read-only":
        fact = "whose written data is in" if edit == "with-service" else "has written data in"
        assert f"{fact} volume data/files" in run_cli(project, "deploy", "--prune", code=ExitCode.CONFLICT)
        assert run_cli_for_output(project, "volume", "ls", "-n", project.name, "-q").split() == ["data"]
        run_cli_for_output(project, "volume", "separate", "data", source, "-n", project.name)
    if edit == "after-failure":
        project.services[name] = edited | {"command": ["false"]}
        run_cli(project, "deploy", code=1)
        project.services[name] = edited
    assert ("stays in volume data/files" in run_cli(project, "deploy", "--prune")) == (edit == "with-service")
    if edit == "host-path":
        assert list_sources(project)["/files"] == source
    else:
        assert (project.locate_new(name, "/files") / "new").exists() == (edit == "read-only")
    project.services.clear()
    project.services["web"] = original
    run_cli(project, "deploy", "--prune")
    assert (project.locate_new("web", "/files") / "new").read_text() == "production"


def test_an_adopted_database_counts_as_written_although_the_stack_has_not_touched_it(project):
    def execute(folder, statement):
        with closing(sqlite3.connect(folder / "app.db", isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    project.add_service("web", SLEEP, ["./data:/data"])
    execute(local := project.folder / "data", "CREATE TABLE orders AS SELECT 1042")
    run_cli(project, "deploy", "--adopt")
    assert "app.db" not in run_cli(project, "deploy")
    execute(local, "DELETE FROM orders")
    assert "skipping" in run_cli(project, "deploy")
    assert execute(project.locate_new("web", "/data"), "SELECT * FROM orders") == [(1042,)]


def test_a_deploy_without_the_adoption_flag_warns(project):
    project.add_service("db", SLEEP, ["data:/data"])
    start = f"compose project {project.name} runs on node {project.node.name} ({project.name}-db-1)"
    for command in ("diff", "deploy"):
        assert f"{start}. This deploy neither copies its Docker volumes" in run_cli(project, command)
    assert project.list_old() == {"db": (True, "always")}
    assert f"run `hivemind stack rm {project.name}` first" in run_cli(project, "deploy", "--adopt", code=7)

    project.cluster.loop.run(lambda: project.node.engine.stop(project.containers["db"]))
    assert "is stopped, but starts at boot" in project.run("diff").stderr
    (project.locate_old("db", "/data") / "row").write_text("old")
    assert "` first, and start the project" in run_cli(project, "deploy", "--adopt", code=7)
    assert project.cluster.cli(1, "stack", "rm", project.name).returncode == 0
    project.cluster.loop.run(lambda: project.node.engine.start(project.containers["db"]))
    run_cli(project, "deploy", "--adopt")
    assert (project.locate_new("db", "/data") / "row").read_text() == "old"
    assert "adopt: ignored" in run_cli(project, "deploy", "--adopt")


def test_a_file_that_is_deleted_after_the_adoption_fails_the_next_deploy(project):
    project.add_service("web", SLEEP, ["./conf.d:/conf.d"])
    (old := project.folder / "conf.d/old.conf").write_text("old")
    run_cli(project, "deploy", "--adopt")
    old.unlink()
    assert "files that you deleted" in run_cli(project, "deploy", code=1)
    run_cli(project, "deploy", "--overwrite", str(old))
    assert not (project.locate_new("web", "/conf.d") / "old.conf").exists()


def test_a_removed_stack_is_not_advised_to_adopt_older_data(project):
    project.add_service("db", SLEEP, ["data:/data"])
    run_cli(project, "deploy", "--adopt")
    run_cli_for_output(project, "stack", "rm", project.name)
    wait_until(lambda: not project.list_new(), 60, "the end of the stack")
    engine, old = project.node.engine, project.containers["db"]
    for change in (partial(engine.start, old), partial(engine.stop, old), partial(engine.remove, old)):
        project.cluster.loop.run(change)
        assert "--adopt" not in run_cli(project, "diff")
    assert "--adopt" not in run_cli(project, "deploy")


def test_existing_data_of_the_stack_is_retained(project):
    project.add_service("db", SLEEP, ["data:/data"])
    project.services["db"]["deploy"] = {"placement": {"constraints": [f"node.id=={project.node.name}"]}}
    run_cli(project, "deploy")
    (earlier := project.locate_new("db", "/data") / "earlier").write_text("")
    run_cli_for_output(project, "stack", "rm", project.name)
    wait_until(lambda: not project.list_new(), 60, "the end of the stack")
    assert "has data, which the project's replaces" in run_cli(project, "deploy", "--adopt")
    assert (earlier.exists(), list(project.locate_new("db", "/data").iterdir())) == (True, [])
    assert "data" in run_cli_for_output(project, "volume", "kept", "ls", "-n", project.name)

    run_cli_for_output(project, "stack", "rm", project.name)
    wait_until(lambda: not project.list_new(), 60, "the end of the stack")
    assert "may be newer than that of the stopped project" in run_cli(project, "deploy", "--adopt", code=2)


def test_a_failure_before_the_switch_opens_no_port_and_keeps_the_volumes(project):
    project.add_service("web", ["serve"], ["data:/data"], port=28202)
    project.add_service("worker", SLEEP, restart="on-failure:2")
    (project.locate_old("web", "/data") / "file").write_text("")
    project.services["worker"]["command"] = ["sh", "-c", "sleep 0.5; echo a typo; exit 3"]
    # A deploy that published the port would make the node report it as closed.
    with socket.create_server((project.node.address, 28202)):
        output = run_cli(project, "deploy", "--adopt", code=1)
    assert "port_not_open port=28202" not in project.node.log.read_text()
    assert ("a typo" in output, f"Compose project {project.name} runs as before" in output) == (True, True), output
    assert (project.list_old(), project.list_new()) == ({"web": (True, "always"), "worker": (True, "on-failure:2")}, [])
    assert (
        json.loads(run_cli_for_output(project, "volume", "usage", "data", "-n", project.name, "-o", "json"))["files"]
        == 1
    )
    assert json.loads(run_cli_for_output(project, "stack", "info", project.name, "-o", "json"))["status"] == "failed"
    run_cli_for_output(project, "stack", "rm", project.name)
    assert project.name not in run_cli_for_output(project, "stack", "ls")


def test_a_project_that_starts_again_before_the_switch_keeps_serving(project):
    project.add_service("web", ["serve"], ["data:/data"], port=28209)
    project.services["web"]["healthcheck"] = {"test": ["CMD", "sleep", "5"], "interval": "1s"}
    run_cli(project, "deploy", "--adopt", "--detach")
    wait_until(project.list_new, 60, "the stack's container")
    project.cluster.loop.run(project.node.engine.start, project.containers["web"])
    assert "was started again" in run_cli_for_output(project, "stack", "wait", project.name, code=1)
    assert (project.list_old(), project.list_new()) == ({"web": (True, "always")}, [])


def test_a_failure_after_the_switch_does_not_return_to_stale_data(project):
    project.add_service("web", ["serve"], port=28203)
    project.add_service("worker", SLEEP, restart="no")
    project.services["worker"]["command"] = ["sh", "-c", "sleep 2.5; exit 3"]
    assert "the compose project stays stopped" in run_cli(project, "deploy", "--adopt", code=1)
    assert (set(project.list_old().values()), len(project.list_new())) == ({(False, "no")}, 1)


def test_the_images_stay_unless_the_deploy_pulls(project, monkeypatch):
    old, new = (f"sha256:{digit * 64}" for digit in "12")
    project.add_service("web", SLEEP)

    async def ensure_image(image, **_):
        return ImageRef(image_id=image, digest=image.partition("@")[2] or old, architecture="amd64")

    async def inspect_image(image_id):
        return {"Id": image_id, "RepoDigests": [f"app@{old}"], "Architecture": "amd64"}

    monkeypatch.setattr(project.node.engine, "ensure_image", ensure_image)
    monkeypatch.setattr(project.node.engine, "inspect_image", inspect_image)
    monkeypatch.setitem(project.cluster.node(1).engine.registry, "app", ImageFound(new, ["amd64"]))
    for arguments, digest in ((["--adopt"], old), ([], old), (["--pull", "always"], new)):
        run_cli(project, "deploy", *arguments)
        assert [each.spec.image.partition("@")[2] for each in project.list_new()] == [digest]


def test_a_missing_image_causes_no_outage(project, monkeypatch):
    project.add_service("web", SLEEP)
    process = project.node.engine.processes[project.containers["web"]]
    monkeypatch.setattr(project.node.engine, "pull_error", ImageNotFound("there is no image app"))
    assert "there is no image app" in run_cli(project, "deploy", "--adopt", code=1)
    assert not process.ended.is_set()


def test_nothing_else_changes_the_stack_during_an_adoption(project, monkeypatch):
    project.add_service("web", SLEEP, ["data:/data"])
    hold_copying(monkeypatch)
    run_cli(project, "deploy", "--adopt", "--detach")
    assert "to copy the data while the compose project runs" in run_cli_for_output(project, "stack", "ls")
    for arguments in (["deploy"], ["deploy", "--adopt"]):
        assert "is adopting its compose project" in run_cli(project, *arguments, code=7)
    assert "is adopting its compose project" in run_cli_for_output(
        project, "stack", "rm", project.name, "--volumes", code=7
    )
    run_cli_for_output(project, "stack", "cancel", project.name)
    assert project.list_old() == {"web": (True, "always")}


def add_volume_user(project):
    project.add_service("db", SLEEP, ["data:/data"])
    mount = Mount(kind="volume", source=f"{project.name}_data", target="/data", read_only=True)
    spec = ContainerSpec(name=f"{project.name}-backup", image="app", mounts=(mount,))
    project.cluster.loop.run(lambda: project.node.engine.create(spec))


def add_layer_data(project):
    project.node.engine.changes[project.containers["web"]] = {"/data": True, "/data/app.sqlite3": True}


def drop_mount(project):
    project.services["web"]["volumes"] = []


def add_inactive(project):
    project.add_service("tools", SLEEP)
    project.services["tools"]["profiles"] = ["debug"]


def add_one_off(project):
    project.add_service("run", SLEEP, labels={"com.docker.compose.oneoff": "True"})


def rename(project):
    project.name += "x"
    project.folder = project.folder.parent


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (add_volume_user, "-backup, and a copy would split its data"),
        (add_layer_data, "has a database at /data/app.sqlite3, outside any mount"),
        (drop_mount, "/site at /site, and the stack would not get that data"),
        (add_inactive, "select its profile with --profile"),
        (add_one_off, "wait until the one-off container"),
        (rename, "no node has containers of a compose project named"),
    ],
)
def test_a_refused_adoption_changes_nothing(project, change, message):
    project.add_service("web", SLEEP, ["./site:/site"])
    change(project)
    done = project.run("deploy", "--adopt")
    assert (bool(done.returncode), message in done.stderr) == (True, True), done.stderr
    assert run_cli_for_output(project, "volume", "ls", "-n", project.name, "-q") == ""
    assert set(project.list_old().values()) == {(True, "always")}


def make_neighbour(project, name):
    return ComposeProject(project.cluster, f"{project.name}-{name}", project.folder.parent / name, node=2)


def list_sources(project):
    return {mount.target: mount.source for each in project.list_new() for mount in each.spec.mounts}


def test_a_shared_folder_stays_shared_after_later_deploys(project, tmp_path):
    reader, folder = make_neighbour(project, "reader"), tmp_path / "downloads"
    project.add_service("web", SLEEP, ["../downloads:/downloads", "../downloads/new:/new:ro"])
    (file := folder / "index.json").write_text("{}")
    reader.add_service("web", SLEEP, ["../downloads:/media:ro", "../downloads/index.json:/index.json"])
    (folder / "new/film").write_text("small enough for a config file")
    for each, target in ((project, "/downloads"), (reader, "/media")):
        output = run_cli(each, "deploy", "--adopt")
        assert f"{folder} is shared with" in output
        run_cli(each, "deploy", "--force-recreate")
        assert list_sources(each)[target] == str(folder)
    assert (list_sources(project)["/new"], list_sources(reader)["/index.json"]) == (str(folder / "new"), str(file))
    (folder / "old").mkdir()
    (folder / "old/film").write_text("small enough for a config file")
    newcomer = make_neighbour(project, "newcomer")
    for mount in ("../downloads/old:/a", "../downloads:/a", "..:/a", "../downloads/old:/a:ro"):
        newcomer.services["web"] = project.services["web"] | {"volumes": [mount]}
        assert "uses it in place" in run_cli(newcomer, "deploy"), mount
        assert list_sources(newcomer)["/a"] == os.path.normpath(newcomer.folder / mount.partition(":")[0]), mount
        run_cli_for_output(project, "stack", "rm", newcomer.name, "--volumes")
    shutil.copytree(folder, tmp_path / "moved")
    reader.services["web"]["volumes"] = ["../moved:/media:ro"]
    assert "has written data in volume downloads" in run_cli(reader, "deploy", code=ExitCode.CONFLICT)
    run_cli_for_output(project, "stack", "rm", reader.name, "--volumes")
    assert (folder / "new/film").exists()


def test_a_text_file_and_the_folder_of_a_renamed_service_are_copied_by_the_node(project):
    (project.folder / "db.json").write_text("{}")
    project.add_service("app", SLEEP, ["./data:/data"])
    project.add_service("api", SLEEP, ["./db.json:/db.json"])
    project.services["web"] = project.services.pop("app")
    output = run_cli(project, "deploy", "--adopt")
    assert f"copy {project.folder}/data to volume data" in output
    assert (f"copy {project.folder}/db.json to volume db.json.file" in output, "copying ./" in output) == (True, False)
    (project.locate_new("api", "/db.json") / "db.json").write_text("[1]")
    run_cli(project, "deploy", "--force-recreate")
    assert (project.locate_new("api", "/db.json") / "db.json").read_text() == "[1]"


def test_connected_projects_are_adopted_together_and_keep_their_container_names(project):
    proxy, network = make_neighbour(project, "proxy"), f"{project.name}-shared"
    project.add_service("web", SLEEP, network=network)
    proxy.add_service("nginx", ["sleep", "86400", f"{project.name}-web-1"], network=network)
    assert f"in this order: {project.name}, {proxy.name}." in run_cli(project, "deploy", "--adopt", code=2)
    assert project.list_old() == {"web": (True, "always")}
    assert "would be disconnected from" in run_cli(project, "deploy", "--adopt", "--allow-disconnect")
    run_cli(project, "deploy", "--force-recreate")
    app = json.loads(run_cli_for_output(project, "app", "info", f"{project.name}/web", "-o", "json"))
    assert app["aliases"] == [f"{project.name}-web-1"]


def test_a_restarted_original_project_raises_an_alert_and_keeps_running(project, tmp_path):
    def list_alerts():
        alerts = json.loads(run_cli_for_output(project, "alert", "ls", "-o", "json"))
        return [each for each in alerts if each["id"] == f"project-returned.{project.name}"]

    project.add_service("db", SLEEP, [f"{tmp_path}/postgres:/data"])
    run_cli(project, "deploy", "--adopt")
    project.cluster.loop.run(project.node.engine.start, project.containers["db"])
    (alert,) = wait_until(list_alerts, 60, "the alert", poll_s=5)
    assert (alert["severity"], f"both use {tmp_path}/postgres" in alert["message"]) == ("critical", True)
    assert "First dump or export the data" in run_cli(project, "diff")
    assert project.list_old()["db"][0]
    project.cluster.loop.run(project.node.engine.stop, project.containers["db"])
    wait_until(lambda: not list_alerts(), 60, "the end of the alert", poll_s=5)


@pytest.mark.soak
def test_projects_with_one_name_are_adopted_separately(project, tmp_path):
    other = ComposeProject(project.cluster, project.name, tmp_path / "other", node=2)
    project.add_service("web", SLEEP)
    other.add_service("db", SLEEP, ["data:/data"])
    run_cli(project, "deploy", "--adopt", "--allow-disconnect")
    assert other.list_old() == {"db": (True, "always")}
    assert "compose project" not in run_cli(project, "diff")
    assert "Give this one its own" in run_cli(other, "deploy", "--adopt", code=7)
    output = run_cli(other, "deploy", f"{other.name}-b", "--adopt", "--allow-disconnect")
    assert (f"copy Docker volume {other.name}_data" in output, other.list_old()) == (True, {"db": (False, "no")})


def test_the_volumes_of_a_removed_project_are_reported(project):
    project.add_service("db", SLEEP, ["data:/data"])
    project.cluster.loop.run(lambda: project.node.engine.remove(project.containers["db"], force=True))
    for arguments, code in ((["diff"], 0), (["deploy", "--adopt"], 7)):
        output = run_cli(project, *arguments, code=code)
        assert (f"({project.name}_data)" in output, "docker compose up --no-start" in output) == (True, True)


def test_adoption_needs_node_access(project):
    project.add_service("web", SLEEP)
    with project.cluster.client(1) as admin:
        user = {"username": "olga", "password": "a long passphrase 17", "role": "operator"}
        assert admin.post("/api/users", json=user).is_success
        body = {"compose": {"services": {"web": {"image": "app"}}}, "adopt": True, "atomic": True}
        path = f"/api/stacks/{project.name}"
        refusal = admin.put(path, json=body, auth=("olga", user["password"]))
        assert (refusal.status_code, "needs permission nodes:" in refusal.text) == (403, True), refusal.text
        assert "`atomic` is required" in admin.put(path, json=body | {"atomic": False}).text


def test_the_alert_about_a_closed_port_names_the_container(project):
    project.add_service("web", ["serve"], port=28204)
    holder = f"address already in use by container {project.name}-web-1 of compose project {project.name}"
    with socket.create_server((project.node.address, 28204)):
        run_cli(project, "deploy")
        wait_until(lambda: holder in run_cli_for_output(project, "alert", "ls", "-o", "json"), 120, "the alert")

"""Tests mounts of a Compose project's folder, from the CLI to the container's file system, on both engines."""

import json
import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.docker, pytest.mark.soak]


@pytest.fixture(scope="module", params=["docker", "process"])
def cluster(request, docker_host: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    engine = {"docker_host": docker_host, "nodes": 1} if request.param == "docker" else {"nodes": 2}
    with Cluster(data_dir=tmp_path_factory.mktemp("cluster"), runtime=request.param, **engine) as started:
        yield started


class Project:
    """Containers see their mounts below their working directory with either engine."""

    def __init__(self, cluster: Cluster, folder: Path, name: str) -> None:
        self.cluster, self.folder, self.name = cluster, folder, name
        self.run = command_line(cluster, 1)

    def write(self, files: dict[str, str | bytes]) -> None:
        for name, content in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())

    def declare(self, **mounts: list[str]) -> None:
        service = {"image": BUSYBOX_IMAGE, "command": ["sleep", "600"], "stop_grace_period": "0s", "restart": "always"}
        services = {name: {**service, "volumes": volumes} for name, volumes in mounts.items()}
        self.write({"compose.yaml": json.dumps({"name": self.name, "services": services})})

    def deploy(self, *words: str) -> str:
        done = self.run(*(words or ("stack", "deploy")), "--timeout", "90")
        assert done.exit_code == 0, done.output
        # Later deploys go through another node than the one with the volumes.
        self.run = command_line(self.cluster, len(self.cluster.nodes))
        return done.output

    def shell(self, service: str, script: str) -> str:
        done = self.cluster.cli(1, "exec", "-n", self.name, service, "--", "sh", "-c", script)
        assert done.returncode == 0, done.stdout + done.stderr
        return " ".join(done.stdout.split())


@pytest.fixture
def project(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request) -> Iterator[Project]:
    monkeypatch.chdir(tmp_path)
    made = Project(cluster, tmp_path, request.node.originalname[5:30].strip("_"))
    yield made
    made.run("stack", "rm", made.name, "--volumes")


def test_small_folders_and_files_are_mounted(project: Project) -> None:
    project.write({"site/mine": "x", "site/.keep": "", "id": "key", "run.sh": "x", "app.ini": "first\n"})
    for name, mode in (("id", 0o600), ("run.sh", 0o755), ("app.ini", 0o644)):
        (project.folder / name).chmod(mode)
    os.chown(project.folder / "id", 1000, 1000)
    project.declare(web=["./site:/var:ro", "./up:/var/up", "./id:/id:ro", "./run.sh:/run.sh:ro", "./app.ini:/app.ini"])
    assert "writes to ./app.ini stay in each container's own copy" in project.deploy()
    assert project.shell("web", "ls -A var/; stat -L -c '%a %u' id run.sh") == ".keep mine up 600 1000 755 0"
    assert project.shell("web", "chown 5 app.ini && echo saved >> app.ini && touch var/up/a; cat app.ini") == (
        "first saved"
    )
    assert "update" not in project.deploy()
    assert project.shell("web", "cat app.ini") == "first saved"
    project.deploy("stack", "deploy", "--force-recreate")
    assert project.shell("web", "cat app.ini") == "first saved"


def test_mounts_inside_read_only_mounts_need_no_mount_point(project: Project) -> None:
    if project.cluster.docker_host is None:
        pytest.skip("the process engine needs no mount points")
    project.write({"conf/a": "a", "large/video": bytes(600_000), "app.ini": "ini", "app.db": b"\0db"})
    inner = ["./up:{}/x/up", "./app.ini:{}/y/app.ini", "./app.db:{}/app.db"]
    project.declare(
        backup=["./data:/b:ro", "./data/db:/b/db:ro"],
        db=["./data/db:/d"],
        conf=["./conf:/m:ro", *(each.format("/m") for each in inner)],
        large=["./large:/m:ro", *(each.format("/m") for each in inner)],
    )
    project.deploy()
    project.shell("db", "echo rows > d/table")
    assert project.shell("backup", "cat b/db/table") == "rows"
    for service in ("conf", "large"):
        assert project.shell(service, "touch m/x/up/new && cat m/y/app.ini && wc -c < m/app.db") == "ini3"


def test_directories_hide_the_files_of_the_image(project: Project) -> None:
    if project.cluster.docker_host is None:
        pytest.skip("the process engine has no images")
    dockerfile = f"FROM {BUSYBOX_IMAGE}\nRUN for d in a b c; do mkdir /$d; touch /$d/of-image; done\nCMD sleep 600\n"
    web = {"build": ".", "stop_grace_period": "0s", "volumes": ["./site:/a:ro", "./site/mine:/b/mine:ro", "./no:/c:ro"]}
    compose = json.dumps({"name": project.name, "services": {"web": web}})
    project.write({"Dockerfile": dockerfile, "site/mine": "x", "compose.yaml": compose})
    project.deploy()
    assert project.shell("web", "ls a b c") == "a: mine b: mine of-image c:"

    mounts = [
        {"name": "map", "mountPath": "/a"},
        {"name": "map", "mountPath": "/b/mine", "subPath": "mine"},
        {"name": "key", "mountPath": "/c"},
    ]
    pod = {
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsUser": 5, "fsGroup": 7},
        "containers": [{"name": "pod", "image": f"{project.name}-web", "volumeMounts": mounts}],
        "volumes": [
            {"name": "map", "configMap": {"name": "map"}},
            {"name": "key", "secret": {"secretName": "key", "defaultMode": 0o400}},
        ],
    }
    objects = [
        {"kind": "ConfigMap", "metadata": {"name": "map"}, "data": {"mine": "x"}},
        {"kind": "Secret", "metadata": {"name": "key"}, "stringData": {"id": "hush"}},
        {"kind": "Pod", "metadata": {"name": "pod"}, "spec": pod},
    ]
    project.write({"m.yaml": "\n---\n".join(json.dumps({"apiVersion": "v1", **each}) for each in objects)})
    project.deploy("apply", "-f", "m.yaml", "-n", project.name)
    assert project.shell("pod", "ls a b c; cat c/id") == "a: mine b: mine of-image c: id hush"


def test_large_sites_are_updated(project: Project) -> None:
    project.write({"html/index.html": "one", "html/old.html": "x", "html/photo.jpg": os.urandom(900_000)})
    project.declare(web=["./html:/www:ro"])
    project.deploy()
    project.write({"html/index.html": "two", "html/film.mp4": os.urandom(50_000_000)})
    (project.folder / "html/old.html").unlink()
    assert re.search(r"update +volume +html", project.run("stack", "diff").output)
    assert re.search(r"update +volume +html", project.deploy())
    seen = project.shell("web", "ls www/; cat www/index.html; echo; stat -c %s www/film.mp4")
    assert seen == "film.mp4 index.html photo.jpg two 50000000"
    assert re.search(r"unchanged +volume +html", project.deploy())


def test_nested_and_writable_folders_are_mounted(project: Project) -> None:
    project.write({"data/uploads/old": "x", "data/x.conf": "one\n", "data/page": "one\n", "state.db": "first\n"})
    project.declare(
        app=["./data:/data", "./state.db:/state.db"],
        backup=["./data/uploads:/in:ro", "./data/x.conf:/x.conf:ro"],
    )
    project.deploy()
    project.shell("app", "echo photo > data/uploads/new; echo saved >> state.db; echo theirs > data/page")
    assert project.shell("backup", "ls in/") == "new old"

    project.write({"data/x.conf": "two\n"})
    project.deploy("stack", "deploy", "--force-recreate")
    assert project.shell("backup", "cat x.conf") == "two"
    assert project.shell("app", "cat data/x.conf data/page state.db") == "two theirs first saved"

    project.write({"data/page": "mine\n", "data/x.conf": "three\n"})
    refused = project.run("stack", "deploy")
    said = refused.output
    assert (refused.exit_code, "containers may have changed them: ./data/page." in said) == (1, True)
    assert project.shell("app", "cat data/page data/x.conf") == "theirs two"
    project.deploy(*shlex.split(re.findall(r"`hivemind (.*?)`", said)[0]))
    assert project.shell("app", "cat data/page data/x.conf data/uploads/new") == "mine three photo"


@pytest.mark.parametrize("is_pooled", [False, pytest.param(True, marks=pytest.mark.btrfs)])
def test_databases_in_folders_are_synced_and_the_sync_can_be_undone(project: Project, is_pooled: bool) -> None:
    project.name += "_pooled" * is_pooled
    project.write({"data/app.db": b"\0seed", "data/page": "one"})
    project.declare(web=["./data:/data"])
    if is_pooled:
        compose = json.loads((project.folder / "compose.yaml").read_text())
        project.write({"compose.yaml": json.dumps({**compose, "x-hivemind": {"pooled": True}})})
    project.deploy()

    def wait_for(expected: str) -> None:
        def read() -> str:
            script = "cat data/* | tr -d '\\0'"
            return project.cluster.cli(1, "exec", "-n", project.name, "web", "--", "sh", "-c", script).stdout

        wait_until(lambda: read() == expected, 90, read, poll_s=0.5)

    project.write({"data/app.db": b"\0second"})
    assert "skipping" not in project.deploy()
    project.shell("web", "exec 3>>data/app.db; sleep 600 >/dev/null 2>&1 </dev/null &")
    project.write({"data/app.db": b"\0third", "data/page": "two"})
    said = project.deploy()
    wait_for("secondtwo")
    project.shell("web", "printf orders > data/app.db-wal")
    project.deploy(*shlex.split(re.findall(r"`hivemind (stack deploy .*?)`", said)[0]))
    wait_for("thirdtwo")
    assert project.run("volume", "undo", "data", "-n", project.name).exit_code == 0
    wait_for("secondorderstwo")


def test_host_paths_are_mounted(project: Project, tmp_path_factory: pytest.TempPathFactory, monkeypatch) -> None:
    home = tmp_path_factory.mktemp("home")
    monkeypatch.setenv("HOME", str(home))
    project.declare(web=["~/.cfg:/config", "/etc/hosts:/hosts:ro"])
    said = project.deploy("stack", "deploy", "--detach")
    assert f"No node has it, so web will wait: run `mkdir -p {home}/.cfg`" in said
    assert "/etc/hosts" not in said
    (home / ".cfg").mkdir()
    wait_until(lambda: "running" in project.run("ps", "-n", project.name).output, 60, "the container")
    assert "web will use the path on" in project.deploy()


def test_a_file_named_with_dots_is_mounted(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its folder is that of the project, unless an earlier version has made the folder a path of the nodes."""
    project.write({"data/a": "x", "sub/a": "x"})
    project.declare(web=["./data:/data"])
    monkeypatch.chdir(project.folder / "sub")
    diff = ("stack", "diff", "-f", "../compose.yaml")
    assert re.search(r"create +volume +data", project.run(*diff).output)

    bind = {"type": "bind", "source": str(project.folder / "data"), "target": "/data"}
    service = {"image": BUSYBOX_IMAGE, "command": ["sleep", "600"], "scale": 0, "volumes": [bind]}
    with project.cluster.client(1) as client:
        client.put(f"/api/stacks/{project.name}", json={"compose": {"services": {"web": service}}}).raise_for_status()
    planned = project.run(*diff)
    assert "/data is a path of the nodes" in planned.output
    assert not re.search(r"create +volume", planned.output)

"""Tests adopting a server's docker compose projects as stacks, and reverting one, with the guide's commands."""

import json
import os
import shutil
import sqlite3
import time
from contextlib import closing

import pytest

from api.stacks.adoption.container_comparison import FIELDS, flatten_inspect_fields
from tests.e2e.compose_server import PROXY, STORE, ComposeServer, forward_to, make_service
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.images import busybox_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]
NETWORKS = {name: {"external": True} for name in ("proxy", "backend")}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    if not os.environ.get("HIVEMIND_TEST_COMPOSE"):
        pytest.skip("Docker Compose is missing")
    with Lab(1, engines=False) as lab:
        lab.host(1).start_engine()
        lab.host(1).engine.load_image(busybox_archive())
        with LabCluster(lab, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
            yield ComposeServer(cluster, tmp_path_factory.mktemp("projects"))


def test_seven_connected_projects_are_adopted_under_writes_and_survive_a_reboot(server):
    def up(name, handler, networks, **keys):
        service = make_service(handler, container_name=name, networks=networks, **keys)
        server.up(name, {"app": service}, networks=NETWORKS, volumes={"store": {}})

    for network in NETWORKS:
        server.host.docker("network", "create", network)
    up("redis", STORE, ["backend"], volumes=["store:/data"])
    up("wiki", STORE, ["proxy"], volumes=["./data:/data"])
    up("notes", forward_to("redis"), ["proxy", "backend"], ports=["8081:80"])
    up("links", forward_to("redis"), ["proxy", "backend"])
    up("nginx", PROXY, ["proxy"], ports=["80:80"])
    server.up("downloader", {"app": make_service(STORE, volumes=["../data/downloads:/data"], ports=["8082:80"])})
    server.up("media", {"app": make_service(STORE, volumes=["../data/downloads:/data:ro"], ports=["8083:80"])})
    sites = ["80/wiki", "80/notes", "80/links", "8081", "8082"]

    def check():
        server.check(*sites)
        wait_until(lambda: set(server.acknowledged["8082"]) <= set(server.get("8083").split()), 60, "the shared folder")

    check()
    with server.keep_posting(sites):
        refusal = server.stack("wiki", "deploy", "--adopt", status=2)
        assert "in this order: redis, links, notes, wiki, nginx." in refusal
        check()
        output = server.follow_guide("## Projects that share a network", "Then adopt them")
        began_s = time.monotonic()
        output += server.follow_guide("Then adopt them", "## Projects that share a folder")
        print(f"the group moved in {time.monotonic() - began_s:.0f} s")
        output += server.follow_guide("## Projects that share a folder", "## If the old project")
        assert "differs" not in output
        check()
        for project in ("downloader", "media"):
            server.compose(project, "down")
            server.stack(project, "deploy", "--force-recreate")
    check()
    server.reboot()
    check()
    assert "project-returned" not in server.run("alert", "ls", "-o", "json")
    print(f"acknowledged writes, all intact: {sum(map(len, server.acknowledged.values()))}")

    server.compose("downloader", "create")
    server.host.docker("run", "-d", "--label=com.docker.compose.project=wiki", "busybox:local", "sleep", "600")
    server.compose("wiki", "up", "-d")
    wait_until(lambda: "shares no data" in server.run("alert", "ls", "-o", "json"), 60, "the alert", poll_s=3)


def test_a_project_is_reverted_with_sqlite_deleted_files_and_a_named_volume(server):
    def insert(folder, rows):
        database = sqlite3.connect(folder / "app.db", isolation_level=None)
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS rows (n)")
        database.executemany("INSERT INTO rows VALUES (?)", [(n,) for n in range(rows)])
        return database

    service = make_service(STORE, volumes=["data:/data", "./uploads:/uploads"], ports=["8090:80"])
    server.up("blog", {"web": service}, volumes={"data": {}})
    places, scratch = ("/data", "/uploads"), server.folder / "sqlite"
    scratch.mkdir()
    # As if the project was stopped with an open connection, which leaves the -wal file.
    with closing(insert(scratch, 1)):
        for top in (server.locate("blog-web-1", place) for place in places):
            shutil.copytree(scratch, top, dirs_exist_ok=True)
            for name in ("deleted", ".hidden", "..odd"):
                (top / name).write_text("old")
    server.check("8090")
    server.stack("blog", "deploy", "--adopt")
    server.compose("blog", "down")
    server.check("8090")
    for top in (server.locate(server.find_replica("blog/web"), place) for place in places):
        # SQLite resolves links, so it cannot open a path below /proc.
        shutil.copytree(top, work := scratch / top.parent.name)
        insert(work, 500).close()
        for name in ("deleted", ".hidden", "..odd", "app.db-wal", "app.db-shm"):
            (top / name).unlink()
        shutil.copy(work / "app.db", top)
        os.setxattr(top / "app.db", "user.origin", b"new")
        for path in (top, top / "app.db"):
            os.chown(path, 999, 998)

    server.follow_guide("## Migrating back", "| the volume stood for", "blog")
    server.check("8090")
    for place in places:
        top = server.locate("blog-web-1", place)
        assert {each.name for each in top.iterdir()} - {"posts"} == {"app.db"}
        assert {(each.stat().st_uid, each.stat().st_gid) for each in (top, top / "app.db")} == {(999, 998)}
        assert os.getxattr(top / "app.db", "user.origin") == b"new"
        with closing(sqlite3.connect(shutil.copytree(top, scratch / place[1:]) / "app.db")) as database:
            assert database.execute("SELECT count(*) FROM rows").fetchone() == (501,)
    assert server.host.docker("inspect", "-f", "{{.HostConfig.RestartPolicy.Name}}", "blog-web-1").strip() == "always"


def test_the_running_configuration_is_kept_although_files_and_tags_have_changed(server):
    (folder := server.folder / "drift").mkdir()
    (folder / "Dockerfile").write_text("FROM busybox:local\nENV RELEASE=1\n")
    (folder / "db.json").write_text("0\n")
    (folder / "prod.yaml").write_text(json.dumps({"services": {"api": {"environment": {"MODE": "a secret"}}}}))
    server.host.docker("tag", "busybox:local", "moving:1")
    limits = {"mem_limit": "100m", "cpus": 0.5, "cap_add": ["NET_ADMIN"], "tmpfs": ["/t"], "ulimits": {"nofile": 999}}
    limits |= {"healthcheck": {"test": "true", "interval": "1s"}, "security_opt": ["no-new-privileges:true"]}
    services = {
        "app": make_service(STORE, volumes=["./data:/data"], ports=["8091:80"]),
        "api": make_service(STORE, image="moving:1", volumes=["./db.json:/data/posts"], ports=["8092:80"]),
        "built": make_service(forward_to("drift-api-1"), image="drift-built", build=".", ports=["8093:80"], **limits),
        "idle": make_service(STORE),
        "client": make_service(forward_to(f"{server.host.address}:8096"), ports=["8095:80"]),
    }
    # A project that stays with Docker Compose is connected through published ports, in both directions.
    outside = {
        "client": make_service(forward_to(f"{server.host.address}:8091"), ports=["8094:80"]),
        "store": make_service(STORE, volumes=["/data"], ports=["8096:80"]),
    }
    server.up("outside", outside)
    server.up("drift", services)
    server.compose("drift", "-f", str(folder / "compose.yaml"), "-f", str(folder / "prod.yaml"), "up", "-d")
    server.compose("drift", "stop", "idle")
    old = {name: server.cluster.node(1).inspect(f"drift-{name}-1") for name in ("api", "built")}
    assert not {path for path, _ in flatten_inspect_fields(old["built"])} - FIELDS.keys()
    server.host.docker("tag", "drift-built", "moving:1")
    (folder / "Dockerfile").write_text("FROM busybox:local\nRUN unfinished\n")
    services["web"] = services.pop("app")
    (folder / "compose.yaml").write_text(json.dumps({"services": services}))
    sites = ["8091", "8092", "8093", "8094", "8095"]
    server.check(*sites)

    with server.keep_posting(sites):
        output = server.stack("drift", "deploy", "--adopt")
    for text in ("pass -f compose.yaml -f prod.yaml", "removed variables: MODE", "drift-idle-1 does not run"):
        assert text in output
    assert ("a secret" in output, "services.built: differs" in output) == (False, False)
    for name, before in old.items():
        assert server.cluster.node(1).inspect(server.find_replica(f"drift/{name}"))["Image"] == before["Image"]
    server.check(*sites)
    server.run("stack", "restart", "drift")
    server.check(*sites)


def test_a_folder_is_followed_through_links_and_not_after_a_move(server):
    (folder := server.folder / "paths").mkdir()
    for each in (server.folder / "disk", folder / "plain", folder / "moved"):
        each.mkdir()
    (folder / "linked").symlink_to(server.folder / "disk")
    services = {
        "linked": make_service(STORE, volumes=["./linked:/data"], ports=["8097:80"]),
        "plain": make_service(STORE, volumes=["./plain:/data"], ports=["8098:80"]),
        "moved": make_service(STORE, volumes=["./moved:/data"]),
        "reader": make_service(STORE, volumes=[f"{server.folder}/disk:/linked:ro", f"{folder}/plain:/plain:ro"]),
    }
    server.up("paths", services)
    (folder / "moved").rename(folder / "elsewhere")
    (folder / "moved").mkdir()
    assert "moved was moved or replaced after paths-moved-1" in server.stack("paths", "deploy", "--adopt", status=2)
    server.compose("paths", "restart", "moved")
    with server.keep_posting(["8097", "8098"]):
        server.stack("paths", "deploy", "--adopt")
    server.check("8097", "8098")
    for site, place in (("8097", "/linked"), ("8098", "/plain")):
        posts = (server.locate(server.find_replica("paths/reader"), place) / "posts").read_text().split()
        assert set(server.acknowledged[site]) <= set(posts)


def test_a_database_whose_journal_is_in_the_container_is_not_adopted(server):
    (folder := server.folder / "journal").mkdir()
    (folder / "app.db").write_bytes(b"SQLite format 3\0")
    server.up("journal", {"web": make_service(STORE, volumes=["./app.db:/app/app.db", "/data"], ports=["8099:80"])})
    server.host.docker("exec", "journal-web-1", "sh", "-c", "echo commits >/app/app.db-wal")
    assert "so it needs /app/app.db-wal" in server.stack("journal", "deploy", "--adopt", status=1)
    server.check("8099")
    server.host.docker("exec", "journal-web-1", "sh", "-c", ": >/app/app.db-wal")
    server.stack("journal", "deploy", "--adopt")
    server.check("8099")

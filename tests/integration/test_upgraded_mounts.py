"""Tests that mounts of version 0.8.0 keep their data in a rolling upgrade, and that its CLI keeps its exit codes."""

import json
import re
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.support import forked
from tests.support.cluster import clean_environment
from tests.support.engine_api import EngineApi
from tests.support.released import RELEASES
from tests.support.stack_site import write_files
from tests.support.upgraded_site import IDLE, UpgradedSite, open_released_site
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker


def make_project(**mounts: Sequence[str]) -> dict[str, object]:
    """Return a project in which each service has these mounts."""
    named = {each.partition(":")[0]: {} for own in mounts.values() for each in own if each[0] not in "./"}
    return {"services": {name: IDLE | {"volumes": list(own)} for name, own in mounts.items()}, "volumes": named}


@contextmanager
def run_under_compose(engine: EngineApi, folder: Path, project: str, mounts: Sequence[str]) -> Iterator[None]:
    """Run the service `web` as docker compose would, until the block ends."""
    labels = {"project": project, "service": "web", "oneoff": "False", "project.working_dir": str(folder)}
    labels = {f"com.docker.compose.{key}": value for key, value in labels.items()}
    binds = [f"{(folder / source).resolve()}:{rest}" for source, rest in (each.split(":", 1) for each in mounts)]
    body = {"Image": IDLE["image"], "Cmd": IDLE["command"], "StopSignal": "SIGKILL", "Labels": labels}
    created = engine.call("POST", f"/containers/create?name={project}-web-1", body | {"HostConfig": {"Binds": binds}})
    try:
        engine.call("POST", f"/containers/{created['Id']}/start")
        yield
    finally:
        engine.remove_containers(labels)


def list_volumes(site: UpgradedSite) -> dict[str, dict[str, object]]:
    return {f"{each['namespace']}/{each['name']}": each for each in site.ask("GET", "/volumes?limit=1000")["volumes"]}


def describe_data(site: UpgradedSite, engine: EngineApi) -> object:
    """Return where each volume is, and what the engine has mounted in each container."""
    fields = ("type", "node_id", "path", "created_at")
    volumes = {name: [each.get(field) for field in fields] for name, each in list_volumes(site).items()}
    containers = (each for node in site.cluster.nodes for each in engine.containers({"hivemind.node": node.name}))
    mounts = {each: engine.call("GET", f"/containers/{each}/json")["Mounts"] for each in containers}
    return volumes, {(name, each["Destination"], each["Source"]) for name, own in mounts.items() for each in own}


@pytest.mark.soak
@pytest.mark.parametrize("nodes", [1, 3])
def test_an_upgrade_records_host_path_nodes_and_changes_nothing_else(
    docker_host: str, tmp_path: Path, nodes: int
) -> None:
    engine, media = EngineApi(docker_host), tmp_path / "media"
    for folder in ("media", "shop/empty", "downloads"):
        (tmp_path / folder).mkdir(parents=True)
    write_files(tmp_path, dict.fromkeys(("shop/data/a", "shop/tree/db/a", "shop/html/a", "shop/app.db"), "local"))
    shop = {
        "db": ["./data:/d", "./empty:/e", "./missing:/m", "./app.db:/app.db", "rows:/r", "./html:/html:ro"],
        "inner": ["./tree/db:/d"],
        "player": [f"{media}:/d"],
    }
    with open_released_site(tmp_path, nodes=nodes, docker_host=docker_host, release=RELEASES[8]) as site:
        site.deploy("shop", make_project(**shop))
        # In this order, the nested folders get separate volumes.
        site.deploy("shop", make_project(**shop, outer=["./tree:/d"]))
        loader, reader = (f"{name}-{site.cluster.name}" for name in ("loader", "reader"))
        adopted = {loader: ["../downloads:/d"], reader: ["../downloads:/d:ro"]}
        with (
            run_under_compose(engine, tmp_path / loader, loader, adopted[loader]),
            run_under_compose(engine, tmp_path / reader, reader, adopted[reader]),
        ):
            for stack, mounts in adopted.items():
                write_files(tmp_path, {f"{stack}/compose.yaml": json.dumps(make_project(web=mounts))})
                site.run(f"stack deploy --adopt --allow-disconnect --file {tmp_path}/{stack}/compose.yaml")
        writers = {f"shop/{name}": name for name in (*shop, "outer")} | {f"{loader}/web": "loader"}
        for app, text in writers.items():
            site.run(f"exec {app} -- sh -c 'echo {text} >/d/row'")
        containers, data = site.list_containers(), describe_data(site, engine)

        def check_unchanged() -> None:
            assert site.list_restarted(containers) == set()
            assert describe_data(site, engine) == data

        for number in reversed(range(1, nodes + 1)):
            site.upgrade(number)
            check_unchanged()
        names = {"./data": "data", "./empty": "empty", "./missing": "missing", "./app.db": "app.db.file"}
        names |= {"./tree": "tree", "./tree/db": "tree.db"}
        homes = {("shop", *each) for each in names.items()} | {
            (stack, "../downloads", "downloads") for stack in adopted
        }

        def read_homes() -> set[tuple[str, str, str]]:
            mounts = ((stack, site.ask("GET", f"/stacks/{stack}")["mounts"]) for stack in ("shop", *adopted))
            return {
                (stack, each["source"], each["volume"])
                for stack, own in mounts
                for each in own
                if each["source"] and each["volume"]
            }

        wait_until(lambda: read_homes() == homes, 60, lambda: f"the homes, got {read_homes()}")
        for stack in ("shop", *adopted):
            response = site.run(f"stack deploy {stack} --file {tmp_path}/{stack}/compose.yaml")
            assert not {"create", "update", "restart", "delete"} & {line.split(" ")[0] for line in response.split("\n")}
        check_unchanged()
        assert read_homes() == homes
        for app, text in (writers | {f"{reader}/web": "loader"}).items():
            assert site.run(f"exec {app} -- cat /d/row").strip() == text


def test_the_released_command_line_is_refused_only_if_it_would_strand_data(docker_host: str, tmp_path: Path) -> None:
    """Each of these deploys exits with 0 against a cluster of version 0.8.0."""
    write_files(tmp_path, {f"shop/{name}/a": "local" for name in ("data", "data/db", "storage", "html", "public")})
    with open_released_site(tmp_path, nodes=1, docker_host=docker_host, release=RELEASES[8]) as site:
        released = site.client

        def deploy(stack: str = "shop", **mounts: Sequence[str]) -> int:
            write_files(tmp_path, {"shop/compose.yaml": json.dumps(make_project(**mounts))})
            command = [*released, "stack", "deploy", stack, "--prune", "--file", f"{tmp_path}/shop/compose.yaml"]
            done = forked.run_text(command, clean_environment() | site.cluster.login_variables(1), timeout_s=240)
            print(done.stdout, done.stderr)
            return done.returncode

        assert deploy(db=["./data:/d", "./html:/html:ro"]) == 0
        site.run("exec shop/db -- sh -c 'echo written >/d/row'")
        site.upgrade(1)
        assert deploy(db=["./data:/d", "./html:/html:ro"]) == 0
        assert deploy("staging", db=["./data:/d"]) == 0
        assert deploy(db=["./data/:/d:ro", "./public:/html:ro", "./logs:/logs"]) == 0
        assert deploy(web=["./storage:/s", "cache:/c"]) == 0
        assert deploy(db=["./data:/d", "./data/db:/inner"]) == 0

        containers = site.list_containers()
        for stranding in (
            {"db": ["./renamed:/d"]},
            {"db": ["rows:/d"]},
            {"db": ["./data:/d"], "cache": ["data:/c"]},
        ):
            assert deploy(**stranding) == ExitCode.CONFLICT, stranding
        assert site.list_restarted(containers) == set()
        assert site.run("exec shop/db -- cat /d/row").strip() == "written"


def test_the_folders_of_released_stacks_are_recognised_before_their_next_deploy(
    docker_host: str, tmp_path: Path
) -> None:
    write_files(tmp_path, {"shop/data/a": "local", "blog/data/post": "local", "other/shop/data/b": "unrelated"})
    project = make_project(db=["./data:/d"])
    with open_released_site(tmp_path, nodes=1, docker_host=docker_host, release=RELEASES[8]) as site:
        for stack in ("shop", "blog"):
            site.deploy(stack, project)
            site.run(f"exec {stack}/db -- sh -c 'echo {stack} >/d/row'")
        site.run("stack rm blog")
        site.upgrade(1)
        wait_until(lambda: site.ask("GET", "/stacks/shop")["mounts"][0]["source"], 60, "the home of ./data")

        def deploy(folder: str, content: object, *, fails: bool = False) -> str:
            write_files(tmp_path, {f"{folder}/compose.yaml": json.dumps(content)})
            return site.run(f"stack deploy --file {tmp_path}/{folder}/compose.yaml", fails=fails)

        namesake = {"services": {"db": IDLE | {"volumes": ["./data:/d"], "environment": {"OTHER": "1"}}}}
        assert "a project with other files" in deploy("other/shop", namesake, fails=True)
        assert "Deploy stack shop once" in deploy("reader", make_project(web=["../shop/data:/d"]), fails=True)
        (tmp_path / "shop").rename(tmp_path / "store")
        assert "the renamed project of stack shop" in deploy("store", project, fails=True)
        shutil.copytree(tmp_path / "store", tmp_path / "copy")
        deploy("copy", project)

        (tmp_path / "blog/data").rename(tmp_path / "blog/posts")
        renamed = make_project(db=["./posts:/d"])
        site.run_in_shell(re.findall(r"Step 1: .* Run `(.*)`", deploy("blog", renamed, fails=True))[0])
        deploy("blog", renamed)
        assert [site.run(f"exec {stack}/db -- cat /d/row").strip() for stack in ("shop", "blog")] == ["shop", "blog"]

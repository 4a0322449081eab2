"""Tests project folders that several stacks use: same-named projects, second stacks of a project, and host paths."""

import json
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from consensus.queries.mount_sources.split_sources import list_splits, map_split_problems
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.sim.cluster.edits.server import SLEEP, Server, list_commands

pytestmark = pytest.mark.slow


def run_git(folder: Path, *words: str) -> None:
    user = ("-c", "user.name=Test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *user, *words], cwd=folder, check=True, capture_output=True)


def init_git_repository(folder: Path) -> None:
    (folder / "README").write_text(str(folder))
    for words in (("init",), ("add", "README"), ("commit", "-m", "first")):
        run_git(folder, *words)


def use_machine(patch: pytest.MonkeyPatch, name: str) -> None:
    patch.setattr("api.formats.compose.loader.mounted_paths.read_machine_id", lambda: name)


@pytest.mark.parametrize(
    ("machines", "service", "file", "repositories"),
    [
        ((), "site", "", ()),
        ((), "crm", "", ()),
        (("laptop", "laptop"), "site", "", ()),
        (("laptop", "laptop"), "crm", "index", ()),
        (("laptop", "laptop"), "crm", "", (".",)),
        (("laptop", "desktop"), "site", "", ("q1", "q2")),
    ],
)
def test_another_project_in_a_folder_of_the_same_name_gets_its_own_stack(
    server: Server,
    monkeypatch: pytest.MonkeyPatch,
    machines: tuple[str, ...],
    service: str,
    file: str,
    repositories: tuple[str, ...],
) -> None:
    first, second = server.create("q1", file=file), server.create("q2", file=file)
    for each in repositories:
        init_git_repository(server.root / each)
    if machines:
        use_machine(monkeypatch, machines[0])
    server.start(first)
    if machines:
        use_machine(monkeypatch, machines[1])
    mounts = {service: "./data:/d"}
    own_name, _ = list_commands(server.deploy(second, code=ExitCode.CONFLICT, **mounts))
    server.deploy(second, *own_name[2:], **mounts)
    local = [file] if file else []
    assert (server.read(f"{own_name[2]}/{service}"), server.read(f"{server.name}/crm")) == (
        local,
        ["customers", *local],
    )


@pytest.mark.parametrize("way", ["move", "move to another disk", "copy", "clone", "decision"])
def test_the_same_project_in_another_folder_keeps_its_data(server: Server, way: str) -> None:
    first, second = server.create("q1", file="seed" * (way == "copy")), server.root / "q2" / server.name
    if way == "clone":
        init_git_repository(first)
    server.start(first)
    second.parent.mkdir()
    if way == "move":
        first.rename(second)
    elif way == "clone":
        run_git(first, "clone", ".", str(second))
    else:
        shutil.copytree(first, second)
    if way == "move to another disk":
        shutil.rmtree(first)
    if way == "decision":
        server.run(*list_commands(server.deploy(second, code=ExitCode.CONFLICT, crm="./data:/d"))[1])
    for _ in range(2):
        server.deploy(second, crm="./data:/d")
    assert "customers" in server.read(f"{server.name}/crm")


@pytest.mark.parametrize("is_alias_first", [False, True])
def test_a_host_path_that_replaces_a_folder_gets_its_files(server: Server, is_alias_first: bool) -> None:
    project, other = server.create("a", file="seed"), server.create("b", name=f"{server.name}-other")
    server.start(project)
    (project / "data").rename(path := server.root / "big")
    bind, share, _ = list_commands(server.deploy(project, code=ExitCode.CONFLICT, crm=f"{path}:/d"))
    server.run(*bind)
    if is_alias_first:
        server.deploy(project, crm=f"{path}:/d")
        assert list_commands(server.deploy(other, code=ExitCode.CONFLICT, web=f"{path}:/d"))[0] == share
    server.run(*share)
    assert "not the files at this host path" not in server.deploy(project, crm=f"{path}:/d")
    server.deploy(other, web=f"{path}:/d")
    assert server.locate(f"{server.name}/crm") == server.locate(f"{other.name}/web") == path
    assert server.read(f"{other.name}/web") == ["customers", "seed"]
    assert "old copy" not in server.run("stack", "info", server.name)


def test_a_missing_host_path_gets_the_files_once_it_is_created(server: Server) -> None:
    server.start(project := server.create("a"))
    path = server.root / "new"
    bind, share, _ = list_commands(server.deploy(project, code=ExitCode.CONFLICT, crm=f"{path}:/d"))
    server.run(*bind)
    assert f"mkdir -p {path}" in server.cluster.cli(1, *share).stderr
    path.mkdir()
    server.run(*share)
    assert [each.name for each in path.iterdir()] == ["customers"]


@pytest.mark.parametrize("is_shared_first", [True, False])
@pytest.mark.parametrize("is_absolute", [True, False])
def test_a_second_stack_of_a_project_does_not_own_its_folder(
    server: Server, cores: list[Any], is_shared_first: bool, is_absolute: bool
) -> None:
    project, other = server.create("a"), server.create("a", name=f"{server.name}-other")
    staging, share = f"staging-{server.name}", ["volume", "share", "data", "-n", server.name]
    mount = f"{project}/data:/d" if is_absolute else f"../{server.name}/data:/d"
    server.start(project)
    if is_shared_first:
        server.run(*share)
    server.deploy(project, staging, crm="./data:/d")
    (server.locate(f"{staging}/crm") / "trial").write_text("written")
    if not is_shared_first:
        assert list_commands(server.deploy(other, code=ExitCode.CONFLICT, web=mount))[0] == share
        server.run(*share)
    server.deploy(other, web=mount)
    assert server.read(f"{other.name}/web") == ["customers"]
    assert "old copy" not in server.run("stack", "info", staging)
    state = cores[0].fsm.state
    assert not map_split_problems(state, list_splits(state.volumes.values()))


def send_request(server: Server, method: str, path: str, body: object) -> tuple[int, dict[str, object]]:
    with server.cluster.client(1) as client:
        response = client.request(method, f"/api{path}", json=body)
    return response.status_code, response.json().get("error") or {}


WAYS = ("set", "app", "update", "sidecar", "job", "batch", "volume", "driver_opts", "manifest")
"""The ways in which a host path reaches a spec, besides a bind mount in a compose file."""


@pytest.mark.parametrize("way", WAYS)
def test_the_api_refuses_to_mount_the_stale_host_copy_of_a_project_folder(server: Server, way: str) -> None:
    server.start(project := server.create("a"))
    path, stack = str(project / "data"), f"{server.name}-other"
    server.deploy(other := server.create("b", name=stack), web="./data:/own")
    plain = {"name": "new", "namespace": stack, "image": "app", "command": SLEEP}
    binds = {"binds": [{"host_path": f"{path}/", "mount_path": "/d"}]}
    request: tuple[str, str, object] = ("POST", "/deploy", plain | binds)
    match way:
        case "set":
            words = ("set", "web", "-n", stack, "-v", f"{path}:/d")
            server.run(*list_commands(server.run(*words, code=ExitCode.CONFLICT))[0])
            server.run(*words)
            assert server.read(f"{stack}/web") == ["customers"]
            return
        case "update":
            assert send_request(server, "POST", "/deploy", plain)[0] < 300
            request = ("PUT", f"/apps/new?namespace={stack}", plain | binds)
        case "sidecar":
            request = ("POST", "/deploy", plain | {"sidecars": [{"name": "side", "image": "app", **binds}]})
        case "job":
            request = ("POST", "/jobs", plain | binds)
        case "batch":
            operation = {"method": "POST", "path": "/deploy", "body": plain | binds}
            request = ("POST", "/batch", {"operations": [operation], "atomic": True})
        case "volume":
            volume = {"name": "host", "namespace": stack, "type": "hostpath", "path": path}
            assert send_request(server, "POST", "/volumes/create", volume)[0] < 300
            request = ("POST", "/deploy", plain | {"volumes": [{"name": "host", "mount_path": "/d"}]})
        case "driver_opts":
            volumes = {"host": {"driver_opts": {"type": "none", "o": "bind", "device": path}}}
            service = {"image": "app", "command": SLEEP, "volumes": [{"source": "host", "target": "/d"}]}
            request = ("PUT", f"/stacks/{stack}", {"compose": {"services": {"web": service}, "volumes": volumes}})
        case "manifest":
            container = {"name": "new", "image": "app", "volumeMounts": [{"name": "host", "mountPath": "/d"}]}
            pod = {"containers": [container], "volumes": [{"name": "host", "hostPath": {"path": path}}]}
            manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "new"}, "spec": pod}
            (file := other / "pod.yaml").write_text(json.dumps(manifest))
            words = ("apply", "-f", str(file), "-n", stack)
            server.run(*list_commands(server.run(*words, code=ExitCode.CONFLICT))[1])
            server.run(*words, "--dry-run")
            return
    status, error = send_request(server, *request)
    assert (status, "has only old files" in str(error)) == (409, True), error
    server.run(*error["next_steps"][1]["command"])
    assert send_request(server, *request)[0] < 300


def test_a_volume_command_for_a_missing_stack_or_path_reports_it(server: Server) -> None:
    server.start(server.create("a"))
    own = ("-n", server.name)
    assert "no stack nope yet" in server.run("volume", "separate", "data", "./x", *own, "--stack", "nope")
    assert "does not exist" in server.run("volume", "bind", "data", "./x", *own, "--subpath", "nope")
    assert "does not exist" not in server.run("volume", "bind", "data", "./x", *own, "--subpath", "customers")


def test_one_error_suggests_commands_for_all_replaced_folders(server: Server) -> None:
    server.deploy(project := server.create("a"), crm="./one:/d", web="./two:/d")
    mounts = {"crm": "./first:/d", "web": "./second:/d"}
    for each in re.findall("`hivemind (volume bind .*?)`", server.deploy(project, code=ExitCode.CONFLICT, **mounts)):
        server.run(*shlex.split(each))
    server.deploy(project, **mounts)


def test_a_renamed_copy_of_a_project_is_warned_that_its_files_are_outdated(server: Server) -> None:
    server.start(project := server.create("copied", file="seed"))
    copy = shutil.copytree(project, project.with_name(f"{server.name}-copy"))
    assert f"deploy it as stack {server.name}" in server.deploy(copy, crm="./data:/d")

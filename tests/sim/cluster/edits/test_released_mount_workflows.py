"""Tests that the one-volume-per-written-folder rule accepts the mount workflows of released versions."""

import json
from collections.abc import Iterator
from contextlib import chdir
from pathlib import PurePosixPath

import pytest

from runtime import file_identity, labels
from tests.api.test_previews import SETTINGS, make_github_event
from tests.sim.cluster.edits.generation import parse_steps
from tests.sim.cluster.edits.machines import read_rows, write_row
from tests.sim.cluster.edits.runner import Site, open_site
from tests.support.simulated.programs import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

DATA = "create a ./data files; mount a db ./data:/d"


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with open_site(nodes=getattr(request, "param", 1)) as opened:
        yield opened
        print("\n".join(opened.result.lines))


def perform_steps(site: Site, text: str) -> None:
    """Take steps, none of which may be refused."""
    site.perform(parse_steps(text))
    assert site.result.followed == []


def require_success(site: Site, *words: str) -> None:
    done = site.run(*words)
    assert done.returncode == 0, done.stderr


def list_containers(site: Site, app: str) -> list[Process]:
    running = (each for each in site.cluster.list_running() if each.argv[0] == "sleep")
    return [each for each in running if each.spec.labels["hivemind.app"] == app]


def read_mounted_rows(site: Site, app: str, target: str = "/d") -> set[str]:
    (container,) = list_containers(site, app)
    return set(map(str, read_rows(site.machines.locate_mount(container, target))))


@pytest.mark.parametrize("names", [("-", "staging"), ("staging", "-"), ("production", "staging")])
def test_one_folder_under_two_names_gets_separate_data_and_a_note(site: Site, names: tuple[str, str]) -> None:
    one, other = names
    perform_steps(site, f"{DATA}; name a {one}; deploy a server; name a {other}; deploy a server")
    assert "gets its own data" in site.result.lines[-1]
    perform_steps(site, f"name a {one}; touch a; deploy a server; name a {other}; deploy a server")
    assert [len(read_mounted_rows(site, f"{name.replace('-', 'a')}/db")) for name in names] == [4, 3]


def test_a_clone_can_be_deployed_from_the_folder_of_its_stack(site: Site) -> None:
    perform_steps(site, f"{DATA}; deploy a server")
    require_success(site, "node", "label", site.cluster.node(1).name, "hivemind.unguarded=*")
    require_success(site, "stack", "clone", "a", "copy")
    write_row(site.machines.locate_mount(list_containers(site, "copy/db")[0], "/d"), "row-of-the-clone")
    perform_steps(site, "touch a")
    with chdir(site.machines.check_out(site.workspace.projects["a"], "server")[0]):
        require_success(site, "stack", "deploy", "copy")
    assert (read_mounted_rows(site, "a/db"), read_mounted_rows(site, "copy/db")) == (
        {"row-1"},
        {"row-1", "row-of-the-clone"},
    )


def test_a_preview_gets_separate_data_even_after_its_branch_renames_the_folder(site: Site) -> None:
    perform_steps(site, f"{DATA}; deploy a server; deploy a git")
    require_success(site, "stack", "previews", "enable", "a", "--domain", SETTINGS["domain"], "--no-isolated")
    with site.cluster.client(1) as client:
        hook = client.post("/api/cicd/pipelines/a/webhook?namespace=a").raise_for_status().json()["data"]

        def read_state() -> list[tuple[str, str]]:
            previews = client.get("/api/stacks/a/previews").raise_for_status().json()["data"]["previews"]
            return [(each["status"], each["commit_hash"]) for each in previews]

        for number, edit in enumerate(("touch a", "mv a ./data ./storage")):
            perform_steps(site, edit)
            commit = site.push(site.machines.check_out(site.workspace.projects["a"], "git")[0])
            event = make_github_event(commit=commit, after_s=number)
            client.post(hook["path"], json=event, headers={"X-Gitlab-Token": hook["secret"]}).raise_for_status()
            wait_until(lambda commit=commit: read_state() == [("deployed", commit)], 60, lambda: str(read_state()))
            assert read_mounted_rows(site, "a-pr-7/db") == set()
            write_row(site.machines.locate_mount(list_containers(site, "a-pr-7/db")[0], "/d"), "row-of-the-preview")
    assert read_mounted_rows(site, "a/db") == {"row-1", "row-2"}


def test_only_a_php_site_and_not_its_preview_is_marked_to_have_its_files_saved(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("api.stacks.compose_deploy.is_php_site", lambda _: True)
    perform_steps(site, f"{DATA}; deploy a git; touch a")
    require_success(site, "stack", "previews", "enable", "a", "--domain", SETTINGS["domain"], "--no-isolated")
    event = make_github_event(commit=site.push(site.machines.check_out(site.workspace.projects["a"], "git")[0]))
    with site.cluster.client(1) as client:
        hook = client.post("/api/cicd/pipelines/a/webhook?namespace=a").raise_for_status().json()["data"]
        client.post(hook["path"], json=event, headers={"X-Gitlab-Token": hook["secret"]}).raise_for_status()
    wait_until(lambda: list_containers(site, "a-pr-7/db"), 60)
    containers = [*list_containers(site, "a/db"), *list_containers(site, "a-pr-7/db")]
    assert [labels.SITE in each.spec.labels for each in containers] == [True, False]


def test_every_checkout_resolves_to_the_same_volume(site: Site) -> None:
    machines = ("laptop", "clone", "clone", "git", "server", "laptop")
    perform_steps(site, "; ".join([DATA, *(f"touch a; deploy a {machine}" for machine in machines)]))
    assert len(read_mounted_rows(site, "a/db")) == len(machines)


@pytest.mark.parametrize("birth_times_ns", [(1, 2), (0, 0)])
def test_a_folder_with_a_reused_inode_is_not_treated_as_the_original(
    site: Site, monkeypatch: pytest.MonkeyPatch, birth_times_ns: tuple[int, int]
) -> None:
    """A move with a new birth time, or without one, looks like a deleted folder whose inode a new one has got."""
    monkeypatch.setattr(file_identity, "_read_linux_birth_time_ns", lambda _: birth_times_ns[0])
    perform_steps(site, f"{DATA}; deploy a server")
    monkeypatch.setattr(file_identity, "_read_linux_birth_time_ns", lambda _: birth_times_ns[1])
    home = site.machines.locate("server", PurePosixPath("/home"))
    (home / "a/data").rename(home / "b/cache")
    perform_steps(site, "mount b web ./cache:/d; deploy b server")
    assert read_mounted_rows(site, "b/web") == {"row-3"}


@pytest.mark.soak_after(6)
@pytest.mark.parametrize("machine", ["server", "git"])
@pytest.mark.parametrize(
    "edit",
    [
        "unmount a db /d",
        "remove a db",
        "mount a db ./logs:/logs",
        "mount a db cache:/d/cache",
        "mount a worker ./queue:/d",
        "unmount a db /d; mount a db ./logs:/logs",
        "remove a db; mount a worker ./queue:/d",
        "create a ./public files; mount a web ./public:/html:ro",
        "mount a web ./uploads:/html",
        "mount a web html:/html",
    ],
)
def test_removing_and_adding_mounts_abandons_no_data(site: Site, machine: str, edit: str) -> None:
    perform_steps(site, f"{DATA}; create a ./html files; mount a web ./html:/html:ro; deploy a {machine}")
    perform_steps(site, f"{edit}; deploy a {machine}; mount a reader ./data:/d:ro; deploy a {machine}")
    assert "row-1" in read_mounted_rows(site, "a/reader")


def test_a_volume_that_no_container_could_write_to_can_be_replaced(site: Site) -> None:
    perform_steps(site, "create a ./html empty; mount a web ./html:/html:ro; deploy a server")
    perform_steps(site, "create a ./public files; mount a web ./public:/html; deploy a server")
    assert read_mounted_rows(site, "a/web", "/html") == {"row-1"}


@pytest.mark.parametrize("site", [3], indirect=True)
def test_a_host_path_of_several_replicas_stays_unpinned(site: Site) -> None:
    perform_steps(site, "join; mount a web /media:/d; mount b web /media:/d")
    file = site.machines.check_out(site.workspace.projects["a"], "server")[0] / "compose.yaml"
    project = json.loads(file.read_text())
    for revision in range(2):
        project["services"]["web"] |= {"deploy": {"replicas": 3}, "environment": {"REVISION": str(revision)}}
        file.write_text(json.dumps(project))
        require_success(site, "stack", "deploy", "-f", str(file))
        wait_until(lambda: len(list_containers(site, "a/web")) == 3, 60, "the end of the old replicas")
        assert {each.node for each in list_containers(site, "a/web")} == {1, 2, 3}

    # Several nodes use the path now, so it holds no other service on one of them.
    file = site.machines.check_out(site.workspace.projects["b"], "server")[0] / "compose.yaml"
    project = json.loads(file.read_text())
    for node in site.cluster.nodes[1:]:
        project["services"]["web"]["deploy"] = {"placement": {"constraints": [f"node.hostname == {node.name}"]}}
        file.write_text(json.dumps(project))
        require_success(site, "stack", "deploy", node.name, "-f", str(file))
        assert [each.node for each in list_containers(site, f"{node.name}/web")] == [node.number]

"""Tests the deploys that concern a stack whose folder is not recorded, as after an upgrade from version 0.8.0."""

import json
import os
import shutil
import time
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from api.formats.compose.translation import list_stack_specs
from consensus.queries.mount_sources.source_homes import map_homes
from hivemind.deploying.mount_homes import ClusterResolver
from hivemind.stack_drivers.source_homes import SourceHomeRecorder
from hivemind.terminal.notes_and_exit_codes import ExitCode
from runtime import file_identity
from tests.sim.cluster.edits.server import SLEEP, Server, list_commands
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

REFUSED, DAY_S = ExitCode.CONFLICT, 86400
with_and_without_files = pytest.mark.parametrize("file", ["", "seed"])


@contextmanager
def use_older_client() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClusterResolver, "omit_unsupported_facts", lambda _, project: replace(project, mounts=None))
        resolve = ClusterResolver.resolve
        patch.setattr(ClusterResolver, "resolve", lambda own, facts: resolve(own, replace(facts, origins=None)))
        yield


def make_service(mount="./data:/d", **changes):
    return {"image": "app", "command": SLEEP, "volumes": [mount], **changes}


def deploy(server: Server, folder: Path, *words: str, code: int = 0, **services) -> str:
    (folder / "compose.yaml").write_text(json.dumps({"services": services or {"crm": make_service()}}))
    with chdir(folder):
        return server.run("stack", "deploy", *words, code=code)


@pytest.fixture(autouse=True)
def backdate_folders(monkeypatch):
    """Make folders and their first files older than any deploy, wherever the simulated clock is."""
    read, create = file_identity._read_linux_birth_time_ns, Server.create

    def create_long_ago(server, *arguments, **options):
        folder = create(server, *arguments, **options)
        for each in (folder / "data").iterdir():
            os.utime(each, (DAY_S, DAY_S))
        return folder

    monkeypatch.setattr(file_identity, "_read_linux_birth_time_ns", lambda path: read(path) - DAY_S * 10**9)
    monkeypatch.setattr(Server, "create", create_long_ago)


@pytest.fixture
def start(server, cores, monkeypatch):
    """A function that deploys a project as version 0.8.0 did, writes `customers`, and returns the project's folder."""

    def start(file="", *, source="./data", removed=""):
        monkeypatch.setattr("hivemind.stack_drivers.source_homes.PAUSE_S", 0.05)
        folder, key = server.create("first", file=file), f"{server.name}/crm"
        if removed == "before the upgrade":
            monkeypatch.setattr(SourceHomeRecorder, "_record", skip_record)
        with use_older_client():
            deploy(server, folder, crm=make_service(f"{source}:/d"))
        (server.locate(key) / "customers").write_text("written")
        if removed != "before the upgrade":
            replica = cores[-1].fsm
            wait_until(lambda: map_homes(replica.state, server.name), 30, "the leader records the homes")
        if removed:
            server.run("stack", "rm", server.name)
        return folder

    yield start
    # The folders of later tests are older than this stack, so each of them might be its project.
    if any(list_stack_specs(cores[-1].fsm.state, server.name)):
        server.run("stack", "rm", server.name)
    volumes = server.run("volume", "ls", "-q", "-n", server.name).split()
    server.run("volume", "rm", *volumes, "-n", server.name, "--yes")


async def skip_record(recorder, stack):
    return True


def has_customers(server: Server, stack: str = "", service: str = "crm") -> bool:
    return "customers" in server.read(f"{stack or server.name}/{service}")


@pytest.mark.parametrize(
    ("own_file", "file", "changes"),
    [
        ("index", "index", {"image": "other"}),
        ("a", "b", {"environment": {"OTHER": "1"}}),
        ("a", "b", {}),
        ("index", "index", {}),
        ("", "", {"image": "other"}),
    ],
)
@pytest.mark.parametrize("is_same", [False, True])
def test_another_project_of_the_same_name_needs_a_decision(server, start, own_file, file, changes, is_same):
    other, crm = server.create("second", file=file), make_service(**changes)
    start(own_file)
    own_name, bind = list_commands(deploy(server, other, code=REFUSED, crm=crm))
    assert server.read(f"{server.name}/crm") == sorted(filter(None, ["customers", own_file]))
    if is_same:
        server.run(*bind)
        deploy(server, other, crm=crm)
    else:
        deploy(server, other, *own_name[2:], crm=crm)
        assert not has_customers(server, own_name[2])
    assert has_customers(server)


@with_and_without_files
def test_a_renamed_project_folder_is_refused_until_it_keeps_its_name(server, start, file):
    folder = start(file).rename(server.root / f"{server.name}-new")
    keep, _ = list_commands(deploy(server, folder, code=REFUSED))
    deploy(server, folder, *keep[2:])
    assert has_customers(server)
    assert server.run("volume", "ls", "-q", "-n", folder.name).split() == []


@pytest.mark.parametrize("removed", ["before the upgrade", "after the upgrade"])
def test_the_renamed_folder_of_a_removed_stack_is_recognised_by_its_files(server, start, removed):
    folder = start("seed", removed=removed).rename(server.root / f"{server.name}-new")
    keep, _ = list_commands(deploy(server, folder, code=REFUSED))
    deploy(server, folder, *keep[2:])
    assert has_customers(server)


def test_the_renamed_folder_of_a_removed_stack_without_files_gets_a_note(server, start):
    folder = start(removed="before the upgrade").rename(server.root / f"{server.name}-new")
    assert f"the removed stack {server.name}, deploy it under that name" in deploy(server, folder)
    server.run("stack", "rm", folder.name)
    deploy(server, folder, server.name)
    assert has_customers(server)


def test_a_renamed_project_is_matched_with_the_instance_that_has_its_files(server, start):
    twin = server.create("second", name=f"{server.name}-1", file="seed")
    with use_older_client():
        deploy(server, twin)
    folder = start("seed").rename(server.root / f"{server.name}-12")
    assert list_commands(deploy(server, folder, code=REFUSED))[0] == ["stack", "deploy", server.name]
    deploy(server, twin)


def test_an_older_folder_with_the_same_services_gets_its_own_data_on_request(server, start):
    other = server.create("second", name=f"{server.name}-twin")
    start()
    server.run(*list_commands(deploy(server, other, code=REFUSED))[1])
    deploy(server, other)
    assert (has_customers(server), has_customers(server, other.name)) == (True, False)


@with_and_without_files
@pytest.mark.parametrize("removed", ["before the upgrade", "after the upgrade"])
@pytest.mark.parametrize("step", [0, 1])
def test_a_renamed_mount_of_a_removed_stack_needs_a_decision(server, start, file, removed, step):
    folder, crm = start(file, removed=removed), make_service("./storage:/d")
    (folder / "data").rename(folder / "storage")
    server.run(*list_commands(deploy(server, folder, code=REFUSED, crm=crm))[step])
    deploy(server, folder, crm=crm)
    assert has_customers(server) == (step == 0)


def test_a_folder_that_was_renamed_with_its_service_is_recognised_by_its_files(server, start):
    folder, web = start("seed"), make_service("./storage:/d")
    (folder / "data").rename(folder / "storage")
    server.run(*list_commands(deploy(server, folder, "--prune", code=REFUSED, web=web))[0])
    deploy(server, folder, "--prune", web=web)
    assert has_customers(server, service="web")


@pytest.mark.parametrize("spelling", ["../{name}/data", "../{name}/data/inner", "{folder}/data", "../shared"])
def test_a_mount_of_another_stacks_folder_is_refused_until_that_is_shared(server, start, spelling):
    own = "../shared" if spelling == "../shared" else "./data"
    folder, other = start("seed", source=own), server.create("first", name=f"{server.name}-other")
    reader = make_service(f"{spelling.format(name=server.name, folder=folder)}:/d")
    assert f"Deploy stack {server.name} once" in deploy(server, other, code=REFUSED, reader=reader)
    deploy(server, folder, crm=make_service(f"{own}:/d"))
    server.run(*list_commands(deploy(server, other, code=REFUSED, reader=reader))[0])
    deploy(server, other, reader=reader)
    assert server.locate(f"{other.name}/reader").is_relative_to(server.locate(f"{server.name}/crm"))


@pytest.mark.parametrize("inner", ["", "/data"])
def test_a_second_stack_that_is_deployed_first_does_not_become_the_owner_of_the_folder(server, start, inner):
    folder, other = start("seed"), server.create("first", name=f"{server.name}-other")
    deploy(server, folder, f"{server.name}-staging")
    reader = make_service(f"../{server.name}{inner}:/d")
    assert f"Deploy stack {server.name} once" in deploy(server, other, code=REFUSED, reader=reader)
    deploy(server, folder)
    assert list_commands(deploy(server, other, code=REFUSED, reader=reader))[0][-1] == server.name


def test_a_second_name_gets_its_own_copy_of_a_folder_outside_the_project(server, start):
    folder, name = start("seed", source=".."), f"{server.name}-staging"
    (inner := folder / "docker").mkdir()
    deploy(server, inner, name, crm=make_service("..:/d"))
    assert not has_customers(server, name)


def test_an_older_client_cannot_give_written_data_to_other_services_and_images(server, start):
    folder = start()
    with use_older_client():
        refusal = deploy(server, server.create("second"), code=REFUSED, shop=make_service(image="other"))
        assert "other services and images" in refusal
        deploy(server, folder, crm=make_service(image="other"))
        deploy(server, folder, "--prune", shop=make_service(image="other"))
    assert has_customers(server, service="shop")


@pytest.mark.soak_after(6)
@with_and_without_files
@pytest.mark.parametrize(
    "change",
    ["version", "settings", "file", "all files", "service name", "added mount", "only a new service", "checkout"],
)
def test_an_ordinary_first_deploy_keeps_the_data(server, start, file, change):
    folder, words = start(file), ["--prune", *(["--overwrite", "./data"] if "file" in change else [])]
    services = {"crm": make_service(image="app:2", environment={"NEW": "1"} if change in ("settings", "file") else {})}
    if change == "file":
        (folder / "data/seed").write_text("edited")
        os.utime(folder / "data/seed", (time.time() + 1,) * 2)
    elif change == "all files":
        (folder / "data/seed").unlink(missing_ok=True)
        (folder / "data/other").write_text("new")
        os.utime(folder / "data/other", (time.time() + 1,) * 2)
    elif change == "service name":
        services = {"web": make_service()}
    elif change == "added mount":
        services["crm"]["volumes"].append("./logs:/logs")
    elif change == "only a new service":
        services["tool"] = make_service(image="other")
    elif change == "checkout":
        folder = shutil.copytree(folder, server.root / "ci" / server.name)
    if change == "only a new service":
        (folder / "compose.yaml").write_text(json.dumps({"services": services}))
        server.run("compose", "-f", str(folder / "compose.yaml"), "up", "-d", "tool")
    else:
        deploy(server, folder, *words, **services)
    assert has_customers(server, service=next(iter(services)))


@pytest.mark.parametrize(("service", "target"), [("shop", "/d"), ("crm", "/var/lib/other")])
def test_a_namesake_without_files_is_recognised_by_its_image_and_mount(server, start, service, target):
    start()
    services = {service: make_service(f"./data:{target}", image="other")}
    assert "with other services" in deploy(server, server.create("second"), code=REFUSED, **services)


def test_one_common_image_does_not_make_a_namesake_the_same_project(server, start):
    folder = start()
    with use_older_client():
        deploy(server, folder, crm=make_service(), blog=make_service("/t", image="blog"))
    services = {"crm": make_service(), "shop": make_service("/t", image="shop")}
    assert "with other services" in deploy(server, server.create("second"), code=REFUSED, **services)


@pytest.mark.parametrize("removed", ["before the upgrade", "after the upgrade"])
def test_a_namesake_with_files_does_not_get_the_data_of_a_removed_stack_without_any(server, start, removed):
    folder = start(removed=removed)
    assert "with other files" in deploy(server, server.create("second", file="config"), code=REFUSED)
    (folder / "data/config").write_text("new")
    os.utime(folder / "data/config", (time.time() + 1,) * 2)
    deploy(server, folder)
    assert has_customers(server)


def test_a_fresh_clone_gets_the_data_of_its_removed_stack_with_a_note(server, start, monkeypatch):
    start(removed="before the upgrade")
    now_ns = int((time.time() + 1) * 1e9)
    monkeypatch.setattr(file_identity, "_read_linux_birth_time_ns", lambda _: now_ns)
    assert "gets the data that the removed stack" in deploy(server, server.create("clone"))
    assert has_customers(server)


def test_a_renamed_project_is_recognised_with_an_added_service(server, start):
    folder = start().rename(server.root / f"{server.name}-new")
    assert "renamed project" in deploy(server, folder, code=REFUSED, crm=make_service(), tool=make_service("/t"))


def test_a_new_subfolder_with_the_name_of_a_stack_is_not_its_project(server, start):
    start()
    other = server.create("second", name=f"{server.name}-other")
    deploy(server, other, cache=make_service(f"./{server.name}/data:/d", image="other"))
    assert server.read(f"{other.name}/cache") == []


def test_a_namesake_is_recognised_by_a_file_that_differs_but_was_not_edited(server, start):
    other = server.create("second", file="seed")
    start("seed")
    assert "with other files" in deploy(server, other, code=REFUSED, crm=make_service(environment={"OTHER": "1"}))


def test_another_image_keeps_the_data_with_the_same_files(server, start):
    deploy(server, start("seed"), "--prune", shop=make_service(image="other"))
    assert has_customers(server, service="shop")


def test_another_image_keeps_the_data_of_a_stack_that_a_user_has_named(server, start):
    folder = start().rename(server.root / "checkout")
    deploy(server, folder, server.name, crm=make_service(image="other"))
    assert has_customers(server)


@pytest.mark.parametrize(("domains", "code"), [(["bob"], REFUSED), (["alice", "bob"], 0), ([], 0)])
def test_a_namesake_without_files_is_recognised_by_its_domains(server, start, domains, code):
    def serve(names):
        routes = [{"domain": f"{each}.{server.name}.example.com", "port": 80, "tls": "off"} for each in names]
        return make_service(healthcheck={"disable": True}, **{"x-hivemind": {"routes": routes}})

    folder = start()
    with use_older_client():
        deploy(server, folder, crm=serve(["alice"]))
    output = deploy(server, server.create("second"), code=code, crm=serve(domains))
    assert ("with other domains" in output) == bool(code)


def test_the_advice_for_a_compose_file_that_has_moved_into_a_subfolder_leads_to_its_data(server, start):
    (folder := start() / "ops").mkdir()
    crm = make_service("../data:/d")
    keep, *_ = list_commands(deploy(server, folder, code=REFUSED, crm=crm))
    bind, *_ = list_commands(deploy(server, folder, *keep[2:], code=REFUSED, crm=crm))
    server.run(*bind)
    deploy(server, folder, *keep[2:], crm=crm)
    assert has_customers(server)


@with_and_without_files
@pytest.mark.parametrize("way", ["second name", "later copy", "sibling", "unrelated project"])
def test_a_second_stack_gets_its_own_data_without_a_decision(server, start, monkeypatch, file, way):
    name = f"{server.name}-second"
    older = server.create("first" if way == "sibling" else "second", name=name, file=file)
    folder = start(file)
    if way == "second name":
        output = deploy(server, folder, name)
    elif way == "later copy":
        now_ns = int((time.time() + 1) * 1e9)
        monkeypatch.setattr(file_identity, "_read_linux_birth_time_ns", lambda _: now_ns)
        output = deploy(server, shutil.copytree(folder, server.root / name))
    else:
        output = deploy(server, older, crm=make_service(image="app" if way == "sibling" else "other"))
    assert (f"If this is the project of stack {server.name}," in output) == (way != "unrelated project")
    assert (has_customers(server), has_customers(server, name)) == (True, False)

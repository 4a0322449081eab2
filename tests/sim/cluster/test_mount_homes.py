"""Tests that the dashboard, older clients, `compose run` and restores respect the bindings of folders to volumes."""

import itertools
import json
import os
import re
import shlex
import shutil
from contextlib import chdir

import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.parsing import commands_in_text
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.compose_projects import ComposeProject
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with SimulatedCluster(nodes=1, data_dir=tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture
def shop(cluster, tmp_path):
    """A deployed project, whose service has written the file `new` to `./data`."""
    project = ComposeProject(cluster, f"shop{next(NUMBERS)}", tmp_path / "shop")
    (project.folder / "data").mkdir()
    (project.folder / "data/old").write_text("local")
    deploy(project, "./data:/d")
    (project.locate_new("web", "/d") / "new").write_text("written")
    yield project
    cluster.cli(1, "stack", "rm", project.name)


def set_mounts(project, *mounts):
    project.services["web"] = {"image": "app", "command": ["sleep", "86400"], "volumes": list(mounts)}


def deploy(project, *mounts, code=0):
    set_mounts(project, *mounts)
    done = project.run("deploy")
    assert done.returncode == code, done.stderr
    return done.stderr


def run_cli(project, *words):
    done = project.cluster.cli(1, *map(str, words))
    assert done.returncode == 0, done.stderr
    return done.stdout


def send_request(project, method, path, body):
    with project.cluster.client(1) as client:
        response = client.request(method, f"/api/stacks/{project.name}{path}", json=body)
    return response.status_code, response.json().get("data") or response.json()["error"]


def make_dashboard_request(project, *mounts):
    """Return the deploy request that the dashboard makes of an edited file."""
    set_mounts(project, *mounts)
    file = json.dumps({"services": project.services, "volumes": project.volumes})
    _, read = send_request(project, "POST", "/compose", {"file": file})
    return {"compose": read["compose"], "source": read["source"], "atomic": True}


def put_stack(project, body):
    status, answer = send_request(project, "PUT", "", body)
    assert status == 200, answer
    run_cli(project, "stack", "wait", project.name)


def list_files(project, target="/d"):
    return sorted(each.name for each in project.locate_new("web", target).iterdir())


def list_volumes(project):
    return run_cli(project, "volume", "ls", "-n", project.name, "-q").split()


def test_the_dashboard_cannot_deploy_a_renamed_folder_until_it_is_bound(shop):
    status, error = send_request(shop, "PUT", "", make_dashboard_request(shop, "./storage:/d"))
    assert (status, list_volumes(shop)) == (409, ["data"])
    run_cli(shop, *error["next_steps"][0]["command"])
    put_stack(shop, make_dashboard_request(shop, "./storage:/d"))
    assert (list_files(shop), list_volumes(shop)) == (["new", "old"], ["data"])


def test_a_deploy_is_refused_if_its_folder_was_rebound_meanwhile(shop):
    outdated = make_dashboard_request(shop, "./data:/d")
    run_cli(shop, "volume", "bind", "other", "./data", "-n", shop.name, "--create")
    status, error = send_request(shop, "PUT", "", outdated)
    assert (status, "has changed since the mounts were resolved" in error["message"]) == (409, True)


def test_a_named_volume_and_a_folder_exchange_their_data_only_on_request(shop):
    shop.volumes["files"] = {}
    for source in ("files", "./again"):
        assert f"volume bind data {source} " in deploy(shop, f"{source}:/d", code=ExitCode.CONFLICT)
        run_cli(shop, "volume", "bind", "data", source, "-n", shop.name)
        deploy(shop, f"{source}:/d")
        assert list_files(shop) == ["new", "old"]
        (shown,) = send_request(shop, "GET", "", None)[1]["mounts"]
        assert shown["source"] == source.removeprefix("files")


@pytest.mark.parametrize(("source", "step", "files"), [("rows", 0, ["row"]), ("rows", 1, []), ("./rows", 0, ["row"])])
def test_a_mount_over_a_written_anonymous_volume_needs_a_decision(shop, source, step, files):
    deploy(shop, "./data:/d", "/rows")
    (shop.locate_new("web", "/rows") / "row").write_text("written")
    shop.volumes |= {} if source.startswith(".") else {source: {}}
    output = deploy(shop, "./data:/d", f"{source}:/rows", code=ExitCode.CONFLICT)
    run_cli(shop, *shlex.split(re.findall(r"Run `hivemind (.+?)`", output)[step]))
    for _ in range(2):
        deploy(shop, "./data:/d", f"{source}:/rows")
        assert list_files(shop, "/rows") == files


@pytest.mark.parametrize("source", ["./app", "app"])
@pytest.mark.parametrize("keeps_data", [True, False])
def test_a_new_mount_around_a_removed_anonymous_volume_needs_a_decision(shop, source, keeps_data):
    deploy(shop, "/app/rows")
    (shop.locate_new("web", "/app/rows") / "row").write_text("written")
    shop.volumes |= {} if source.startswith(".") else {source: {}}
    output = deploy(shop, f"{source}:/app", code=ExitCode.CONFLICT)
    if keeps_data:
        deploy(shop, f"{source}:/app", *re.findall(r"Keep the mount `(.+?)`", output))
        assert list_files(shop, "/app/rows") == ["row"]
    else:
        run_cli(shop, *shlex.split(re.findall(r"Run `hivemind (.+?)`", output)[-1]))
        deploy(shop, f"{source}:/app")
        assert list_files(shop, "/app") == []


@pytest.mark.parametrize(("step", "files"), [(0, ["row"]), (1, [])])
def test_correcting_the_path_of_an_empty_volume_needs_a_decision(shop, step, files):
    shop.volumes["rows"] = {}
    deploy(shop, "./data:/d", "rows:/wrong", "/rows")
    (shop.locate_new("web", "/rows") / "row").write_text("written")
    output = deploy(shop, "./data:/d", "rows:/rows", code=ExitCode.CONFLICT)
    run_cli(shop, *shlex.split(re.findall(r"Run `hivemind (.+?)`", output)[step]))
    for _ in range(2):
        deploy(shop, "./data:/d", "rows:/rows")
        assert list_files(shop, "/rows") == files


def test_a_rollback_to_the_anonymous_mount_of_a_bound_volume_reports_no_loss(shop):
    deploy(shop, "./data:/d", "/rows")
    (shop.locate_new("web", "/rows") / "row").write_text("written")
    shop.volumes["rows"] = {}
    output = deploy(shop, "./data:/d", "rows:/rows", code=ExitCode.CONFLICT)
    run_cli(shop, *shlex.split(re.search(r"Run `hivemind (.+?)`", output)[1]))
    deploy(shop, "./data:/d", "rows:/rows")
    done = shop.cluster.cli(1, "stack", "rollback", shop.name)
    assert (done.returncode, "no longer has the files" in done.stderr) == (0, False), done.stderr
    assert list_files(shop, "/rows") == ["row"]


def deploy_with_written_anonymous_volume(shop):
    shop.services["db"] = {"image": "app", "command": ["sleep", "86400"], "volumes": ["/rows"]}
    deploy(shop, "./data:/d")
    (shop.locate_new("db", "/rows") / "row").write_text("written")


def list_rows(shop):
    (folder,) = (each.volumes["/rows"] for each in shop.list_new() if "/rows" in each.volumes)
    return os.listdir(folder)


@pytest.mark.parametrize("way_back", ["rollback", "failure", "deploy"])
@pytest.mark.parametrize("is_renamed", [False, True])
def test_only_a_rollback_gives_a_removed_service_its_anonymous_volume_back(shop, way_back, is_renamed):
    deploy_with_written_anonymous_volume(shop)
    service = shop.services.pop("db")
    shop.services |= {"renamed": service} if is_renamed else {}
    shop.services |= {"broken": {"image": "app", "command": ["false"]}} if way_back == "failure" else {}
    deploy(shop, "./data:/d", code=int(way_back == "failure"))
    if way_back == "rollback":
        run_cli(shop, "stack", "rollback", shop.name)
    elif way_back == "deploy":
        shop.services = {"db": service}
        deploy(shop, "./data:/d")
    wait_until(lambda: len(shop.list_new()) == 2, 120, "the two services")
    assert list_rows(shop) == ([] if way_back == "deploy" else ["row"])


@pytest.mark.parametrize("keeps_data", [True, False])
def test_a_service_that_joins_another_app_needs_a_decision_about_its_anonymous_volume(shop, keeps_data):
    deploy_with_written_anonymous_volume(shop)
    shop.services["tool"] = {"image": "app", "command": ["sleep", "86400"], "network_mode": "service:db"}
    output = deploy(shop, "./data:/d", code=ExitCode.CONFLICT)
    if keeps_data:
        name = re.search(r"Add the mount `(.+?):/rows`", output)[1]
        shop.services["db"]["volumes"], shop.volumes[name] = [f"{name}:/rows"], {"external": True}
    else:
        run_cli(shop, *shlex.split(re.search(r"Run `hivemind (.+?)`", output)[1]))
    deploy(shop, "./data:/d")
    wait_until(lambda: not any(each.spec.labels["hivemind.app"].endswith("/db") for each in shop.list_new()), 120)
    assert list_rows(shop) == (["row"] if keeps_data else [])
    run_cli(shop, "stack", "rollback", shop.name)
    wait_until(lambda: len(shop.list_new()) == 2, 120, "the two services")
    assert list_rows(shop) == ["row"]


def test_an_app_whose_name_changes_with_its_members_is_not_taken_for_another_project(shop):
    member = {"image": "app", "command": ["sleep", "86400"], "network_mode": "service:web"}
    for members, app in ((["a"], "a"), (["a", "b"], "b"), (["a"], "a")):
        shop.services = dict.fromkeys(members, member)
        deploy(shop, "./data:/d")
        assert [each["name"] for each in json.loads(run_cli(shop, "app", "ls", "-n", shop.name, "-o", "json"))] == [app]


def test_an_empty_anonymous_volume_is_replaced_without_a_decision(shop):
    deploy(shop, "./data:/d", "/rows")
    shop.volumes["rows"] = {}
    deploy(shop, "./data:/d", "rows:/rows")


@pytest.mark.parametrize("was_external", [False, True])
def test_a_volume_keeps_its_data_when_only_external_changes(shop, was_external):
    name = f"{shop.name}_rows"
    if was_external:
        run_cli(shop, "volume", "create", name, "-n", shop.name)
    shop.volumes["rows"] = {"external": True, "name": name} if was_external else {}
    deploy(shop, "./data:/d", "rows:/rows")
    (shop.locate_new("web", "/rows") / "row").write_text("written")
    volumes = list_volumes(shop)
    for external in (not was_external, was_external):
        shop.volumes["rows"] = {"external": external, "name": name}
        deploy(shop, "./data:/d", "rows:/rows")
        assert (list_files(shop, "/rows"), list_volumes(shop)) == (["row"], volumes)


def test_a_host_path_bound_to_a_volume_is_reported_with_that_volume(shop, tmp_path):
    (shop.folder / "data").rename(moved := tmp_path / "moved")
    run_cli(shop, "volume", "bind", "data", moved, "-n", shop.name)
    assert f"{moved}: its data is in volume data" in deploy(shop, f"{moved}:/d")
    assert (list_files(shop), send_request(shop, "GET", "", None)[1]["mounts"][0]["source"]) == (
        ["new", "old"],
        str(moved),
    )


@pytest.mark.parametrize(("step", "files"), [(0, ["newer", "old"]), (1, ["new", "old"])])
def test_a_folder_volume_replaced_by_its_parent_is_reused_only_on_confirmation(shop, step, files):
    run_cli(shop, "volume", "separate", "data", ".", "-n", shop.name)
    deploy(shop, ".:/all")
    (shop.locate_new("web", "/all") / "data/newer").write_text("written")
    output = deploy(shop, "./data:/d", code=ExitCode.CONFLICT)
    run_cli(shop, *shlex.split(re.findall("Run `hivemind (.*)`", output)[step]))
    deploy(shop, "./data:/d")
    # The simulated engine mounts a volume's root.
    inner = send_request(shop, "GET", "", None)[1]["mounts"][0]["path"].strip("/")
    assert sorted(each.name for each in (shop.locate_new("web", "/d") / inner).iterdir()) == files


def test_a_folder_that_was_renamed_with_its_target_gets_its_data_by_the_printed_command(shop):
    output = deploy(shop, "./media:/media")
    run_cli(shop, *shlex.split(re.search("only renamed, run `hivemind (.*?)`", output)[1]))
    deploy(shop, "./media:/media")
    assert list_files(shop, "/media") == ["new", "old"]


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_copy_of_a_folder_is_refused_at_any_target_even_with_an_edited_file(shop, is_removed):
    for name in ("a", "b"):
        (shop.folder / "data" / name).write_text("local")
    deploy(shop, "./data:/d")
    shutil.copytree(shop.folder / "data", shop.folder / "media")
    (shop.folder / "media/a").write_text("edited")
    if is_removed:
        run_cli(shop, "stack", "rm", shop.name)
    follow_first_step(shop, deploy(shop, "./media:/media", code=ExitCode.CONFLICT))
    deploy(shop, "./media:/media")
    assert (list_files(shop, "/media"), list_volumes(shop)) == (["a", "b", "new", "old"], ["data"])


@pytest.mark.parametrize("mounts", [("./data:/d", "./copy:/c"), ("./other:/c",)])
def test_a_copy_mounted_with_its_original_or_a_different_folder_gets_a_new_volume(shop, mounts):
    shutil.copytree(shop.folder / "data", shop.folder / "copy")
    (shutil.copytree(shop.folder / "data", shop.folder / "other") / "old").write_text("other")
    deploy(shop, *mounts)
    assert list_files(shop, "/c") == ["old"]


def test_a_switch_between_two_folder_volumes_is_reported(shop):
    deploy(shop, "./data:/d", "./other:/o")
    assert "/d changes from the data in volume data to the data of ./other" in deploy(shop, "./other:/d")
    assert "changes from" not in deploy(shop, "./other:/d")


def test_an_inner_mount_of_a_folder_volume_cannot_be_dropped_silently(shop):
    deploy(shop, ".:/all", "./data:/all/data")
    assert "Add the mount `./data:/all/data`" in deploy(shop, ".:/all", code=ExitCode.CONFLICT)


def follow_first_step(project, output):
    run_cli(project, *shlex.split(re.search("Step 1: .* Run `hivemind (.*)`", output)[1]))


@pytest.mark.parametrize("is_moved", [True, False])
def test_a_written_folder_that_becomes_a_part_of_a_new_mount_keeps_its_data(shop, is_moved):
    deploy(shop, "./data:/app/data")
    if is_moved:
        (shop.folder / "app").mkdir()
        (shop.folder / "data").rename(shop.folder / "app/data")
    target = "/all" if is_moved else "/app"
    follow_first_step(shop, deploy(shop, f"./app:{target}", code=ExitCode.CONFLICT))
    inner = f"./app/data:{target}/data"
    assert f"Add the mount `{inner}`" in deploy(shop, f"./app:{target}", code=ExitCode.CONFLICT)
    deploy(shop, f"./app:{target}", inner)
    assert list_files(shop, f"{target}/data") == ["new", "old"]


def test_a_new_mount_covers_a_subfolder_of_a_volume_only_if_it_is_empty(shop):
    (uploads := shop.locate_new("web", "/d") / "uploads").mkdir()
    (uploads / "photo").write_text("written")
    deploy(shop, "./data:/d", "./cache:/d/cache")
    follow_first_step(shop, deploy(shop, "./data:/d", "./uploads:/d/uploads", code=ExitCode.CONFLICT))
    deploy(shop, "./data:/d", "./uploads:/d/uploads")
    assert [(each["volume"], each["path"]) for each in send_request(shop, "GET", "", None)[1]["mounts"]][1] == (
        "data",
        "/uploads",
    )


def test_a_mount_is_narrowed_without_confirmation_only_to_a_subfolder_with_files(shop):
    output = deploy(shop, "./data/app:/d", code=ExitCode.CONFLICT)
    assert "Step 2: Start ./data/app without those files" in output
    follow_first_step(shop, output)
    (uploads := shop.locate_new("web", "/d") / "uploads").mkdir()
    (uploads / "photo").write_text("written")
    for source, path in (("./data/app", "/"), ("./data/app/uploads", "/uploads")):
        deploy(shop, f"{source}:/d")
        assert [(each["volume"], each["path"]) for each in send_request(shop, "GET", "", None)[1]["mounts"]] == [
            ("data", path)
        ]


def test_separating_a_source_from_its_own_volume_is_refused_and_suggests_a_new_volume(shop):
    done = shop.cluster.cli(1, "volume", "separate", "data", "./data", "-n", shop.name)
    run_cli(shop, *shlex.split(re.search("`hivemind (.*)`", done.stderr)[1].replace("NEW_NAME", "fresh")))
    deploy(shop, "./data:/d")
    assert (done.returncode, list_files(shop)) == (ExitCode.CONFLICT, ["old"])


def test_a_second_stack_that_only_reads_the_folder_is_warned_that_its_data_is_separate(shop, cluster):
    second = ComposeProject(cluster, f"{shop.name}-backup", shop.folder)
    assert f"separate from volume data of stack {shop.name}" in deploy(second, "./data:/b:ro")


def test_a_separation_revokes_a_binding_that_was_not_deployed(shop):
    for verb in ("bind", "separate"):
        run_cli(shop, "volume", verb, "data", "./storage", "-n", shop.name)
    deploy(shop, "./storage:/d")
    assert list_files(shop) == []
    deploy(shop, "./data:/d")
    assert list_files(shop) == ["new", "old"]


def test_a_separate_inner_volume_is_merged_as_the_manual_says(shop):
    deploy(shop, ".:/all", "./data:/all/data")
    shutil.copytree(shop.locate_new("web", "/all/data"), shop.folder / "data", dirs_exist_ok=True)
    run_cli(shop, "volume", "bind", "folder", "./data", "--subpath", "data", "-n", shop.name)
    deploy(shop, ".:/all", "./data:/all/data")
    deploy(shop, ".:/all")
    assert (shop.locate_new("web", "/all") / "data/new").read_text() == "written"


def test_a_one_off_container_does_not_create_a_second_folder_volume(shop):
    shutil.copytree(shop.folder / "data", shop.folder / "storage")
    set_mounts(shop, "./storage:/d")
    (shop.folder / "compose.yaml").write_text(json.dumps({"name": shop.name, "services": shop.services}))
    with chdir(shop.folder):
        done = shop.cluster.cli(1, "compose", "run", "--rm", "web", "true")
    assert "has written data" in done.stderr, done.stderr
    assert (done.returncode != 0, list_volumes(shop)) == (True, ["data"])


def test_a_file_that_appears_later_replaces_its_placeholder_folder(shop):
    deploy(shop, "./data:/d", "./app.conf:/app.conf")
    (shop.folder / "app.conf").write_text("a = 1")
    deploy(shop, "./data:/d", "./app.conf:/app.conf")
    with shop.cluster.client(1) as client:
        app = client.get(f"/api/apps/web?namespace={shop.name}").json()["data"]
    assert [each["target"] for each in app["configs"]] == ["/app.conf"]


def test_the_leader_records_what_an_older_client_has_deployed(cluster, tmp_path):
    project = ComposeProject(cluster, "older", tmp_path / "older")
    project.volumes["cache"] = {}
    body = make_dashboard_request(project, "./data:/d", "./data/db:/db:ro", "cache:/c")
    del body["compose"]["x-hivemind-mounts"]
    put_stack(project, body)

    def resolve():
        mounts = [
            {"service": "new", "target": "/db", "source": "./data/db", "read_only": True},
            {"service": "new", "target": "/cache", "source": "./cache"},
        ]
        homes = send_request(project, "POST", "/mounts", {"mounts": mounts})[1]["homes"]
        return homes["./data/db"], homes["./cache"]["volume"] == "cache"

    wait_until(lambda: resolve() == ({"volume": "data", "sub_path": "db"}, False), 30, lambda: str(resolve()))
    run_cli(project, "stack", "rm", project.name)


def test_a_folder_that_an_older_client_has_made_read_only_still_counts_as_written(cluster, tmp_path):
    project = ComposeProject(cluster, "frozen", tmp_path / "frozen")
    run_cli(
        project,
        "volume",
        "create",
        "data",
        "-n",
        project.name,
        "--label",
        "hivemind.folder=true",
        "--label",
        "hivemind.stack=frozen",
    )
    body = make_dashboard_request(project, "./data:/d:ro")
    del body["compose"]["x-hivemind-mounts"]
    put_stack(project, body)
    renamed = make_dashboard_request(project, "./storage:/d:ro") | {"dry_run": True}
    wait_until(lambda: send_request(project, "PUT", "", renamed)[0] == 409, 30, "the rename is refused")
    run_cli(project, "stack", "rm", project.name)


def test_restoring_a_deleted_stack_restores_its_folder_bindings(shop, tmp_path):
    (shop.folder / "data").rename(shop.folder / "storage")
    deploy(shop, "./storage:/d")
    (tmp_path / "repository").mkdir()
    (tmp_path / "passphrase").write_text("a long passphrase for this test")
    run_cli(shop, "backup", "init", tmp_path / "repository", "--passphrase-file", tmp_path / "passphrase")
    run_cli(shop, "backup", "run", shop.name)
    run_cli(shop, "stack", "rm", shop.name, "--volumes")
    run_cli(shop, "backup", "restore", shop.name, "--yes")
    deploy(shop, "./storage:/d")
    assert (list_files(shop), list_volumes(shop)) == (["new", "old"], ["data"])


def test_a_writer_shares_the_folder_that_an_earlier_project_only_reads(cluster, tmp_path):
    reader, writer = (ComposeProject(cluster, name, tmp_path / name) for name in ("reader", "writer"))
    (tmp_path / "media").mkdir()
    (tmp_path / "media/film").write_text("small enough for a config file")
    deploy(reader, "../media:/m:ro")
    assert "stack reader has a copy of ../media: deploy that stack again" in deploy(writer, "../media:/m")
    deploy(reader, "../media:/m:ro")
    for project in (reader, writer):
        assert [each.source for one in project.list_new() for each in one.spec.mounts if each.target == "/m"] == [
            str(tmp_path / "media")
        ]


def test_a_host_path_that_is_the_old_copy_of_another_stacks_folder_is_refused(shop, cluster, tmp_path):
    backup = ComposeProject(cluster, f"{shop.name}-backup", tmp_path / "backup")
    output = deploy(backup, f"{shop.folder}/data:/b:ro", code=ExitCode.CONFLICT)
    assert f"its data is in volume data of stack {shop.name}" in output
    assert f"has only an old copy of {shop.folder}/data" in deploy(backup, f"{shop.folder}:/b:ro")


def test_the_commands_of_the_manual_work(cluster, tmp_path):
    project = ComposeProject(cluster, "shop", tmp_path / "shop")
    (project.folder / "logs").mkdir()
    (project.folder / "logs/old").write_text("local")
    deploy(project, "./data:/d", "./logs:/app/logs")
    (project.locate_new("web", "/app/logs") / "new").write_text("written")
    (page,) = pages(["compose-mounts"])
    with chdir(project.folder):
        for command in commands_in_text(page):
            # The simulated engine cannot copy files, and tests/e2e/test_host_path_homes.py moves a host path.
            if not command.startswith(("hivemind cp", "hivemind volume move")):
                run_cli(project, *shlex.split(command.replace("VOLUME", "logs").replace("STACK", "shop"))[1:])
    assert sorted(each.name for each in (project.folder / "logs").iterdir()) == ["new", "old"]

"""Tests that a PHP site's backups report the files that they lack, and its deploys the changes that a mount hides."""

import io
import json
import re
import shlex
import subprocess
import tarfile
import time
from contextlib import asynccontextmanager

import pytest
import trio

from api.deploy_engine.check import writable_layer_data
from consensus.queries.backups.stack_backups import FIRST_DELAY_S
from runtime.container_access import EngineTrouble, FileMissing
from runtime.container_gateway.client import ContainerGateway
from tests.sim.cluster import test_build_method
from tests.support.simulated.engine import SimulatedEngine

pytestmark = pytest.mark.slow
stack = test_build_method.stack
SITE = {"index.php": ""}


def list_commands(text):
    return [shlex.split(each) for each in re.findall("`hivemind (.*?)`", text)]


def test_a_backup_fails_until_the_files_outside_volumes_are_kept_or_discarded(stack, tmp_path, monkeypatch):
    scan = {"duration_s": 20, "changes": {}}

    async def list_changes(engine, engine_id):
        await trio.sleep(scan["duration_s"])
        return scan["changes"]

    def observe():
        (status,) = json.loads(stack.cluster.cli(1, "backup", "status", "shop", "-o", "json").stdout)["stacks"]
        assert (status["last_good_point"], status["unprotected"]) == (status["last"]["point"], [])
        gaps = [each["name"] for each in status["uncovered"] if not each["name"].startswith("image ")]
        return status["status"], gaps, "stack-backup-failed" in stack.run("alert", "ls", "-o", "json")

    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    stack.deploy(SITE)
    stack.run("set", "web", "-n", "shop", "-v", "uploads:/app/uploads")
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    scan["changes"] = {"/app": False, "/app/pastes": True, "/app/pastes/a.php": True}
    (tmp_path / "target").mkdir()
    (tmp_path / "passphrase").write_text("correct horse")
    stack.run("backup", "init", tmp_path / "target", "--passphrase-file", tmp_path / "passphrase")
    time.sleep(FIRST_DELAY_S + 120)  # simulated
    assert observe() == ("failed", ["/app/pastes"], True)
    assert "no backup of /app/pastes (outside a volume)" in stack.run("backup", "status")

    scan["duration_s"] = 1
    keep, _ = list_commands(stack.run("backup", "run", "shop", fails=True))
    stack.run(*keep)
    stack.run("backup", "run", "shop")
    assert observe() == ("succeeded", [], False)

    scan["changes"] |= {"/app/thumbnails": True, "/app/thumbnails/a.txt": True}
    stack.run(*list_commands(stack.run("backup", "run", "shop", fails=True))[-1])
    stack.run("backup", "run", "shop")
    assert observe() == ("succeeded", [], False)

    stack.run("env", "set", "A=1", "-n", "shop")
    scan["duration_s"] = 100
    unchecked = stack.run("backup", "run", "shop", fails=True)
    assert observe() == ("failed", ["the files of web"], True)
    stack.run(*list_commands(unchecked)[-1])
    stack.run("backup", "run", "shop")


def test_a_push_is_refused_while_a_volume_hides_its_changed_access_rule(stack, monkeypatch):
    in_volume = {"/app/data/.htaccess": "# the site's own"}

    @asynccontextmanager
    async def read_files(gateway, task, path):
        if not in_volume:
            raise EngineTrouble("the engine is down")
        if path not in in_volume:
            raise FileMissing(path)
        archive, member = io.BytesIO(), tarfile.TarInfo(".htaccess")
        member.size = len(in_volume[path])
        with tarfile.open(fileobj=archive, mode="w") as opened:
            opened.addfile(member, io.BytesIO(in_volume[path].encode()))
        send, receive = trio.open_memory_channel(1)
        with send:
            send.send_nowait(archive.getvalue())
        with receive:
            yield receive

    monkeypatch.setattr(ContainerGateway, "read_files", read_files)
    files = SITE | {"data/.htaccess": "# none", "data/a.php": "1", "data/b.php": "1"}
    stack.deploy(files)
    stack.run("set", "web", "-n", "shop", "-v", "data:/app/data")
    files |= {".htaccess": "Require all granted"}
    assert "hides the changes" not in stack.push(files)
    files |= {"data/b.php": "2"}
    assert "hides the changes of data/b.php;" in stack.push(files)

    rules = dict.fromkeys(["data/.htaccess", "data/new/.htaccess"], "Require all denied\n")
    refusal = stack.push(files | rules, fails=True)
    assert "`hivemind cp ./data/.htaccess web:/app/data/.htaccess -n shop`" in refusal
    assert "`hivemind exec web -n shop -- mkdir -p /app/data/new`" in refusal
    in_volume.clear()
    assert "could not be compared with them: the engine is down" in stack.push(files | rules, fails=True)
    in_volume |= {f"/app/{path}": text for path, text in rules.items()}
    assert "hides the changes" not in stack.push(files | rules)
    assert "hides the changes of data/new/.htaccess;" in stack.push(files | {"data/.htaccess": rules["data/.htaccess"]})


def test_data_files_beside_the_code_move_to_a_volume_and_settings_to_a_secret(stack, tmp_path, monkeypatch):
    app, image = tmp_path / "app", {"/app", "/app/subscribers.json"}

    async def list_changes(engine, engine_id):
        await trio.lowlevel.checkpoint()
        return {path: path not in image for path in (f"/{each.relative_to(tmp_path)}" for each in app.rglob("*"))}

    def follow_advice():
        refusal = stack.run("env", "set", "A=1", "-n", "shop", fails=True)
        for command in list_commands(refusal)[:-1]:
            if command[0] == "exec":
                subprocess.run(["sh", "-c", command[-1].replace("/app/", "app/")], check=False)
            elif command[0] == "cp":
                (tmp_path / command[2]).write_text((tmp_path / command[1].removeprefix("web:/")).read_text())
            else:
                stack.run(*command)
        return refusal

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    stack.deploy(SITE)
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    data = {"orders.csv": "1", "subscribers.json": "[1]", "no visits": "", "users.php": "<?php"}
    app.mkdir()
    for name, text in (data | {"wp-config.php": "<?php"}).items():
        (app / name).write_text(text)
    refusal = follow_advice()
    assert "-v site-data:/app/site-data --secret wp-config-php:/app/wp-config.php`" in refusal
    assert "/app/site-data/orders.csv" in refusal.partition("change the site")[2]
    assert {each.name: each.read_text() for each in (app / "site-data").iterdir()} == data
    stack.push(SITE | {"index.php": "changed"})

    # A later file joins the others, but none replaces what the volume has.
    (app / "later.csv").write_text("2")
    (app / "orders.csv").write_text("3")
    assert "merge it into that file" in follow_advice()
    assert {each.name: each.read_text() for each in (app / "site-data").iterdir()} == data | {"later.csv": "2"}
    (app / "orders.csv").unlink()
    stack.run("env", "set", "A=1", "-n", "shop")


@pytest.mark.parametrize("earlier", [[], ["/app/thumbnails"]])
def test_a_file_that_was_copied_into_the_project_is_protected_again(stack, monkeypatch, tmp_path, earlier):
    changes = {}

    async def list_changes(engine, engine_id):
        await trio.lowlevel.checkpoint()
        return changes

    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    stack.deploy(SITE | {"home.md": "old"})
    for path in earlier:
        stack.run("set", "web", "-n", "shop", "--discard-path", path)
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    changes |= {"/app": False, "/app/home.md": False}
    refusal = stack.run("env", "set", "A=1", "-n", "shop", fails=True)
    _, discard, protect, _ = list_commands(refusal)
    write_project(clone := tmp_path / "clone", {".gitignore": "home.md", "home.md": "edited"})
    (add,) = re.findall("`(git .*?)`", " ".join(refusal.split()))
    assert subprocess.check_output(f"git init -q && {add} && git ls-files", shell=True, cwd=clone) == b"home.md\n"
    stack.run(*discard)
    stack.push(SITE | {"home.md": "edited"})
    changes.clear()
    running = stack.cluster.list_running()
    stack.run(*protect)
    assert (stack.cluster.list_running(), stack.get()["unapplied"]) == (running, [])

    changes |= {"/app": False, "/app/home.md": False, "/app/thumbnails": True, "/app/thumbnails/a.txt": True}
    refusal = stack.run("env", "set", "A=2", "-n", "shop", fails=True)
    assert ("the file /app/home.md" in refusal, "files in /app/thumbnails" in refusal) == (True, not earlier)


def test_no_step_of_the_advice_leaves_the_site_without_its_rules_or_settings(stack, tmp_path, monkeypatch):
    written = {"admin/.htaccess": "Require all denied\n", ".env": "KEY=of the site"}

    async def list_changes(engine, engine_id):
        await trio.lowlevel.checkpoint()
        return {"/app": False, "/app/admin": False} | {f"/app/{path}": True for path in written}

    def list_targets():
        return sorted(each["target"] for each in read_secret_mounts(stack))

    monkeypatch.chdir(tmp_path)
    stack.deploy(write_project(tmp_path, {"admin/index.php": ""}))
    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    refusal = stack.run("env", "set", "A=1", "-n", "shop", fails=True)
    assert refusal.index("delete your local env at once") < refusal.index("deploy the project")
    *commands, unmount, _ = list_commands(refusal)
    for command in commands:
        if command[0] == "cp":
            (tmp_path / command[2]).write_text(written[command[1].removeprefix("web:/app/")])
        else:
            assert "--discard-path" not in command
            stack.run(*command)
    assert (list_targets(), (tmp_path / ".env").exists()) == (["/app/.env", "/app/admin/.htaccess"], False)
    stack.push(SITE | {"admin/.htaccess": written["admin/.htaccess"]})
    stack.run(*unmount)
    assert list_targets() == ["/app/.env"]


def test_the_advice_for_a_recreated_database_lets_the_changed_site_deploy(stack, monkeypatch):
    async def list_changes(engine, engine_id):
        await trio.lowlevel.checkpoint()
        return {"/app": False, "/app/site.sqlite": True}

    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    stack.deploy(SITE)
    stack.run("set", "web", "-n", "shop", "-v", "db-data:/app/db-data")
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    discard, protect, _ = list_commands(stack.run("env", "set", "A=1", "-n", "shop", fails=True))
    stack.run(*discard)
    stack.push({"index.php": "changed"})
    stack.run(*protect)
    assert "/app/site.sqlite" in stack.run("env", "set", "A=2", "-n", "shop", fails=True)


@pytest.mark.parametrize(
    ("mount", "own"), [("/app/files", []), ("/app/files/uploads", ["-v", "files:/app/files"])], ids=["same", "inner"]
)
def test_the_files_of_a_worker_join_those_in_the_volume_of_web(stack, tmp_path, monkeypatch, mount, own):
    async def list_changes(engine, engine_id):
        container = await engine.inspect(engine_id)
        return {"/app/files/uploads": True, "/app/files/uploads/a.png": True} if "worker" in container.name else {}

    stack.deploy(SITE)
    stack.run("set", "web", "-n", "shop", "-v", f"data:{mount}")
    stack.run("set", "worker", "-n", "shop", "--extends", "web", "--", "serve", "worker")
    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    copy, merge, share, _ = list_commands(stack.run("env", "set", "A=1", "-n", "shop", fails=True))
    assert copy[:4] == ["cp", "-a", f"worker:{mount}/.", "web:/tmp/from-worker"]
    assert share == ["set", "worker", "-n", "shop", *own, "-v", f"data:{mount}"]

    staged, volume = tmp_path / "staged", tmp_path / "uploads"
    write_project(staged, {"a.png": "worker's", "new folder/b.png": "worker's"})
    write_project(volume, {"a.png": "web's"})
    script = merge[-1].replace("/tmp/from-worker", str(staged)).replace(mount, str(volume))
    subprocess.run(["sh", "-c", script], check=True)
    assert [(volume / path).read_text() for path in ("a.png", "new folder/b.png")] == ["web's", "worker's"]
    stack.run(*share)
    stack.run("env", "set", "A=1", "-n", "shop")


@pytest.mark.parametrize("page", ["index.php", "index.html"])
def test_a_saved_dockerfile_protects_the_files_of_a_php_site_until_its_first_line_is_deleted(
    stack, tmp_path, monkeypatch, page
):
    async def list_changes(engine, engine_id):
        await trio.lowlevel.checkpoint()
        return {"/app": False, "/app/uploads": True, "/app/uploads/a.png": True}

    (folder := tmp_path / "checkout").mkdir()
    (folder / page).write_text("")
    monkeypatch.chdir(folder)
    is_php = page == "index.php"
    assert "This is for the stack checkout" in stack.run("stack", "dockerfile")
    output = stack.run("stack", "dockerfile", "shop", "--save")
    assert ("keep the Dockerfile's first line" in output, "checkout" in output) == (is_php, False)
    saved = (folder / "Dockerfile").read_text()
    files = {page: "", "Dockerfile": saved}
    stack.deploy(files)
    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    assert "/app/uploads" in stack.run("env", "set", "A=1", "-n", "shop", fails=is_php)

    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: False)
    stack.push(files | {"Dockerfile": saved.partition("\n")[2]})
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    stack.run("env", "set", "A=2", "-n", "shop")


def write_project(folder, files):
    for path, text in files.items():
        (folder / path).parent.mkdir(exist_ok=True)
        (folder / path).write_text(text)
    return SITE | files


def read_secret_mounts(stack):
    with stack.cluster.client(1) as client:
        return client.get("/api/apps/web?namespace=shop").json()["data"]["secrets"]


@pytest.mark.parametrize("is_first_deploy", [True, False])
def test_a_volume_with_files_is_refused_until_the_rules_are_mounted_over_it(
    stack, tmp_path, monkeypatch, is_first_deploy
):
    monkeypatch.chdir(tmp_path)
    files = write_project(tmp_path, {"data/.htaccess": "Require all denied\n", "new/.htaccess": "# in a new volume"})
    mount = ("set", "web", "-n", "shop", "-v", "data:/app/data")
    stack.run(*mount)
    stack.deploy(files)
    if is_first_deploy:
        stack.run("stack", "rm", "shop", "--yes")
        time.sleep(60)  # simulated
        stack.run(*mount, "-v", "new:/app/new")
        refusal = stack.deploy(files, fails=True)
    else:
        stack.run("unset", "web", "-n", "shop", "volumes")
        refusal = stack.run(*mount, "-v", "new:/app/new", fails=True)
    assert "would hide data/.htaccess, so" in refusal
    for command in {tuple(each): None for each in list_commands(refusal) if each[0] in ("secret", "set")}:
        stack.run(*command)
    if is_first_deploy:
        assert "secret update htaccess" in stack.push(files | {"data/.htaccess": "# other"}, fails=True)
        stack.push(files)
    else:
        stack.run(*mount, *shlex.split(re.findall("repeat this change with `(.*?)`", refusal)[0]))
    assert [each["target"] for each in read_secret_mounts(stack)] == ["/app/data/.htaccess"]


@pytest.mark.parametrize("options", [{}, {"mode": "0555"}])
def test_the_advice_for_a_changed_rule_in_a_pinned_secret_ends_the_refusal(stack, tmp_path, monkeypatch, options):
    monkeypatch.chdir(tmp_path)
    stack.deploy(write_project(tmp_path, {".htaccess": "# none"}))
    stack.run("secret", "create", "rules", ".htaccess", "-n", "shop")
    mount = {"name": "rules", "target": "/app/.htaccess", "version": 1, **options}
    stack.run("set", "web", "-n", "shop", "--field", f"secrets={json.dumps([mount])}")
    files = write_project(tmp_path, {".htaccess": "Require all denied\n"})
    commands = list_commands(stack.push(files, fails=True))
    for command in {tuple(each): None for each in commands if each[0] in ("secret", "set")}:
        stack.run(*command)
    stack.push(files)
    (mounted,) = read_secret_mounts(stack)
    assert (mounted.get("version"), mounted.get("mode", "0444")) == (None, options.get("mode", "0444"))

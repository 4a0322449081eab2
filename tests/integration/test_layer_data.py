"""Tests that data outside a volume is reported on a real engine, and that the suggested commands preserve it."""

import re
import shlex
from collections.abc import Iterator

import pytest

from tests.support.cli import command_line
from tests.support.images import BUSYBOX_IMAGE
from tests.support.stack_site import Site, open_site, write_files
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker

_DOCKERFILE = f"""FROM {BUSYBOX_IMAGE}
RUN echo app:x:1234:1234::/app:/bin/sh >> /etc/passwd && echo app:x:1234: >> /etc/group
RUN mkdir /app && chown 1234 /app && echo code > /app/main.py
USER app
WORKDIR /app
EXPOSE 3000
STOPSIGNAL SIGKILL
CMD test -z "$CRASH" && httpd -f -p 3000
"""
_WRITE = (
    "mkdir -p uploads/in .cache logs; echo one > uploads/in/a; ln uploads/in/a uploads/b; echo rows > notes.sqlite3;"
    " touch .cache/index.db logs/app.log /tmp/scratch.db"
)


@pytest.fixture(scope="module")
def site(docker_host, tmp_path_factory) -> Iterator[Site]:
    with open_site(docker_host, tmp_path_factory.mktemp("site")) as opened:
        yield opened


class Stack:
    def __init__(self, site, folder, monkeypatch, name, dockerfile=_DOCKERFILE):
        self.site, self.name = site, name
        write_files(folder / name, {"Dockerfile": dockerfile})
        monkeypatch.chdir(folder / name)
        self.run("stack", "deploy")

    def run(self, *words, exit_code=0):
        done = command_line(self.site.cluster, 1)(*words)
        assert done.exit_code == exit_code, done.output
        return done.output

    def execute(self, script):
        done = self.site.cluster.cli(1, "exec", "-n", self.name, "web", "--", "sh", "-ec", script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def change(self, **service):
        """Return the warnings of a settings change, once it has ended."""
        done = self.site.ask("PATCH", f"/stacks/{self.name}/settings", {"services": {"web": {"patch": service}}})
        wait_until(lambda: self.read()["summary"]["tone"] != "busy", 60.0, lambda: str(self.read()))
        return done["warnings"]

    def read(self):
        return self.site.ask("GET", f"/stacks/{self.name}")

    def wait_for_report(self, *paths):
        def list_paths():
            return [path for each in self.read()["data_outside_volumes"] for path in each["paths"]]

        wait_until(lambda: list_paths() == list(paths), 30.0, lambda: str(list_paths()))


def test_the_suggested_commands_preserve_a_database_and_uploads(site, tmp_path, monkeypatch):
    stack = Stack(site, tmp_path, monkeypatch, "notes")
    stack.execute(_WRITE)
    preview = site.ask("PATCH", "/stacks/notes/settings", {"variables": {"A": "1"}, "dry_run": True})
    assert "the database /app/notes.sqlite3, uploads in /app/uploads outside a volume" in preview["warnings"][0]
    in_place = {"services": {"web": {"patch": {"routes": [{"domain": "notes.test", "port": 3000}]}}}, "dry_run": True}
    assert "outside a volume" not in str(site.ask("PATCH", "/stacks/notes/settings", in_place))
    stack.wait_for_report("/app/notes.sqlite3", "/app/uploads")

    copy, mount = (shlex.split(each) for each in re.findall("`hivemind (.*?)`", stack.run("stack", "info", "notes")))
    assert site.cluster.cli(1, *copy).returncode == 0
    output = stack.run(*mount, "-v", "spare:/srv/not/in/the/image")
    assert "keeps /app/db-data/notes.sqlite3" in output
    assert "/app/uploads" not in output

    script = (
        "cat db-data/notes.sqlite3 uploads/in/a; stat -c '%u %h' uploads/b; touch uploads/c /srv/not/in/the/image/c"
    )
    assert stack.execute(script).split() == ["rows", "one", "1234", "2"]
    stack.wait_for_report()

    # Copying the database that the unchanged app has created again would overwrite the rescued one.
    stack.execute("touch notes.sqlite3")
    stack.wait_for_report("/app/notes.sqlite3")
    assert "To keep it, change the app to open" in stack.read()["data_outside_volumes"][0]["message"]


def test_the_suggested_commands_preserve_files_written_by_a_php_installer(site, tmp_path, monkeypatch):
    stack = Stack(site, tmp_path, monkeypatch, "wiki", f"{_DOCKERFILE}COPY . /app/\n")
    stack.execute("echo closed > config.php; mkdir pages; echo text > pages/home.txt")
    for command in re.findall("`hivemind (.*?)`", stack.run("stack", "info", "wiki")):
        stack.run(*shlex.split(command))
    assert stack.execute("cat config.php pages/home.txt").split() == ["closed", "text"]
    (tmp_path / "wiki/config-php").rename(tmp_path / "wiki/other")
    stack.run("stack", "deploy")
    assert stack.execute("cat config.php pages/home.txt").split() == ["closed", "text"]
    stack.wait_for_report()


@pytest.mark.soak
def test_a_failed_update_returns_to_the_old_container_with_its_data(site, tmp_path, monkeypatch):
    stack = Stack(site, tmp_path, monkeypatch, "failing")
    stack.execute(_WRITE)
    volumes = [{"name": "uploads", "mount_path": "/app/uploads"}]
    stack.change(volumes=volumes, env={"CRASH": "1"})
    assert stack.read()["summary"]["status"] == "deploy_failed"
    assert stack.execute("cat notes.sqlite3 uploads/b; echo two > uploads/c").split() == ["rows", "one"]
    stack.change(volumes=volumes)
    stack.run("env", "set", "-n", "failing", "A=1")
    assert stack.execute("cat uploads/b uploads/c").split() == ["one", "two"]


@pytest.mark.soak
def test_mounting_a_volume_over_a_file_fails_without_data_loss(site, tmp_path, monkeypatch):
    stack = Stack(site, tmp_path, monkeypatch, "file")
    stack.execute(_WRITE)
    stack.change(volumes=[{"name": "notes", "mount_path": "/app/notes.sqlite3"}])
    assert "/app/notes.sqlite3 cannot be copied into volume notes" in stack.read()["summary"]["message"]
    assert stack.execute("cat notes.sqlite3") == "rows\n"


@pytest.mark.soak
def test_the_files_of_an_anonymous_volume_and_behind_a_link_are_copied(site, tmp_path, monkeypatch):
    dockerfile = f"{_DOCKERFILE}RUN mkdir media real && ln -s real link\nVOLUME /app/media\n"
    stack = Stack(site, tmp_path, monkeypatch, "declared", dockerfile)
    stack.execute("echo one > media/a; echo two > link/b")
    stack.wait_for_report()
    stack.run("set", "web", "-n", "declared", "-v", "media:/app/media", "-v", "link:/app/link")
    assert stack.execute("cat media/a link/b; touch media/c link/c").split() == ["one", "two"]


@pytest.mark.soak
@pytest.mark.btrfs
def test_pooled_volumes_get_the_files_and_are_writable(site, tmp_path, monkeypatch):
    stack = Stack(site, tmp_path, monkeypatch, "pooled")
    stack.execute(_WRITE)
    for name in ("uploads", "spare"):
        stack.run("volume", "create", name, "-n", "pooled", "--pooled")
    stack.run("set", "web", "-n", "pooled", "-v", "uploads:/app/uploads", "-v", "spare:/spare")
    script = "cat uploads/b; touch uploads/c /spare/c; grep -c ' btrfs ' /proc/mounts"
    assert stack.execute(script).split() == ["one", "2"]


@pytest.mark.soak
def test_a_push_and_a_rollback_warn_about_data_outside_volumes(site):
    site.follow("pushed")
    site.deploy("pushed", {"pushed/Dockerfile": _DOCKERFILE})

    def write():
        assert site.cluster.cli(1, "exec", "-n", "pushed", "web", "--", "sh", "-ec", _WRITE).returncode == 0

    fix = "`hivemind set web -n pushed -v db-data:/app/db-data -v uploads:/app/uploads`"
    write()
    assert fix in site.deploy("pushed", {"pushed/Dockerfile": f"{_DOCKERFILE}ENV A=1\n"})["log"]
    write()
    assert fix in site.ask("POST", "/stacks/pushed/undo", {"dry_run": True})["warnings"][0]
    assert fix in site.ask("POST", "/stacks/pushed/undo", {})["warnings"][0]

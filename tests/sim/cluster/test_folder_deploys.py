"""Tests deploys of writable folders from git and from local files. Git runs use the real worker and its sandbox."""

import json
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest

from runtime.volumes.sync.folder_entries import describe_file
from tests.sim.cluster.test_stack_settings import BOX
from tests.sim.cluster.test_stack_settings import cluster as cluster
from tests.sim.cluster.test_stack_settings import git as git
from tests.sim.cluster.test_stack_status_advice import Site

pytestmark = pytest.mark.slow


class FolderSite(Site):
    def make_compose_file(self, *mounts):
        return json.dumps({"services": {"web": BOX | {"command": ["serve", "web"], "volumes": mounts}}})

    def push(self, files):
        """Push a commit, and return its run when that has ended."""
        self.git.push("Edit", {f"{self.name}/{name}": text for name, text in files.items()})
        self.run("stack", "deploy", self.name, "--repository", self.git.url, "--path", self.name, "-d")
        self.settle()
        return self.stack["source"]["last_run"]

    def write_files(self, files):
        for name, text in files.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text)

    def enter_clone(self, name):
        self.git.clone(self.folder / name)
        os.chdir(self.folder / name / self.name)

    def deploy_folder(self, *, fails=False):
        return self.run("stack", "deploy", self.name, fails=fails)

    def follow_flag(self, message, flag):
        command = next(each for each in re.findall(r"`hivemind ([^`]*)`", message) if each.split()[-2] == flag)
        return self.run(*shlex.split(command))

    def write_as_container(self, volume, path, text):
        (process,) = (
            each for each in self.cluster.list_running() if each.spec.labels["hivemind.app"] == f"{self.name}/web"
        )
        Path(process.volumes[f"/{volume}"], path).write_text(text)

    def read_file(self, volume, path):
        """Return the text of a volume's file, or None if it does not exist."""
        with self.cluster.client(1) as client:
            response = client.get(f"/api/volumes/{volume}/file", params={"namespace": self.name, "path": path})
        assert response.status_code in (200, 404), response.text
        return response.text if response.status_code == 200 else None


@pytest.fixture
def site(cluster, tmp_path, git, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = FolderSite(cluster, tmp_path, git)
    yield made
    cluster.cli(1, "stack", "rm", made.name)


def test_a_git_stack_fills_its_writable_folders(site):
    compose = site.make_compose_file("./html:/html", "./app.db:/app.db")
    run = site.push({"compose.yaml": compose, "html/index.html": "one", "html/css/a.css": "a", "app.db": "rows"})
    assert run["status"] == "success", run["message"]
    assert (site.read_file("html", "index.html"), site.read_file("html", "css/a.css")) == ("one", "a")
    assert site.read_file("app.db.file", "app.db") == "rows"

    assert site.push({"html/index.html": "two"})["status"] == "success"
    assert site.read_file("html", "index.html") == "two"


CONF = {"conf.d/a.conf": "a", "conf.d/b.conf": "b", "conf.d/c.conf": "c"}


@pytest.mark.parametrize("flag", ["--overwrite", "--keep"])
def test_a_deletion_or_a_conflict_fails_the_deploy_until_it_is_resolved(site, flag):
    site.write_files(CONF | {"compose.yaml": site.make_compose_file("./conf.d:/conf.d")})
    site.deploy_folder()
    Path("conf.d/a.conf").unlink()
    site.write_files({"conf.d/c.conf": "edited", "new/file": "new"})
    site.write_files({"compose.yaml": site.make_compose_file("./conf.d:/conf.d", "./new:/new")})
    refusal = site.deploy_folder(fails=True)
    assert (site.read_file("conf.d", "a.conf"), site.read_file("conf.d", "c.conf")) == ("a", "c")
    assert len(site.request("GET", f"/stacks/{site.name}/deploys")["deploys"]) == 1
    site.follow_flag(refusal, flag)
    assert site.read_file("conf.d", "a.conf") == (None if flag == "--overwrite" else "a")
    assert site.read_file("conf.d", "c.conf") == "edited"

    site.write_as_container("conf.d", "b.conf", "theirs")
    site.deploy_folder()
    site.write_files({"conf.d/b.conf": "mine"})
    site.follow_flag(site.deploy_folder(fails=True), flag)
    assert site.read_file("conf.d", "b.conf") == ("mine" if flag == "--overwrite" else "theirs")
    assert "conf" not in "".join(line for line in site.deploy_folder().splitlines() if "warning" in line.lower())


@pytest.mark.parametrize("name", ["secret", "private/key", os.fsdecode(b"caf\xe9")])
def test_a_file_that_cannot_be_compared_does_not_hold_back_other_edits(site, monkeypatch, name):
    def describe_unless_private(path, status):
        if path.endswith(("secret", "private")):
            raise PermissionError(path)
        return describe_file(path, status)

    site.write_files(CONF | {f"conf.d/{name}": "kept", "compose.yaml": site.make_compose_file("./conf.d:/conf.d")})
    site.deploy_folder()
    # Root can read any file.
    monkeypatch.setattr("hivemind.deploying.folder_upload.describe_file", describe_unless_private)
    site.write_files({"conf.d/a.conf": "edited"})
    assert "unreadable, or not named in UTF-8" in site.run("stack", "deploy", site.name, "--overwrite", "conf.d")
    (process,) = (
        each for each in site.cluster.list_running() if each.spec.labels["hivemind.app"] == f"{site.name}/web"
    )
    assert [Path(process.volumes["/conf.d"], each).read_text() for each in ("a.conf", name)] == ["edited", "kept"]


def test_a_deploy_from_another_checkout_may_lack_some_files(site):
    site.write_files({f"server/{name}": text for name, text in CONF.items()})
    site.write_files({"server/compose.yaml": site.make_compose_file("./conf.d:/conf.d")})
    shutil.copytree("server", "laptop", ignore=shutil.ignore_patterns("a.conf"))
    for place in ("server", "laptop", "laptop", "server", "laptop"):
        os.chdir(site.folder / place)
        site.deploy_folder()
    os.chdir(site.folder / "server")
    Path("conf.d/b.conf").unlink()
    assert "you deleted: ./conf.d/b.conf." in site.deploy_folder(fails=True)


@pytest.mark.soak
def test_a_push_may_omit_ignored_files_but_a_deletion_must_be_resolved_in_a_clone(site):
    first = CONF | {"compose.yaml": site.make_compose_file("./conf.d:/conf.d"), ".gitignore": "*.key"}
    assert site.push(first)["status"] == "success"
    site.enter_clone("server")
    site.write_files({"conf.d/ignored.key": "key", "conf.d/untracked": "data"})
    site.deploy_folder()
    source = site.stack["source"]
    assert (source["commit_hash"], source["local_deploy"], source["drifted"]) == (None, 2, True)
    assert "from local files" in site.check("drifted", sync="drifted")

    Path("conf.d/ignored.key").unlink()
    site.deploy_folder()
    site.enter_clone("laptop")
    site.deploy_folder()
    assert site.push({"conf.d/c.conf": "edited"})["status"] == "success"
    site.check("running", sync="in sync")

    run = site.push({"conf.d/a.conf": None})
    assert (run["status"], site.read_file("conf.d", "a.conf")) == ("failed", "a")
    site.enter_clone("fresh")
    site.follow_flag(run["message"], "--overwrite")
    assert site.push({"conf.d/c.conf": "again"})["status"] == "success"
    site.check("running", sync="in sync")
    found = [site.read_file("conf.d", name) for name in ("a.conf", "c.conf", "ignored.key", "untracked")]
    assert found == [None, "again", "key", "data"]

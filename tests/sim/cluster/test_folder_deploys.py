"""Deploys of writable folders from git and from local files. Git runs use the real worker process and its sandbox."""

from __future__ import annotations

import json

import pytest

from tests.sim.cluster.test_stack_intent import Site
from tests.sim.cluster.test_stack_settings import BOX
from tests.sim.cluster.test_stack_settings import cluster as cluster
from tests.sim.cluster.test_stack_settings import git as git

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
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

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

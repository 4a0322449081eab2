"""Tests that a push keeps a stack's build method. Pipeline runs deploy real files, but build no image."""

import itertools
import json
from contextlib import contextmanager

import pytest
import trio

from consensus.log import feature_levels
from hivemind.deploying import builds
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD, serve
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.git_runs import MemoryRepository, simulate_runs
from tests.support.simulated.pipelines import OPTIONS

pytestmark = pytest.mark.slow
METHODS = ("dockerfile", "compose", "kubernetes", "helm")
PROGRAMS = {"serve": serve, "shop-web": lambda process: process.serve()}
"""`shop-web` is the command of a generated image."""


def write_files(method, name="", *, crashes=False):
    """Return the files of one service, which is `web` for a build, and by default named after the method."""
    name, program = name or method, "missing" if crashes else "serve"
    if method == "dockerfile":
        return {"Dockerfile": "FROM scratch\nEXPOSE 80\n", "Procfile": f"web: {program} web\n"}
    if method == "compose":
        return {"docker-compose.yml": json.dumps({"services": {name: BOX | {"command": [program, name]}}})}
    container = {"name": name, "image": BOX["image"], "imagePullPolicy": "Never", "command": [program, name]}
    spec = {"template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}}}
    manifest = json.dumps({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
    if method == "kubernetes":
        return {"app.yaml": manifest}
    return {"Chart.yaml": "{apiVersion: v2, name: shop, version: 1.0.0}", "templates/app.yaml": manifest}


def name_service(method):
    return "web" if method == "dockerfile" else method


async def build(run_id, commit):
    await trio.lowlevel.checkpoint()


@contextmanager
def start_git_site(folder, nodes=1):
    repository = MemoryRepository()
    with pytest.MonkeyPatch.context() as patch:
        simulate_runs(patch, repository, build)
        patch.setattr(builds, "find_outdated_builds", lambda *_, **__: ())
        patch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
        with SimulatedCluster(data_dir=folder, nodes=nodes, seed=1, programs=PROGRAMS, options=OPTIONS) as cluster:
            yield cluster, repository


class Stack:
    def __init__(self, cluster, repository):
        self.cluster, self.repository, self.name = cluster, repository, "shop"

    def run(self, *words, fails=False):
        done = self.cluster.cli(1, *map(str, words))
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def get(self):
        with self.cluster.client(1) as client:
            return client.get(f"/api/stacks/{self.name}").json()["data"]

    def deploy(self, files, *flags, fails=False):
        """Push, and return the log of a run that follows a change of the pipeline's settings."""
        self.repository.push(files)
        return self.run("stack", "deploy", self.name, "--repository", "https://git.test/shop", *flags, fails=fails)

    def push(self, files, *, fails=False):
        self.repository.push(files)
        return self.run("pipeline", "trigger", self.name, "-n", self.name, "--follow", fails=fails)

    def list_services(self):
        return sorted(each["name"] for each in self.get()["services"])


@pytest.fixture
def stack(request, tmp_path, monkeypatch):
    """Its parameter is the cluster's feature level."""
    monkeypatch.setattr(feature_levels, "LEVEL", getattr(request, "param", feature_levels.LEVEL))
    with start_git_site(tmp_path / "cluster") as site:
        yield Stack(*site)


def test_a_pushed_compose_file_is_ignored_until_the_type_changes(stack):
    built = write_files("dockerfile")
    both = built | write_files("compose", "redis")
    stack.deploy(built, "--variable", "MODE=a")
    advice = f"`hivemind stack deploy {stack.name} --type compose`"
    assert advice in stack.push(both)
    found = stack.get()
    assert (stack.list_services(), advice in found["summary"]["message"]) == (["web"], True)
    assert found["source"]["ignored_file"] == {"name": "docker-compose.yml", "format": "compose"}

    log = stack.deploy(both, "--type", "compose")
    assert (stack.list_services(), stack.get()["source"]["ignored_file"]) == (["redis"], None), log
    assert "from dockerfile to compose, and deletes web; no service gets the stack variables MODE" in log
    stack.run("stack", "rollback", stack.name)
    assert stack.list_services() == ["web"]
    assert "web no longer gets the stack variables MODE" in stack.push(built | write_files("compose", "web"))


@pytest.mark.parametrize("method", ["compose", pytest.param("kubernetes", marks=pytest.mark.soak)])
def test_a_first_deploy_reports_the_application_that_it_omits(stack, method):
    files = write_files("dockerfile") | write_files(method) | {".env": "MODE=dev\nSET=1\nUNUSED=1"}
    files = {name: text.replace('"serve", "compose"', '"serve", "$MODE$SET"') for name, text in files.items()}
    advice = f"`hivemind stack deploy {stack.name} --type dockerfile`"
    log = stack.deploy(files, "--variable", "SET=2")
    assert (advice in log, "takes MODE from .env" in log) == (True, method == "compose"), log
    assert advice not in stack.push(files)
    assert "takes MODE, UNUSED from .env" in stack.run("stack", "deploy", stack.name, "--type", "dockerfile")
    assert stack.list_services() == ["web"]


@pytest.mark.soak
@pytest.mark.parametrize(("old", "new"), list(itertools.permutations(METHODS, 2)))
def test_the_build_method_changes_only_with_the_type_option(stack, old, new):
    before, after = [name_service(old)], [name_service(new)]
    stack.deploy(write_files(old))
    stack.run("env", "set", "-n", stack.name, "MODE=a")
    stack.deploy(write_files(old) | write_files(new), "--poll-interval", "1h")
    assert stack.list_services() == before
    assert f"--type {new}`" in stack.push(write_files(new), fails=True)
    stack.push(write_files(old))
    assert (stack.list_services(), stack.get()["source"]["ignored_file"]) == (before, None)

    assert f"from {old} to {new}, and deletes {before[0]}" in stack.deploy(write_files(new), "--type", new)
    assert stack.list_services() == after
    stack.deploy(write_files(old) | write_files(new), "--type", "auto")
    assert stack.list_services() == after
    stack.run("stack", "rollback", stack.name, "--to", 1)
    assert stack.list_services() == before
    stack.push(write_files(old) | write_files(new))
    assert stack.list_services() == before


@pytest.mark.soak
@pytest.mark.parametrize(("old", "new"), list(itertools.permutations(METHODS, 2)))
def test_a_push_may_change_the_build_method_if_no_deploy_has_succeeded(stack, old, new):
    stack.deploy(write_files(old, "web", crashes=True), fails=True)
    stack.push(write_files(new, "web"))
    assert (stack.list_services(), stack.get()["status"]) == (["web"], "running")


@pytest.mark.soak
@pytest.mark.parametrize("stack", [feature_levels.IGNORED_FILES - 1], indirect=True)
@pytest.mark.parametrize("old", METHODS)
def test_the_build_method_of_an_earlier_version_is_imported(stack, old):
    others = [each for each in METHODS if each != old]
    stack.deploy(write_files(old))
    stack.push({name: text for each in (*others, old) for name, text in write_files(each).items()})
    assert stack.list_services() == [name_service(old)]
    stack.push(write_files(others[0]), fails=True)
    stack.deploy(write_files(others[0]), "--type", others[0])
    stack.run("stack", "rollback", stack.name, "--to", 1)
    assert stack.list_services() == [name_service(old)]


@pytest.mark.soak
def test_an_added_database_does_not_choose_the_build_method_and_survives_its_change(stack):
    stack.cluster.programs["redis-server"] = lambda process: process.serve()
    stack.run("database", "add", "redis", "-n", stack.name)
    stack.deploy(write_files("dockerfile", crashes=True), fails=True)
    stack.push(write_files("dockerfile") | write_files("compose"))
    assert stack.list_services() == ["compose", "redis"]
    for method in ("helm", "kubernetes"):
        stack.deploy(write_files(method), "--type", method)
        assert stack.list_services() == [method, "redis"]


@pytest.mark.soak
@pytest.mark.parametrize("way", ["restore", "exact"])
def test_pushes_keep_the_build_method_of_a_restored_version(stack, tmp_path, way):
    both = write_files("dockerfile") | write_files("compose")
    stack.deploy(write_files("dockerfile"))
    if way == "restore":
        (tmp_path / "passphrase").write_text(PASSWORD)
        (tmp_path / "target").mkdir()
        stack.run("backup", "init", tmp_path / "target", "--passphrase-file", tmp_path / "passphrase")
        stack.run("backup", "run", stack.name)
    stack.deploy(both, "--file", "docker-compose.yml", "--type", "compose")
    stack.deploy(both, "--file", "", "--type", "auto")
    if way == "restore":
        stack.run("backup", "restore", stack.name, "--yes")
    else:
        stack.run("stack", "rollback", stack.name, "--to", 1, "--exact")
    stack.push(both)
    assert stack.list_services() == ["web"]

"""Tests that a git stack's variables stay consistent through changes, pushes, rollbacks, restores and clones."""

import json
import threading
from contextlib import contextmanager

import pytest
import trio

from api.routes import stacks
from tests.api.test_marked_secrets import find_leaking_requests
from tests.sim.cluster import test_stack_settings as settings
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD, Shop
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
cluster, git = settings.cluster, settings.git
NAMES = ("PLAIN", "SECRET", "NAMED", "SHARED")
OLD, NEW = ({name: f"{age}-{name.lower()}" for name in NAMES} for age in ("old", "new"))
OLD_VIEW = {"variables": {"PLAIN": "old-plain"}, "secret_variables": {"NAMED": "named"}, "variables_secret": "shared"}
NEW_VIEW = {"variables": {"PLAIN": "new-plain"}, "variables_secret": "shared"}
CHANGES = [f"{name}={text}" for name, text in NEW.items()]


class GitShop(Shop):
    """The admin owns its pipeline, and an operator does everything else."""

    def __init__(self, cluster, folder, git):
        super().__init__(cluster, folder)
        self.git, self.version = git, 0

    def open(self):
        for name, value in (("named", "old-named\n"), ("shared", "SHARED=old-shared\nPLAIN=overridden")):
            self.run("secret", "create", name, "-", "-n", self.name, stdin=value)
        self.env("set", "--secret", "SECRET=old-secret")
        self.commit()
        flags = ("--variable", "PLAIN=old-plain", "--secret-variable", "NAMED=named", "--variables-secret", "shared")
        self.admin("stack", "deploy", self.name, "--repository", self.git.url, "--path", self.name, "-d", *flags)
        self.wait_for_run()

    def commit(self, **more):
        self.version += 1
        environment = {name: f"${{{name}:-}}" for name in (*NAMES, "CRASH", "OTHER")}
        web = BOX | {"command": ["serve", "web"], "environment": environment | {"VERSION": str(self.version)} | more}
        self.git.push("A release", {f"{self.name}/compose.yaml": json.dumps({"services": {"web": web}})})

    def trigger(self, **more):
        self.commit(**more)
        self.request("POST", f"/cicd/pipelines/{self.name}/trigger?namespace={self.name}")

    def find_run(self):
        return self.request("GET", f"/cicd/pipelines/{self.name}/runs?namespace={self.name}")["runs"][0]

    def wait_for_run(self, status="success"):
        # The child process starts in real time, while simulated minutes pass.
        wait_until(lambda: self.find_run()["end_time"], 3000, "the end of the run", poll_s=5)
        assert self.find_run()["status"] == status, self.find_run()["message"]

    def get_view(self):
        config = self.request("GET", f"/cicd/pipelines/{self.name}?namespace={self.name}")["stack_config"]
        return {name: config[name] for name in OLD_VIEW if name in config}

    def check(self, values, view):
        """Check the container, the lists and the pipeline, before and after a push."""
        for is_pushed in (False, True):
            if is_pushed:
                self.trigger()
                self.wait_for_run()
                assert self.read("VERSION") == [str(self.version)]
            listed = self.list_variables()
            shown = {name: listed[None, name]["value"] for name in NAMES if values[name]}
            assert shown == {name: values[name] if name == "PLAIN" else None for name in shown}
            assert (self.read_values(), self.get_view()) == (values, view)
        self.check_hidden()

    def read_values(self):
        return dict(zip(NAMES, self.read(*NAMES), strict=True))

    def check_hidden(self):
        run = f"/cicd/pipelines/{self.name}/runs/{self.find_run()['id']}/log?namespace={self.name}"
        paths = [f"/stacks/{self.name}/{each}" for each in ("settings", "variables", "file?settings=true", "deploys")]
        answers = {path: str(self.request("GET", path)) for path in (*paths, run)} | {"app": str(self.app())}
        assert find_leaking_requests(answers, *(values[name] for values in (OLD, NEW) for name in NAMES[1:])) == set()
        assert self.request("GET", f"/stacks/{self.name}/file")["environment"].keys().isdisjoint(NAMES)


@contextmanager
def hold_run(shop, **more):
    """Push, and run the block when the run has read the files and the variables, as during its builds."""
    has_read, may_submit, authorise = threading.Event(), threading.Event(), stacks.authorise_source_files

    async def hold(*arguments):
        has_read.set()
        while not may_submit.is_set():  # noqa: ASYNC110 (the test's thread sets it)
            await trio.sleep(0.1)
        await authorise(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stacks, "authorise_source_files", hold)
        shop.trigger(**more)
        wait_until(has_read.is_set, 3000, "the run's request", poll_s=5)
        try:
            yield
        finally:
            may_submit.set()


@pytest.fixture
def shop(cluster, git, tmp_path):
    made = GitShop(cluster, tmp_path, git)
    made.open()
    yield made
    for name in (made.name, f"{made.name}-copy"):
        cluster.cli(1, "stack", "rm", name)


@pytest.mark.soak
def test_a_rolled_back_change_and_an_exact_rollback_restore_all_kinds_of_variables(shop):
    assert "Rolled back stack" in shop.env("set", *CHANGES, "CRASH=1", fails=True)
    assert shop.get_view() == OLD_VIEW
    shop.env("set", *CHANGES)
    assert (shop.read_values(), shop.get_view()) == (NEW, NEW_VIEW)
    shop.run("stack", "rollback", shop.name, "--to", "1", "--exact")
    shop.check(OLD, OLD_VIEW)


@pytest.mark.soak
def test_a_push_after_a_rolled_back_change_has_the_old_values(shop):
    shop.env("set", *CHANGES, "CRASH=1", fails=True)
    shop.trigger()
    shop.wait_for_run()
    shop.check(OLD, OLD_VIEW)


@pytest.mark.soak
def test_a_restore_and_a_clone_have_the_variables_of_their_backup(shop):
    (shop.folder / "passphrase").write_text(PASSWORD)
    (shop.folder / "target").mkdir()
    shop.admin("backup", "init", shop.folder / "target", "--passphrase-file", shop.folder / "passphrase")
    shop.admin("backup", "run", shop.name)
    shop.env("set", *CHANGES)
    shop.run("backup", "restore", shop.name, "--yes")
    shop.check(OLD, OLD_VIEW)
    shop.admin("stack", "clone", shop.name, f"{shop.name}-copy")
    shop.run("env", "set", "OTHER=copy", "-n", f"{shop.name}-copy")
    assert (shop.read("OTHER"), shop.read_values()) == (["copy"], OLD)


@pytest.mark.soak
def test_a_failed_push_does_not_revert_a_concurrent_variable_change(shop):
    with hold_run(shop, CRASH="1"):
        shop.env("set", *CHANGES, "-d")
    shop.wait_for_run("failed")
    statuses = [each["status"] for each in shop.request("GET", f"/stacks/{shop.name}/deploys")["deploys"]]
    assert statuses == ["rolled_back", "superseded", "succeeded"]
    shop.trigger()
    shop.wait_for_run()
    shop.check(NEW, NEW_VIEW)


@pytest.mark.soak
def test_a_failed_run_keeps_the_variables_of_its_flags(shop):
    shop.run("secret", "create", "next", "-", "-n", shop.name, stdin="new-named")
    shop.commit(CRASH="1")
    shop.run("stack", "deploy", shop.name, "--variable", "PLAIN=new-plain", "--secret-variable", "NAMED=next", "-d")
    shop.wait_for_run("failed")
    # Every deploy has all variables, and never mixes the new plain one with the old secret.
    shop.env("set", "OTHER=1")
    view = OLD_VIEW | {"variables": {"PLAIN": "new-plain", "OTHER": "1"}, "secret_variables": {"NAMED": "next"}}
    shop.check(OLD | {"PLAIN": "new-plain", "NAMED": "new-named"}, view)


@pytest.mark.soak
@pytest.mark.parametrize("verb", ["unset", "set"])
def test_a_variable_change_during_a_build_is_preserved(shop, verb):
    with hold_run(shop):
        shop.env(verb, *(CHANGES if verb == "set" else NAMES[:3]))
    shop.wait_for_run()
    left = OLD | {"PLAIN": "overridden", "SECRET": "", "NAMED": ""}
    assert (shop.read("VERSION"), shop.read_values()) == (["2"], NEW if verb == "set" else left)
    assert shop.get_view() == (NEW_VIEW if verb == "set" else {"variables_secret": "shared"})


@pytest.mark.soak
def test_an_operator_rolls_back_the_owners_commit_after_a_change(shop):
    shop.trigger()
    shop.wait_for_run()
    shop.env("set", *CHANGES)
    shop.run("stack", "rollback", shop.name, "-d")
    shop.wait_for_run()
    assert (shop.read("VERSION"), shop.read_values()) == (["1"], NEW)
    shop.check(NEW, NEW_VIEW)


@pytest.mark.soak
def test_new_values_of_referenced_secrets_are_deployed_and_a_detached_stack_keeps_them(shop):
    for name, value in (("named", "new-named"), ("shared", "SHARED=new-shared")):
        shop.run("secret", "update", name, "-", "-n", shop.name, stdin=value)
    shop.trigger()
    shop.wait_for_run()
    values = OLD | {"NAMED": "new-named", "SHARED": "new-shared"}
    shop.check(values, OLD_VIEW)
    shop.run("stack", "detach", shop.name)
    shop.env("set", "OTHER=detached")
    assert (shop.read("OTHER"), shop.read_values()) == (["detached"], values)


@pytest.mark.soak
@pytest.mark.parametrize("is_overridden", [False, True], ids=["rotated", "rotated and overridden"])
@pytest.mark.parametrize("command", ["rollback", "stack rollback --exact"])
def test_a_rollback_restores_the_values_that_the_referenced_secrets_had(shop, is_overridden, command):
    def deploy_secrets(named, shared):
        for name, value in (("named", named), ("shared", shared)):
            shop.run("secret", "update", name, "-", "-n", shop.name, stdin=value)
        shop.trigger()
        shop.wait_for_run()

    # A short value is rendered as text, not as a reference.
    deploy_secrets("old-named", "SHARED=old-shared\nOTHER=123")
    deploy_secrets("new-named", "SHARED=new-shared\nOTHER=456")
    if is_overridden:
        shop.env("set", "NAMED=newest-named", "SHARED=newest-shared")
    for target in (2, 4 + is_overridden):  # The second target is the first rollback.
        shop.run(*command.split(), shop.name, "--to", str(target))
        assert (shop.read_values(), shop.read("OTHER")) == (OLD, ["123"])
        assert "named" in str(shop.request("GET", f"/stacks/{shop.name}")["unapplied"])
        deploy_secrets("new-named", "SHARED=new-shared\nOTHER=456")
        assert shop.read("NAMED", "OTHER") == ["new-named", "456"]

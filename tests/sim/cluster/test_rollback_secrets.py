"""Tests every kind of secret in every kind of rollback, with and without --keep-secrets, as a tenant's operator."""

import json
import re
from pathlib import Path

import pytest

from tests.sim.cluster import test_added_databases as databases
from tests.sim.cluster.test_added_databases import git as git
from tests.sim.cluster.test_added_databases import shop as shop
from tests.sim.cluster.test_stack_settings import BOX, STARTS, read_environment, serve
from tests.support.sops import FILES, KEY, encrypt
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
soak = pytest.mark.soak
cluster = databases.cluster
KEEP = "--keep-secrets"
LABELS = {
    "STACK": "STACK",
    "SERVICE": "SERVICE of web",
    "PROMOTED": "PROMOTED",
    "BUILD": "BUILD",
    "IDLE": "IDLE",
    "NAMED": "NAMED",
    "SHARED": "SHARED",
    "SOPS": "SOPS (SOPS)",
    "file": "secret file",
    "external": "secret external",
    "derived": "secret derived",
    "renamed": "secret renamed-1",
}
"""Each secret that is rotated, by its variable or file in the container, and the name that a rollback gives it.

`PROMOTED` was a plain variable at first, only the earlier code uses `IDLE`, `derived` is a file with the value of a
secret variable, and `renamed` is rotated as in Docker Swarm, by mounting another secret in its place.
"""
OF_FILES = {"SOPS", "file", "renamed"}
OF_GIT = {"NAMED", "SHARED"}


@pytest.fixture(autouse=True)
def _record_secret_files(monkeypatch):
    async def serve_with_files(process):
        sources = (Path(each.source) for each in process.spec.mounts if each.target.startswith("/run/secrets"))
        files = [file for each in sources for file in (each.iterdir() if each.is_dir() else [each]) if file.is_file()]
        STARTS.append(("files", read_environment(process) | {file.name: file.read_text() for file in files}))
        return await serve(process)

    monkeypatch.setattr(databases, "serve", serve_with_files)
    monkeypatch.setenv("SOPS_AGE_KEY_FILE", KEY["SOPS_AGE_KEY_FILE"])


class Project:
    """Version 1 has the old secrets. Version 2 has the new ones, gains `ADDED` and loses `REMOVED`."""

    def __init__(self, shop, git=None, *, has_sops=False):
        self.shop, self.git = shop, git
        self.names = LABELS.keys() - (set() if git else OF_GIT) - (set() if has_sops else {"SOPS"})

    def secret(self, verb, name, value):
        self.shop.run("secret", verb, name, "-", "-n", self.shop.name, stdin=value)

    def write_secrets(self, verb, age):
        self.secret(verb, "external", f"{age}-external")
        self.secret(verb, "named", f"{age}-NAMED")
        self.secret(verb, "shared", f"SHARED={age}-SHARED")
        values = [f"{name}={age}-{name}" for name in ("STACK", "BUILD", "IDLE", "derived")]
        self.shop.env("set", "--secret", *values)
        self.shop.env("set", "--secret" if age == "new" else "--no-secret", f"PROMOTED={age}-PROMOTED")
        self.shop.env("set", "--secret", "--service", "web", f"SERVICE={age}-SERVICE")

    def deploy(self, version):
        age, generation, shop = "old" if version == 1 else "new", min(version, 2), self.shop
        used = {"STACK", "PROMOTED", "BUILD", "ADDED", "REMOVED", "PLAIN", "OTHER", *(self.names & {*OF_GIT, "SOPS"})}
        environment = {name: f"${{{name}:-}}" for name in sorted(used | ({"IDLE"} if version != 2 else set()))}
        mounts = ["file", "external", "derived", {"source": f"renamed-{generation}", "target": "renamed"}]
        web = BOX | {"command": ["serve", "web"], "environment": environment | {"VERSION": str(version)}}
        secrets = {"file": {"file": "file"}, "external": {"external": True}, "derived": {"environment": "derived"}}
        secrets[f"renamed-{generation}"] = {"file": "renamed"}
        files = {name: f"{age}-{name}" for name in ("file", "renamed")}
        files["compose.yaml"] = json.dumps({"services": {"web": web | {"secrets": mounts}}, "secrets": secrets})
        if "SOPS" in self.names:
            files[".env"] = encrypt(shop.folder / ".env", f"SOPS={age}-SOPS\n".encode()).read_text()
        if self.git:
            flags = ["--secret-variable", "NAMED=named", "--variables-secret", "shared"]
            shop.push(self.git, *flags, "--secret-variable", "SOPS_AGE_KEY=age-key", files=files)
            return
        for name, text in files.items():
            (shop.folder / name).write_text(text)
        shop.run("stack", "deploy", shop.name, "-f", shop.file)

    def deploy_and_rotate(self):
        """Return the number of the deploy of version 1."""
        shop = self.shop
        self.secret("create", "age-key", (FILES / "key.txt").read_text())
        self.write_secrets("create", "old")
        shop.env("set", "--secret", "REMOVED=old-REMOVED")
        shop.env("set", "PLAIN=old")
        shop.env("set", "--build", "--secret", "BUILD=old-BUILD")
        self.deploy(1)
        self.check(1, old=self.names, REMOVED="old-REMOVED")
        first = shop.request("GET", f"/stacks/{shop.name}")["last_deploy"]["number"]
        self.deploy(2)
        self.rotate()
        return first

    def rotate(self):
        self.write_secrets("update", "new")
        self.shop.env("set", "--build", "--secret", "ADDED=new-ADDED")
        self.shop.env("unset", "REMOVED")

    def check(self, version, old=(), **others):
        expected = {name: f"{'old' if name in old else 'new'}-{name}" for name in self.names}
        expected |= {"VERSION": str(version)} | others
        assert dict(zip(expected, self.shop.read(*expected, service="files"), strict=True)) == expected


def list_named(output):
    found = re.search(r"these secrets return to an earlier value: (.*); --keep-secrets", output)
    assert not re.search(r"(old|new)-\w", output), output
    return set(found[1].split(", ")) if found else set()


SOURCES = [
    pytest.param(False, False, id="files"),
    pytest.param(False, True, id="sops", marks=pytest.mark.sops),
    pytest.param(True, True, id="git", marks=[soak, pytest.mark.sops]),
]


@pytest.mark.parametrize(("is_git", "has_sops"), SOURCES)
@pytest.mark.parametrize(
    "way", ["rollback", *(pytest.param(each, marks=soak) for each in ("rollback --to", "stack rollback --to"))]
)
def test_the_keep_secrets_flag_keeps_every_secret(shop, git, way, is_git, has_sops):
    project = Project(shop, git if is_git else None, has_sops=has_sops)
    first = project.deploy_and_rotate()
    output = shop.run(*way.removesuffix(" --to").split(), shop.name, KEEP, *["--to", first] * ("--to" in way))
    assert (list_named(output), "stay unset: REMOVED" in output) == (set(), True), output
    kept = {"ADDED": "new-ADDED", "REMOVED": ""}
    project.check(1, **kept)
    assert sorted(shop.request("GET", f"/stacks/{shop.name}/settings")["build"]["secrets"]) == ["ADDED", "BUILD"]
    assert [each for each in shop.request("GET", f"/stacks/{shop.name}")["unapplied"] if each["kind"] != "commit"] == []
    shop.env("set", "OTHER=changed")
    project.check(1, OTHER="changed", **kept)
    project.deploy(3)
    project.check(3, **kept)


@pytest.mark.parametrize(("is_git", "has_sops"), SOURCES)
def test_without_keep_secrets_every_secret_is_rolled_back_and_listed(shop, git, is_git, has_sops):
    project = Project(shop, git if is_git else None, has_sops=has_sops)
    first = project.deploy_and_rotate()
    labels = {LABELS[name] for name in project.names} | {"REMOVED", "derived"}
    for flags in (["--dry-run"], []):
        assert list_named(shop.run("rollback", shop.name, "--to", first, *flags)) == labels
    project.check(1, old=project.names, ADDED="", REMOVED="old-REMOVED")
    project.deploy(3)
    project.check(3, old=project.names - OF_FILES - OF_GIT - {"external"}, ADDED="", REMOVED="old-REMOVED")


@pytest.mark.sops
@pytest.mark.parametrize("is_git", [False, pytest.param(True, marks=soak)], ids=["files", "git"])
@pytest.mark.parametrize("flags", [[KEEP], pytest.param([], marks=soak)], ids=["kept", "reverted"])
def test_stack_rollback_keeps_or_lists_the_secrets_in_the_files(shop, git, is_git, flags):
    project = Project(shop, git if is_git else None, has_sops=True)
    project.secret("create", "age-key", (FILES / "key.txt").read_text())
    project.write_secrets("create", "new")
    project.deploy(1)
    project.deploy(2)
    old = set() if flags else OF_FILES
    output = shop.run("stack", "rollback", shop.name, *flags, *["-d"] * (not flags))
    wait_until(lambda: shop.read("VERSION") == ["1"], 3000, "the earlier version", poll_s=5)
    shop.run("stack", "wait", shop.name)
    assert list_named(output) == {LABELS[name] for name in old}
    project.check(1, old=old)
    shop.env("set", "OTHER=changed")
    project.check(1, old=old, OTHER="changed")
    if flags:
        # The dashboard's editor deploys the stored files, with the decrypted values that are stored beside them.
        files = shop.request("GET", f"/stacks/{shop.name}/file")
        read = shop.request("POST", f"/stacks/{shop.name}/compose", files)
        shop.request("PUT", f"/stacks/{shop.name}", {"compose": read["compose"], "source": read["source"]})
        shop.run("stack", "wait", shop.name)
        assert shop.read("SOPS") == ["new-SOPS"]


@soak
def test_an_earlier_config_file_and_a_cron_job_get_the_current_secret(shop):
    def deploy(version):
        shop.write(version, configs=[{"source": "conf", "target": "/run/secrets/conf"}])
        configs = {"conf": {"content": f"version {version}: ${{KEY}}"}}
        shop.file.write_text(json.dumps(json.loads(shop.file.read_text()) | {"configs": configs}))
        shop.run("stack", "deploy", shop.name, "-f", shop.file)

    shop.env("set", "--secret", "KEY=old-key")
    deploy(1)
    shop.run("set", "tick", "-n", shop.name, "--extends", "web", "--schedule", "@yearly", "--", "migrate", "tick")
    deploy(2)
    shop.env("set", "--secret", "KEY=new-key")
    shop.run("rollback", shop.name, KEEP)
    assert shop.read("VERSION", "KEY", "conf", service="files") == ["1", "new-key", "version 1: new-key"]
    STARTS.clear()
    shop.run("job", "run", "tick", "-n", shop.name)
    wait_until(lambda: STARTS, 60, "the job's run")
    assert shop.read("VERSION", "KEY", service="migrate") == ["1", "new-key"]


@soak
def test_a_secret_of_manifests_from_git_is_kept(shop, git):
    for version in (1, 2):
        key = {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "key"}}}
        container = {"name": "web", "image": BOX["image"], "imagePullPolicy": "Never", "command": ["serve", "web"]}
        container["env"] = [{"name": "VERSION", "value": str(version)}, key]
        web = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}}
        web["spec"] = {"template": {"spec": {"containers": [container]}}}
        keys = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "keys"},
            "stringData": {"key": f"k{version}"},
        }
        shop.push(git, "--type", "kubernetes", files={"web.yaml": json.dumps(web), "keys.yaml": json.dumps(keys)})
    assert list_named(shop.run("rollback", shop.name, "--dry-run")) == {"secret keys.key"}
    shop.run("rollback", shop.name, KEEP)
    assert shop.read("VERSION", "KEY") == ["1", "k2"]


def test_a_queued_rollback_keeps_the_secrets(shop):
    shop.env("set", "--secret", "KEY=old-key")
    shop.deploy(1)
    shop.write(2)
    shop.file.write_text(shop.file.read_text().replace('["migrate", "2"]', '["migrate", "${KEY}"]'))
    shop.run("stack", "deploy", shop.name, "-f", shop.file)
    STARTS.clear()
    shop.env("set", "--secret", "KEY=new-key", "GREETING=new-greeting", "-d")
    wait_until(lambda: STARTS, 60, "the migration", poll_s=0.05)
    number = shop.request("POST", f"/stacks/{shop.name}/revert", {"keep_secrets": True})["deploy"]
    assert shop.request("GET", f"/stacks/{shop.name}/deploys/{number}")["status"] == "queued"
    shop.run("stack", "wait", shop.name)
    assert shop.read("KEY") == ["new-key"]
    shop.deploy(3)
    assert shop.read("VERSION", "KEY") == ["3", "new-key"]


@soak
@pytest.mark.parametrize("flags", [[KEEP], []], ids=["kept", "reverted"])
def test_a_database_keeps_its_password_with_or_without_keep_secrets(shop, flags):
    shop.database("add", "mariadb")
    shop.deploy(1)
    shop.deploy(2)
    shop.database("password", "mariadb")
    (url,) = shop.read("DATABASE_URL")
    assert list_named(shop.run("rollback", shop.name, "--to", 2, *flags)) == set()
    assert shop.read("VERSION", "DATABASE_URL") == ["1", url]
    shop.env("set", "GREETING=hi")
    shop.deploy(3)
    assert shop.read("VERSION", "DATABASE_URL") == ["3", url]


def test_keep_secrets_is_refused_where_it_cannot_apply(shop, monkeypatch):
    shop.env("set", "--secret", "NEEDED=old-value")
    shop.deploy(1, environment={"NEEDED": "${NEEDED:?}"})
    shop.deploy(2)
    shop.env("unset", "NEEDED")
    assert "cannot be deployed with the current secrets" in shop.run("rollback", shop.name, KEEP, fails=True)
    assert "is for stacks" in shop.run("rollback", f"{shop.name}/web", KEEP, fails=True)
    assert "--with-data" in shop.run("stack", "rollback", shop.name, KEEP, "--with-data", fails=True)
    assert "keep_secrets" in shop.request(
        "POST", f"/stacks/{shop.name}/revert", {"keep_secrets": True, "failed": []}, 400
    )
    shop.env("set", "--secret", "NEEDED=new-value")
    with monkeypatch.context() as patch:
        patch.setattr("api.stacks.settings.rollback.KEPT_SECRETS", 1000)
        for command in ("rollback", "stack rollback"):
            assert "all of its nodes are upgraded" in shop.run(*command.split(), shop.name, KEEP, fails=True)
    shop.run("rollback", shop.name, KEEP)
    assert shop.read("NEEDED") == ["new-value"]


def test_a_rollback_plan_omits_removed_secrets_and_skips_database_only_deploys(shop):
    shop.database("add", "mariadb")
    shop.deploy(1, name="first")
    shop.write(2)
    shop.run("stack", "deploy", shop.name, "-f", shop.file, "--prune")
    shop.run("set", "web", "-n", shop.name, "--domain", f"{shop.domain}=80", "--volume", "uploads:/uploads")
    shop.run("set", "worker", "-n", shop.name, "--extends", "web", "--", "serve", "worker")
    entries = shop.request("GET", f"/stacks/{shop.name}/history")["entries"]
    assert [each["deploy"] for each in entries if each["can_roll_back"]] == [4, 3, 2]
    for command in ("rollback", "stack rollback"):
        assert "had only databases" in shop.run(*command.split(), shop.name, "--to", 1, fails=True)

    plans = [shop.request("POST", f"/stacks/{shop.name}/undo", {"deploy": each, "dry_run": True}) for each in (2, 3)]
    database = "database mariadb, with its data and password"
    assert ("delete worker" in plans[0]["changes"], plans[0]["keeps"]) == (True, [database])
    kept = [database, "service worker", "volume uploads at /uploads in web", f"domain {shop.domain}"]
    assert plans[1]["keeps"] == kept


@pytest.mark.soak_after(1)
@pytest.mark.parametrize("way", ["rollback", "stack rollback", "automatic", f"rollback {KEEP}"])
def test_a_cron_job_follows_a_rollback_of_its_files(shop, way):
    """`shared` and `conf` are also mounted by an app, and `own` only by the job."""

    def deploy(version, *, fails=False):
        mounts = {"secrets": ["shared"], "configs": [{"source": "conf", "target": "/run/secrets/conf"}]}
        web = BOX | mounts | {"command": ["serve", "web"], "environment": {"CRASH": "1" * fails, "V": str(version)}}
        tick = BOX | mounts | {"command": ["serve", "tick"], "secrets": ["shared", "own"], "restart": "no"}
        tick["x-hivemind"] = {"schedule": "@yearly", "concurrency_policy": "replace"}
        project = {"services": {"web": web, "tick": tick}, "configs": {"conf": {"content": f"conf-{version}"}}}
        project["secrets"] = {name: {"file": name} for name in ("shared", "own")}
        for name in project["secrets"]:
            (shop.folder / name).write_text(f"{name}-{version}")
        shop.file.write_text(json.dumps(project))
        return shop.run("stack", "deploy", shop.name, "-f", shop.file, fails=fails)

    def read_next_run():
        STARTS.clear()
        shop.run("job", "run", "tick", "-n", shop.name)
        wait_until(lambda: any(name == "tick" for name, _ in STARTS), 60, "the job's run")
        assert KEEP in way or shop.request("GET", f"/stacks/{shop.name}")["manual_changes"] == []
        return shop.read("shared", "own", "conf", service="files")

    deploy(1)
    output = deploy(2, fails=way == "automatic")
    if way != "automatic":
        output = shop.run(*way.split(), shop.name)
        assert list_named(output) == (set() if KEEP in way else {"secret shared", "secret own"})
    expected = ["shared-2", "own-2", "conf-1"] if KEEP in way else ["shared-1", "own-1", "conf-1"]
    assert read_next_run() == expected
    shop.env("set", "--service", "tick", "OTHER=changed")
    assert read_next_run() == expected
    shop.run("secret", "update", "own", "-", "-n", shop.name, stdin="rotated")
    shop.env("set", "--service", "tick", "OTHER=again")
    assert read_next_run() == [expected[0], "rotated", "conf-1"]
    deploy(2)
    assert read_next_run() == ["shared-2", "own-2", "conf-2"]

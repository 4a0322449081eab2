"""Records a one-node cluster of a release on a Docker host: its data directory, API responses and backup repository.

The git stack `forum` and the folder stack `kiosk` both have every kind of setting. The repository has a built image and
real PostgreSQL WAL for `forum`, and a Redis dump, a project folder, a host path and a pin for `kiosk`.
mounted_folders.py, rolled_back_migrations.py and deleted_tenants.py add further stacks.
"""

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.copied_databases import remove_pools
from tests.e2e.lab_cluster import LabCluster, LabNode
from tests.lab.lab import Lab
from tests.stored import NAME, PASSWORD, deleted_tenants, mounted_folders, pack_data_dir, rolled_back_migrations
from tests.stored.stack_history import name_repository, pack_repository
from tests.support.git_server import GitServer
from tests.support.postgres_images import make_archive, name_image
from tests.support.program_images import REDIS_IMAGE, redis_archive
from tests.support.stack_site import Site, write_files
from tests.support.waiting import wait_until

STACKS = ("forum", "kiosk")
OTHER_STACKS = (mounted_folders.STACK, *rolled_back_migrations.STACKS)
POSTGRES_MAJOR = 15
LAST_ROW = "only in the WAL"
CACHED = "only in the dump"
SECRETS = {"STACK_TOKEN": "the stack's token", "SERVICE_TOKEN": "the service's token"}
_WAIT_S = 400
_IDLE = {"image": "busybox:local", "command": ["sleep", "100000"], "stop_signal": "SIGKILL"}


def describe_project(stack: str) -> dict[str, Any]:
    """Return a compose project whose service `web` has values that the settings override."""
    variables = {"TITLE": "${TITLE:-none}", "STACK_TOKEN": "${STACK_TOKEN:-none}"}
    web = {
        **_IDLE,
        "command": ["sh", "-c", "httpd -p 81; exec httpd -f"],
        "restart": "always",
        "environment": variables | {"MODE": "from the file", "DATA_URL": "from the file"},
        "expose": [80],
        "mem_limit": "64m",
        "x-hivemind": {"routes": [{"domain": f"{stack}.internal", "port": 80, "tls": "off"}]},
    }
    return {"services": {"web": web}}


def describe_settings(stack: str, engine: str, image: str) -> dict[str, Any]:
    """Return a change with every kind of setting."""
    secret = {name: {"value": value, "secret": True} for name, value in SECRETS.items()}
    web = {
        "variables": {"MODE": "from the settings", "SERVICE_TOKEN": secret["SERVICE_TOKEN"]},
        "routes": [
            {"domain": f"{stack}.internal", "port": 80, "tls": "off", "allow_from": ["10.0.0.0/8"]},
            {"domain": f"admin.{stack}.internal", "port": 81, "tls": "off"},
        ],
        "resources": {"memory_limit": "96M", "cpu": 0.01},
        "replicas": 2,
    }
    services = {
        "web": web,
        "added": {"spec": {"name": "added", **_IDLE}},
        "db": {"database": {"engine": engine, "image": image, "variable": "DATA_URL", "services": ["web"]}},
        "removed": {"database": {"engine": "redis", "image": REDIS_IMAGE, "services": ["web"]}},
    }
    return {"variables": {"TITLE": "Grüße 😀", "STACK_TOKEN": secret["STACK_TOKEN"]}, "services": services}


class _Cluster(LabCluster):
    def make_node(self, number: int, address: str, argv: Sequence[str]) -> LabNode:
        return LabNode(self.lab.host(number), number, NAME, self.data_dir, argv)


class Stacks:
    """Deploys and backs up the stacks."""

    def __init__(self, site: Site, folder: Path) -> None:
        self.site = site
        self._folder = folder

    def create(self) -> None:
        self._deploy_folder()
        self._deploy_repository()
        self.change("kiosk", describe_settings("kiosk", "redis", REDIS_IMAGE))
        self.change("forum", describe_settings("forum", "postgres", name_image(POSTGRES_MAJOR)))
        for stack in STACKS:
            self.change(stack, {"services": {"removed": {"spec": None}}})
            self._set_fields(stack)
        mounted_folders.create(self.run, self._folder)
        rolled_back_migrations.create(self.run, self._folder)
        deleted_tenants.create(self.run, self._folder, name_image(POSTGRES_MAJOR))
        self._back_up()
        deleted_tenants.delete(self.run)

    def run(self, *words: str, status: int = 0) -> str:
        done = self.site.cluster.cli(1, *words, timeout_s=_WAIT_S)
        assert done.returncode == status, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def _deploy_folder(self) -> None:
        project = describe_project("kiosk") | {"volumes": {"cache": {"external": True}}}
        mounts = ["./pages:/pages", f"{self._folder}/media:/media"]
        project["services"]["files"] = {**_IDLE, "restart": "always", "volumes": mounts}
        project["services"]["cache"] = {"image": REDIS_IMAGE, "restart": "always", "volumes": ["cache:/data"]}
        files = {"kiosk/pages/index": "Grüße", "kiosk/pages/excluded.tmp": "", "media/photo": "on the host"}
        write_files(self._folder, {"kiosk/compose.yaml": json.dumps(project), **files})
        self.site.ask("POST", "/volumes/create", {"name": "cache", "namespace": "kiosk", "pooled": False})
        self.run("stack", "deploy", "kiosk", "--file", str(self._folder / "kiosk/compose.yaml"))

    def _deploy_repository(self) -> None:
        project = describe_project("forum")
        web = project["services"]["web"]
        dockerfile = f"FROM {web.pop('image')}\nCOPY Dockerfile /built\n"
        web["build"] = "."
        self.site.follow("forum", variables={"TITLE": "from the git stack"})
        self.site.deploy("forum", {"forum/compose.yaml": json.dumps(project), "forum/Dockerfile": dockerfile})

    def change(self, stack: str, body: dict[str, Any]) -> None:
        def read_deploy() -> Any:
            return self.site.ask("GET", f"/stacks/{stack}/deploys")["deploys"][0]

        self.site.ask("PATCH", f"/stacks/{stack}/settings", body)
        wait_until(lambda: read_deploy()["finished_at"], _WAIT_S, lambda: str(read_deploy()), poll_s=1)
        assert read_deploy()["status"] == "succeeded", read_deploy()

    def _set_fields(self, stack: str) -> None:
        """Save the kinds of settings that came with version 0.8.0."""
        self.run("set", "web", "-n", stack, "--health-http", "/etc/hostname", "--field", "labels.tier=front")
        self.run("set", "worker", "-n", stack, "--extends", "web", "--volume", "spool:/spool", "--", "sleep", "100000")
        self.run("set", "cleanup", "-n", stack, "--extends", "web", "--schedule", "0 4 1 7 *", "--", "true")
        self.run("env", "set", "-n", stack, "--service", "worker", "--expand", "DATA_HOST=${HIVEMIND_DB_DB_HOST}")

    def _back_up(self) -> None:
        (self._folder / "repository").mkdir()
        self.run("exec", "kiosk/cache", "--", "redis-cli", "set", "key", CACHED)
        # The databases' images would add 50 MB. A database is dumped if it does not fit into the freeze.
        self.run("backup", "set", "forum", "--no-images")
        selection = ("--include", str(self._folder / "media"), "--exclude", "pages:*.tmp")
        self.run("backup", "set", "kiosk", "--no-images", "--max-freeze", "1ms", *selection)
        others = (*OTHER_STACKS, deleted_tenants.REUSED)
        for stack in others:
            self.run("backup", "set", stack, "--no-images")
        self.run("backup", "set", mounted_folders.STACK, "--include", str(self._folder / "originals"))
        self.run("backup", "init", *name_repository(self._folder))
        self.run("backup", "run", *STACKS, *others)
        self.run("backup", "pin", "kiosk", self.site.ask("GET", "/backups/stacks/kiosk")["last_good_point"])
        self.run("backup", "run", *STACKS)
        self.run("exec", "forum/db", "--", "psql", "-U", "postgres", "-c", f"CREATE TABLE t AS SELECT '{LAST_ROW}'")
        written_s = time.time()

        def list_ranges(stack: str, database: str) -> Any:
            return self.site.ask("GET", f"/databases/{database}/restore-ranges?namespace={stack}")["ranges"]

        def is_archived() -> bool:
            ranges = list_ranges("forum", "db")
            return any(datetime.fromisoformat(each["last"]).timestamp() > written_s + 1 for each in ranges)

        wait_until(is_archived, _WAIT_S, "the upload of the WAL", poll_s=2)
        wait_until(lambda: list_ranges(deleted_tenants.REUSED, "postgres"), _WAIT_S, "the tenant's WAL", poll_s=2)


@contextmanager
def open_stacks(program: Sequence[str], scratch: Path) -> Iterator[Stacks]:
    """Start `program` on a new host, and deploy and back up the stacks."""
    with ExitStack() as stack:
        stack.callback(remove_pools, scratch / "cluster")
        lab = stack.enter_context(Lab(1))
        for archive in (make_archive(POSTGRES_MAJOR), redis_archive()):
            lab.host(1).engine.load_image(archive)
        git = stack.enter_context(GitServer(scratch, address=lab.place.observer))
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("GIT_SSL_CAINFO", str(git.certificate))
        cluster = _Cluster(lab, data_dir=scratch / "cluster", program=program)
        cluster.admin_password = PASSWORD
        (cluster.data_dir / "admin-password").write_text(PASSWORD)
        stack.enter_context(cluster)
        site = Site(cluster, stack.enter_context(cluster.client(1, timeout_s=120)), git)
        (stacks := Stacks(site, scratch)).create()
        yield stacks


def record(program: Sequence[str], scratch: Path, folder: Path) -> None:
    """Write the site that `program` creates to `folder`."""
    folder.mkdir(exist_ok=True)
    with open_stacks(program, scratch) as stacks:
        site, cluster = stacks.site, stacks.site.cluster
        parts = ("settings", "variables", "deploys", "file")
        paths = [f"/stacks/{name}/{part}" for name in (*STACKS, *OTHER_STACKS) for part in parts]
        paths += ["/tenants", f"/deployments?namespace={deleted_tenants.REUSED}"]
        paths += [f"/volumes?namespace={name}" for name in (mounted_folders.STACK, deleted_tenants.ABANDONED)]
        answers = {path: site.ask("GET", path) for path in paths}
        assert cluster.node(1).sigterm() == 0
    (folder / "answers.json").write_text(json.dumps(answers, indent=1, ensure_ascii=False) + "\n")
    pack_data_dir(program, cluster.node(1).data_dir, folder)
    pack_repository(scratch, folder)

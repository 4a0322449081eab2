"""Creates the stack `diary` with the command line of a release: its deploys, recovery points, a restore and a clone."""

import json
import tarfile
from pathlib import Path

from tests.support.archives import pack_texts, unpack
from tests.support.cluster import Cluster

FILE = "repository.tar.xz"
PASSPHRASE = "a long passphrase, Grüße"
SECRET = "the diary's password"
VERSIONS = {"first": {"day 1": "Grüße 😀"}, "second": {"day 1": "Grüße 😀", "day 2": "0123456789" * 50_000}}
"""The versions that have a recovery point, in order, with the files of the volume `pages` in it."""
REJECTED = "third"
"""The version whose migration fails after the last recovery point."""


def unpack_repository(release: Path, folder: Path) -> tuple[str, ...]:
    """Unpack the release's repository below `folder`, and return the arguments that open it."""
    with tarfile.open(release / FILE) as archive:
        unpack(archive, folder)
    return name_repository(folder)


def pack_repository(folder: Path, release: Path) -> None:
    with tarfile.open(release / FILE, "w:xz") as archive:
        archive.add(folder / "repository", "repository")


def name_repository(folder: Path) -> tuple[str, ...]:
    (folder / "passphrase").write_text(PASSPHRASE)
    return str(folder / "repository"), "--passphrase-file", str(folder / "passphrase")


class StackHistory:
    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self._cluster = cluster
        self._folder = folder

    def create(self) -> None:
        (self._folder / "repository").mkdir()
        (self._folder / "password").write_text(SECRET)
        self._run("backup", "init", *name_repository(self._folder))
        for version, files in VERSIONS.items():
            self._deploy(version)
            self._run("stack", "stop", "diary")
            self._write(files)
            self._run("stack", "start", "diary")
            self._run("backup", "run", "diary")
        self._run("backup", "restore", "diary")
        # The process engine has no overlay to isolate a clone.
        self._run("node", "label", self._cluster.node(1).name, "hivemind.unguarded=diary-copy")
        self._run("stack", "clone", "diary", "diary-copy")
        self._deploy(REJECTED, status=1)

    def _run(self, *words: str, status: int = 0) -> None:
        done = self._cluster.cli(1, *words, timeout_s=180)
        assert done.returncode == status, f"{words}: {done.stdout}{done.stderr}"

    def _deploy(self, version: str, status: int = 0) -> None:
        common = {"image": "sleep:local", "pull_policy": "never", "environment": {"VERSION": version}}
        writer = {"command": ["sleep", "100000"], "volumes": ["pages:/pages"], "secrets": ["password"]}
        writer |= {"restart": "always", "depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
        services = {"migrate": {**common, "command": ["sh", "-c", f"exit {status}"]}, "writer": {**common, **writer}}
        project = {"services": services, "volumes": {"pages": {}}, "secrets": {"password": {"file": "password"}}}
        (file := self._folder / "compose.yaml").write_text(json.dumps(project))
        self._run("stack", "deploy", "diary", "--file", str(file), status=status)

    def _write(self, files: dict[str, str]) -> None:
        with self._cluster.client(1, timeout_s=120) as client:
            client.put("/api/volumes/pages/restore?namespace=diary", content=pack_texts(files)).raise_for_status()

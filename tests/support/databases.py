"""Real databases with a backup schedule each, on one real daemon and Docker. Test modules import its fixtures."""

import secrets
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from runtime.volumes.backups.dump_format import DumpPacker, unpack_dump
from tests.support.apps import deploy
from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.engine_api import EngineApi
from tests.support.program_images import missing_programs
from tests.support.waiting import wait_until

PASSWORD = "s3 cr$t;#"


@pytest.fixture(scope="module")
def one(docker_host: str, load: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Ends before `load`, so that no container holds its images."""
    if missing := missing_programs():
        pytest.skip(f"not installed: {missing}")
    with Cluster(data_dir=tmp_path_factory.mktemp("one"), nodes=1, runtime="docker", docker_host=docker_host) as made:
        assert command_line(made, 1)("secret", "create", "password", "-", stdin=PASSWORD).exit_code == 0
        yield made


class Database:
    """An app with a volume and a schedule, which all have one name."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster, self.folder, self.name = cluster, folder, f"db{secrets.token_hex(3)}"
        self.run = command_line(cluster, 1)

    def start(self, image: str, path: str, *flags: str, **spec: Any) -> None:
        mounts = {"volumes": [{"name": self.name, "mount_path": path}]}
        secret = {"secrets": [{"name": "password", "target": "/run/password", "mode": "0444"}]}
        self.body = {
            "name": self.name,
            "image": image,
            "pull_policy": "never",
            "replicas": 1,
            **mounts,
            **secret,
            **spec,
        }
        deploy(self.cluster, 1, self.body)
        self.do("create", "--volume", self.name, "--schedule", "@yearly", "--directory", str(self.folder), *flags)

    def lose_data(self, *flags: str) -> None:
        """Replace the app and the volume by new ones, as after the loss of their machine."""
        assert self.run("rm", self.name).exit_code == 0
        wait_until(lambda: self.run("volume", "delete", self.name).exit_code == 0, 60, "the volume's end")
        spec = dict(self.body)
        self.start(spec.pop("image"), spec["volumes"][0]["mount_path"], *flags, **spec)

    def do(self, verb: str, *arguments: str, fails: bool = False) -> str:
        result = self.run("volume", "backup-schedule", verb, self.name, *arguments)
        assert (result.exit_code != 0) == fails, result.output
        return result.output

    def try_shell(self, script: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.cli(1, "exec", self.name, "--", "sh", "-c", script)

    def shell(self, script: str) -> str:
        done = self.try_shell(script)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def wait_for(self, read: Callable[[], str], *expected: str) -> str:
        """Wait until the database answers with one of these results, as after its restart, and return the result."""

        def find() -> str:
            seen[:] = [read()]
            return seen[0] if seen[0] in expected else ""

        seen: list[str] = []
        return wait_until(find, 120, lambda: f"{expected}, not {seen}", errors=(AssertionError,), poll_s=0.5)

    def leave_running(self, script: str) -> None:
        """Its status is 0, because PostgreSQL takes the failure of an orphan for a crash."""
        self.shell(f"({script}; true) </dev/null >/dev/null 2>&1 &")

    def store_changed(self, old: bytes, new: bytes) -> str:
        """Store a changed copy of the only dump, and return its name."""
        (path,) = (self.folder / self.name).iterdir()
        with path.open("rb") as file:
            output = b"".join(unpack_dump(file))
        assert old in output
        changed = path.with_name(f"{self.name}-20200101T000000Z-1.{path.name.partition('.')[2]}")
        changed.write_bytes(DumpPacker("zstd").pack(output.replace(old, new), is_last=True))
        return changed.name


@pytest.fixture
def db(one: Cluster, tmp_path: Path) -> Iterator[Database]:
    made = Database(one, tmp_path)
    yield made
    made.run("rm", made.name)


@pytest.fixture(scope="module")
def load(docker_host: str) -> Iterator[Callable[..., str]]:
    """Loads the image of a function such as `redis_archive` once, under a new name, and returns that."""
    engine, names = EngineApi(docker_host), {}

    def load_once(make: Callable[..., bytes], **options: Any) -> str:
        if make not in names:
            names[make] = f"dumps-{secrets.token_hex(4)}:local"
            engine.load_image(make(names[make], **options))
            assert engine.has_image(names[make])
        return names[make]

    yield load_once
    for name in names.values():
        engine.call("DELETE", f"/images/{name}?force=1")

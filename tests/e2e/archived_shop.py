"""The guide's project `shop` in a lab: PostgreSQL with a WAL archive, an app that depends on it, and a user's shell."""

import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

from tests.e2e.copied_databases import WAIT_S, remove_pools
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.shell import typed
from tests.lab.lab import Lab
from tests.support import forked
from tests.support.cluster import clean_environment
from tests.support.garage import Garage, serve_garage
from tests.support.postgres_images import make_archive, name_image
from tests.support.waiting import wait_until

_COMPOSE = f"""
name: shop
services:
  db:
    image: {name_image(15)}
    environment: {{POSTGRES_PASSWORD: change-me}}
    volumes: ["data:/var/lib/postgresql/data"]
    x-hivemind: {{database: postgres}}
  web:
    image: {name_image(15)}
    depends_on: [db]
    environment: {{PGHOST: db, PGUSER: postgres, PGPASSWORD: change-me}}
    stop_grace_period: 1s
    tmpfs: [/var/lib/postgresql/data]
    # As most applications do, it migrates each database that it finds, so a new one does not stay empty.
    command: [sh, -c, "while :; do psql -qc 'CREATE TABLE IF NOT EXISTS orders (n int)' 2>/dev/null; sleep 5; done"]
volumes:
  data:
    x-hivemind: {{copies: 1, pooled: true}}
"""
_S3 = "--s3-bucket backups --s3-endpoint https://s3.example.com --s3-access-key-id ID --s3-secret-key-file key.txt"


@contextmanager
def open_shop_lab(folder: Path, hosts: int) -> Iterator[tuple[Lab, Garage]]:
    try:
        with Lab(hosts) as lab, serve_garage(folder / "garage", lab.place.observer) as garage:
            for host in lab.hosts:
                host.engine.load_image(make_archive(15))
            yield lab, garage
    finally:
        remove_pools(folder)


def find_commands(text: str) -> list[str]:
    """Return the commands that a message has in backticks."""
    return re.findall(r"`(hivemind [^`]+)`", text)


def read_guide(topic: str, start: str, end: str) -> list[str]:
    """Return the commands of a page from the text `start` up to the text `end`."""
    text = pages([topic])[0].read_text()
    first = text.index(start)
    blocks = re.findall(r"```console\n(.*?)```", text[first : text.index(end, first)], re.DOTALL)
    commands = [command for block in blocks for command, _ in typed(block, "$")]
    assert commands, f"{topic} has no commands after {start!r}"
    return commands


class Shop:
    """Types the commands of one user at the node `door`. Only the address and the key of S3 are filled in."""

    def __init__(self, cluster: LabCluster, garage: Garage, home: Path) -> None:
        self.cluster, self.garage, self.home, self.door = cluster, garage, home, 1
        home.mkdir(exist_ok=True)
        (home / "compose.yaml").write_text(_COMPOSE)
        (home / "key.txt").write_text(garage.secret)
        (home / "passphrase.txt").write_text("correct horse")

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        own = {"https://s3.example.com": self.garage.url, "ID": self.garage.key_id}
        program, *words = (own.get(word, word) for word in shlex.split(command, comments=True))
        assert program == "hivemind", command
        environment = {**clean_environment(), **self.cluster.login_variables(self.door)}
        with chdir(self.home):
            return forked.run_text([*self.cluster.program, *words], environment, timeout_s=600)

    def type(self, command: str, *, fails: bool | None = False) -> str:
        """Return all that the command prints. With `fails` None, any exit status will do."""
        done = self.attempt(command)
        printed = done.stdout + done.stderr
        print(f"{datetime.now():%X} $ {command}\n{printed}", flush=True)
        assert fails in (None, done.returncode != 0), f"{command}: {printed}"
        return printed

    def query(self, text: str, app: str = "db") -> str:
        def ask() -> subprocess.CompletedProcess[str] | None:
            nonlocal problem
            done = self.attempt(
                f"hivemind exec {app} -n shop -- psql -h 127.0.0.1 -U postgres -Atc {shlex.quote(text)}"
            )
            problem = done.stderr
            return done if done.returncode == 0 else None

        problem = ""
        return wait_until(ask, WAIT_S, lambda: f"{text}: {problem}", poll_s=2.0).stdout.strip()

    def count_orders(self, app: str = "db") -> int:
        return int(self.query("SELECT count(*) FROM orders", app))

    def add_orders(self, count: int) -> int:
        """Return the number of all orders."""
        self.query(f"INSERT INTO orders SELECT generate_series(1, {count})")
        return self.count_orders()

    def read(self, path: str) -> dict[str, Any]:
        return self.cluster.get(self.door, path, namespace="shop")

    def list_ranges(self) -> list[dict[str, Any]]:
        return self.read("/databases/db/restore-ranges")["ranges"]

    def map_alerts(self) -> dict[str, str]:
        return {each["kind"]: each["message"] for each in self.cluster.get(self.door, "/alerts")["alerts"]}

    def wait_for(self, condition: Any, what: str, timeout_s: float = WAIT_S) -> Any:
        def describe() -> str:
            return f"{what}: {self.read('/databases/db')}, {self.map_alerts()}"

        return wait_until(condition, timeout_s, describe, poll_s=1.0, errors=NOT_YET)

    def schedule(self, name: str, *options: str) -> None:
        self.type(
            f"hivemind volume backup-schedule create {name} -n shop --volume data --schedule '0 3 1 1 *' --keep-count 7"
            f" {_S3} --passphrase-file passphrase.txt {' '.join(options)}"
        )

    def wait_archived(self) -> None:
        """Wait until each archive has all commits up to now."""
        now_s = time.time()

        def is_archived() -> bool:
            ends = [each["archived_until"] for each in self.read("/databases/db")["archives"]]
            return bool(ends) and all(end and datetime.fromisoformat(end).timestamp() > now_s for end in ends)

        self.wait_for(is_archived, "the archive")

"""A stack in the site of `copied_databases`: a managed PostgreSQL, and a connected application that depends on it.

The database `db` has the layout of the official image. The application `web` holds a session and reconnects. It only
reads, so that tests decide when the server is idle.
"""

import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

from scripts.drill.database import Database
from scripts.drill.tally import Ack
from tests.e2e.copied_databases import NOT_YET, WAIT_S, Load, Site, open_site
from tests.support.postgres_images import make_archive, name_image
from tests.support.waiting import wait_until

PASSPHRASE = "correct horse"
APPLICATION = "web"
STAY_CONNECTED = r"trap exit INT TERM; while :; do echo 'SELECT 1 \watch 1' | psql -w >/dev/null & wait; sleep 1; done"


@contextmanager
def open_postgres_site(folder: Path, *majors: int, **options: Any) -> Iterator[Site]:
    with open_site(folder, archives=[make_archive(major) for major in majors], **options) as site:
        yield site


class Postgres(Database):
    """`fields` are further ones of its app."""

    def __init__(self, site: Site, major: int, port: int, **fields: Any) -> None:
        super().__init__(site.call, image=name_image(major), port=port, is_managed=True)
        self.site = site
        self.data_path = "/var/lib/postgresql" if major >= 18 else "/var/lib/postgresql/data"
        self._fields = fields

    def describe_container(self) -> dict[str, Any]:
        return {**super().describe_container(), "env": {"POSTGRES_INITDB_ARGS": "--data-checksums"}, **self._fields}

    def deploy(self, **volume: Any) -> None:
        super().deploy(**volume)
        application = {
            "name": APPLICATION,
            "image": self._image,
            "command": ["sh", "-c", STAY_CONNECTED],
            "env": {"PGHOST": "db", "PGUSER": "postgres", "PGAPPNAME": APPLICATION, "PGCONNECT_TIMEOUT": "3"},
            "secrets": [{"name": "password", "env": "PGPASSWORD"}],
            "depends_on": [{"app": "db"}],
            "image_volumes": "discard",
        }
        self._create("/deploy", "/apps", application)

    def wait_connected(self) -> None:
        """Wait until the application has a session with the server."""
        sessions = f"SELECT pid FROM pg_stat_activity WHERE application_name = '{APPLICATION}'"
        wait_until(lambda: self.ask(sessions), WAIT_S, lambda: f"the application of {self.describe()}", poll_s=0.5)

    def ask(self, text: str) -> list[str]:
        """Run a query as soon as the server answers."""
        answer = wait_until(
            lambda: [self.query(self.site.address, text)], WAIT_S, self.describe, poll_s=0.3, errors=NOT_YET
        )
        return answer[0]

    def read(self) -> dict[str, Any]:
        return self.call("GET", "/databases/db")

    def read_spec(self) -> dict[str, Any]:
        return self.call("GET", "/apps/db/history")["revisions"][0]["spec"]

    def describe(self) -> str:
        return f"{self.read()}; {self.site.describe(self)}"

    def wait_for(self, **wanted: Any) -> dict[str, Any]:
        """Wait until the database has these fields, and return it."""

        def read() -> dict[str, Any]:
            return found if wanted.items() <= (found := self.read()).items() else {}

        return wait_until(read, WAIT_S, lambda: f"{wanted} in {self.describe()}", poll_s=0.3, errors=NOT_YET)

    def wait_synchronous(self) -> tuple[int, int]:
        """Return the writer and the node that confirms its commits, once a failover would lose none."""
        self.site.wait_protected(self)
        found = self.wait_for(protection="synchronous")
        return self.site.cluster.number_of(found["node_id"]), self.site.cluster.number_of(found["confirmed_by"])

    def list_alerts(self) -> dict[str, str]:
        """Return the messages of the alerts about the namespace by their kinds."""
        alerts = self.site.call("GET", "/alerts")["alerts"]
        return {each["kind"]: each["message"] for each in alerts if each["namespace"] == self.namespace}

    def wait_alert(self, kind: str, *, is_raised: bool = True, timeout_s: float = WAIT_S) -> None:
        def has_come() -> bool:
            return (kind in self.list_alerts()) == is_raised

        wait_until(has_come, timeout_s, lambda: f"{kind} in {self.list_alerts()}", poll_s=0.5, errors=NOT_YET)

    def run(self, app: str, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container of an app."""
        return self.site.cluster.cli(self.site.door, "exec", "-n", self.namespace, app, "--", *command)

    def check_all(self) -> None:
        checked = self.run("db", "pg_amcheck", "-U", "postgres", "--heapallindexed", "--parent-check", "postgres")
        assert (checked.returncode, checked.stdout) == (0, ""), checked.stderr

    # -- archives

    def schedule(self, target: dict[str, Any], **fields: Any) -> None:
        """Back the volume up with a passphrase."""
        body = {"name": f"{self.namespace}/nightly", "volume": "data", "schedule": "0 3 1 1 *", "target": target}
        self.site.call("POST", "/backup-schedules", {**body, "passphrase": PASSPHRASE, **fields})

    def wait_archived(self, at_s: float) -> None:
        """Wait until the target can restore a Unix time."""

        def is_archived() -> bool:
            return any(last_s >= at_s for _, last_s in self.list_ranges())

        wait_until(is_archived, WAIT_S, lambda: f"the archive of {self.describe()}", poll_s=0.5, errors=NOT_YET)

    def list_ranges(self) -> list[tuple[float, float]]:
        ranges = self.call("GET", "/databases/db/restore-ranges")["ranges"]
        return [(_parse(each["first"]), _parse(each["last"])) for each in ranges]

    def restore(self, at_s: float, **fields: Any) -> dict[str, Any]:
        return self.call("POST", "/databases/db/restore", {"to": str(at_s), **fields})

    def query_restored(self, at_s: float, text: str) -> list[str]:
        """Restore a time beside the database, run a query there, and delete the result."""
        name = self.restore(at_s)["name"]

        def ask() -> subprocess.CompletedProcess[str] | None:
            done = self.run(name, "psql", "-U", "postgres", "-Atc", text)
            return done if done.returncode == 0 else None

        rows = wait_until(ask, WAIT_S, lambda: self.site.describe(self), poll_s=0.3).stdout.split()
        self.call("DELETE", f"/apps/{name}")
        wait_until(lambda: self.call("DELETE", f"/volumes/{name}"), WAIT_S, "the deletion", poll_s=0.3, errors=NOT_YET)
        return rows

    def check_restored(self, at_s: float, acks: Iterable[Ack]) -> None:
        """Check that a restore has each row that was acknowledged by that time, and none that was sent later."""
        began_s, acks = time.monotonic(), list(acks)
        stored = set(map(int, self.query_restored(at_s, "SELECT n FROM numbers")))
        due, later = {ack.number for ack in acks if ack.answered_s <= at_s}, [ack for ack in acks if ack.sent_s > at_s]
        print(f"restored {len(stored)} rows in {time.monotonic() - began_s:.1f} s", flush=True)
        assert due
        assert not due - stored
        assert not {ack.number for ack in later} & stored

    # -- upgrades

    def upgrade(self, major: int, **fields: Any) -> dict[str, Any]:
        """Upgrade the database, and return the result."""
        self.call("POST", "/databases/db/upgrade", {"image": name_image(major), **fields})

        def read_result() -> dict[str, Any]:
            return upgrade if (upgrade := self.read()["upgrade"])["finished_at"] else {}

        return wait_until(read_result, 5 * WAIT_S, self.describe, poll_s=0.5)


def start_postgres(site: Site, major: int, *, node: int = 2, copies: int = 2, **fields: Any) -> tuple[Postgres, Load]:
    """Deploy a database, and write to it until the site ends."""
    database = Postgres(site, major, site.take_port(), **fields)
    load = site.start(database, node=node, copies=copies)
    database.wait_connected()
    return database, load


def describe_s3(url: str) -> dict[str, Any]:
    return {"type": "s3", "bucket": "backups", "endpoint": url, "access_key_id": "id", "secret_access_key": "secret"}


def _parse(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()

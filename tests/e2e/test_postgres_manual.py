"""Tests the commands of the manual's PostgreSQL pages on three hosts, and then on three new ones."""

import time
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site
from tests.e2e.managed_postgres import open_postgres_site
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.outside import serve_s3
from tests.hivemind.manual.reader import Reader
from tests.support.postgres_images import name_image, why_missing
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(why_missing(15, 18) is not None, reason=why_missing(15, 18) or ""),
    pytest.mark.timeout(900),
]
_PAGES = {
    page.stem: page for page in (*pages(["postgres"]), *pages(["postgres-recovery"]), *pages(["postgres-upgrades"]))
}
_PSQL = "hivemind exec db -n shop -- psql -U postgres -At -c"
_FILES = "echo secret > key.txt; echo 'correct horse' > passphrase.txt"


class ManualWalkthrough:
    """Follows the pages in pieces, between which a person would wait."""

    def __init__(self, site: Site, home: Path, store: str) -> None:
        home.mkdir()
        self.words = {"postgres:17": name_image(15), "postgres:18": name_image(18)}
        self.words["https://s3.example.com"] = store
        self._site, self._piece = site, home / "postgresql.md"
        self._reader = Reader(site.cluster, home, self.words, own_servers=[store])

    def follow(self, topic: str, start: str, end: str | None = None, given: str = "") -> None:
        """Follow a page from `start` up to `end` or to its end, after the commands `given`."""
        text = _PAGES[topic].read_text()
        first = text.index(start)
        self._piece.write_text(text[first : None if end is None else text.index(end, first)])
        self._reader.follow(self._piece, given)

    def type(self, commands: str) -> None:
        self.follow("postgres", "#", "#", commands)

    def read(self, path: str = "") -> Any:
        return self._site.call("GET", f"/databases/db{path}?namespace=shop")

    def wait_synchronous(self) -> None:
        wait_until(lambda: self.read()["protection"] == "synchronous", WAIT_S, lambda: str(self.read()), poll_s=0.5)

    def wait_range(self, *, is_present: bool, until_s: float = 0.0) -> str:
        """Return the end of the last such range, once it has reached a Unix time."""

        def read_end() -> str:
            ends = [each["last"] for each in self.read("/restore-ranges")["ranges"] if each["is_present"] == is_present]
            return ends[-1] if ends and datetime.fromisoformat(ends[-1]).timestamp() >= until_s else ""

        return wait_until(read_end, WAIT_S, lambda: str(self.read()), poll_s=1.0, errors=NOT_YET)


def test_the_documented_postgres_commands_work(tmp_path: Path) -> None:
    def check_rows(walk: ManualWalkthrough) -> None:
        walk.type(f"[ $({_PSQL} 'SELECT count(*) FROM orders') = 1042 ]")

    with open_postgres_site(tmp_path / "lost", 15, 18) as site, serve_s3(site.cluster.lab.place.observer) as store:
        walk = ManualWalkthrough(site, tmp_path / "home", store)
        walk.follow("postgres", "# PostgreSQL", "## Synchronous replication", _FILES)
        walk.wait_synchronous()
        walk.follow("postgres", "## Synchronous replication", "## Disabling")
        walk.follow("postgres-recovery", "## WAL archiving", "Keep the passphrase")
        walk.wait_range(is_present=True)
        walk.follow("postgres-recovery", "Keep the passphrase", "## Restoring a dropped table")

        walk.type(f"{_PSQL} 'CREATE TABLE orders AS SELECT generate_series(1, 1042) AS n'")
        walk.words["2026-03-01 14:02"] = datetime.now().astimezone().replace(tzinfo=None).isoformat(" ")
        drop = f"{_PSQL} 'DROP TABLE orders'"
        walk.follow("postgres-recovery", "## Restoring a dropped table", "## Recovering from", drop)
        check_rows(walk)
        walk.wait_range(is_present=True, until_s=time.time())

    # All stores of this process have the same objects.
    with (
        open_postgres_site(tmp_path / "new", 15, 18) as site,
        serve_s3(site.cluster.lab.place.observer, keeps_objects=True) as store,
    ):
        walk = ManualWalkthrough(site, tmp_path / "new-home", store)
        walk.follow("postgres", "The examples use", "```console", _FILES)
        walk.follow("postgres-recovery", "## Disaster recovery")
        check_rows(walk)

        walk.wait_synchronous()
        newer = "sed 's#postgres:17#postgres:18#' compose.yaml > newer.yaml"
        walk.type(f"{newer}; hivemind stack diff -f newer.yaml 2>&1 | grep 'hivemind database upgrade db'")
        walk.follow("postgres-upgrades", "## Running an upgrade")
        walk.follow("postgres", "## Disabling", "## Overhead")
        check_rows(walk)
        wait_until(lambda: not site.call("GET", "/databases")["databases"], WAIT_S, "the end of the database")

"""Tests the commands of the data guides, with a real PostgreSQL on one node with Docker and a storage pool."""

import re
import secrets
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.outside import serve_s3
from tests.hivemind.manual.reader import Reader
from tests.support.cluster import Cluster
from tests.support.engine_api import EngineApi
from tests.support.postgres_images import make_archive, name_image, why_missing
from tests.support.program_images import missing_programs, nginx_archive
from tests.support.waiting import wait_until

MISSING = why_missing(15) or missing_programs()
pytestmark = [
    pytest.mark.docker,
    pytest.mark.btrfs,
    pytest.mark.soak,
    pytest.mark.skipif(MISSING is not None, reason=MISSING or ""),
    pytest.mark.timeout(600),
]
UNTYPED = {
    "hivemind stack clone": "tests/applications/test_clones_and_rollbacks.py has the overlay that isolates a clone",
    "hivemind node rm": "tests/e2e/test_bare_machines.py has a lost machine",
    "hivemind stack recover": "tests/e2e/test_partial_loss.py types it after a power cut",
}
PSQL = "hivemind exec db -n shop -- psql -U postgres -At -c"
ORDERS = f"{PSQL} 'CREATE TABLE orders AS SELECT generate_series(1, 1042) AS n'"
HAS_ORDERS = f"[ $({PSQL} 'SELECT count(*) FROM orders') = 1042 ]"
IN_WEB, UPLOADS = "hivemind exec web -n shop -- sh -c", "/usr/share/nginx/html/uploads"
WAIT_S = 60


class GuideWalkthrough:
    """Follows pages in pieces, between which a person would wait."""

    def __init__(self, cluster: Cluster, home: Path, words: dict[str, str]) -> None:
        self.words, self._cluster, self._home = words, cluster, home
        self._reader = Reader(cluster, home, words, untyped=UNTYPED)

    def follow(self, page: Path, start: str = "# ", end: str | None = None, given: str = "") -> None:
        """Follow the text from `start` up to `end`, after the commands `given`."""
        text = page.read_text()
        first = text.index(start)
        piece = text[first : text.index(end, first) if end else None]
        (file := self._home / page.name).write_text(piece)
        self._reader.follow(file, given)

    def type(self, commands: str) -> None:
        (file := self._home / "empty").write_text("")
        self._reader.follow(file, commands)

    def wait_printed(self, pattern: str, *arguments: str) -> None:
        def ask() -> str:
            done = self._cluster.cli(1, *arguments)
            return done.stdout + done.stderr

        wait_until(lambda: re.search(pattern, ask()), WAIT_S, ask, poll_s=0.5)

    def wait_database(self) -> None:
        self.wait_printed("accepting", "exec", "db", "-n", "shop", "--", "pg_isready", "-h", "127.0.0.1")


@pytest.fixture
def walkthrough(docker_host: str, tmp_path: Path) -> Iterator[GuideWalkthrough]:
    engine, web = EngineApi(docker_host), f"guide-{secrets.token_hex(4)}:local"
    if not engine.has_image(name_image(15)):
        engine.load_image(make_archive(15))
    engine.load_image(nginx_archive(web))
    words = {
        "postgres:17": name_image(15),
        "nginx:1.30": web,
        # Others may use the engine.
        "hivemind image prune": "hivemind image prune --dry-run",
    }
    (home := tmp_path / "home").mkdir()
    cluster = Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host)
    with cluster, serve_s3() as words["https://s3.example.com"]:
        yield GuideWalkthrough(cluster, home, words)
    for image in (web, name_image(15)):
        engine.call("DELETE", f"/images/{image}?force=1")


def test_the_data_guides_persist_back_up_and_restore_a_shop(walkthrough: GuideWalkthrough) -> None:
    """Each page goes on with the project of the one before."""
    (keeping,), (backing,), (emergencies,) = pages(["keeping-data"]), pages(["backing-up"]), pages(["emergencies"])
    walkthrough.follow(keeping, end="## Choosing data")
    walkthrough.wait_database()
    walkthrough.follow(keeping, "## Choosing data", "## Synchronous replication", ORDERS)
    walkthrough.wait_printed(r"db +15 +none", "database", "ls", "-n", "shop")
    walkthrough.follow(keeping, "## Synchronous replication")

    walkthrough.follow(
        backing, end="## Restoring", given="echo secret > key.txt; echo 'correct horse' > passphrase.txt"
    )
    walkthrough.wait_printed(r"@policy +present", "database", "info", "db", "-n", "shop")
    walkthrough.type(f"{HAS_ORDERS}; sleep 1")
    walkthrough.words["2026-03-01 14:02"] = datetime.now().isoformat(" ")
    walkthrough.follow(backing, "## Point-in-time", given=f"{PSQL} 'DROP TABLE orders'")
    walkthrough.type(HAS_ORDERS)

    walkthrough.follow(emergencies, given=f"{PSQL} 'DELETE FROM orders WHERE n > 7'")
    walkthrough.wait_database()
    walkthrough.type(f"[ $({PSQL} 'SELECT count(*) FROM orders') = 7 ]")

    # Last, because after a restore `--to latest` asks which history is meant.
    walkthrough.type("hivemind backup run")
    walkthrough.follow(backing, "## Restoring", "The stack keeps serving", f"{IN_WEB} 'touch {UPLOADS}/later'")
    walkthrough.type(f"{IN_WEB} '[ ! -e {UPLOADS}/later ]'")
    walkthrough.type("hivemind backup undo shop && hivemind backup verify")
    walkthrough.type(f"{IN_WEB} '[ -e {UPLOADS}/later ]'")

    walkthrough.type("hivemind backup run")
    (restores,), (clones,) = pages(["restores"]), pages(["clones-and-rollbacks"])
    endpoint = walkthrough.words["https://s3.example.com"]
    walkthrough.words |= {
        "[STACK...]": "shop",
        "2026-03-01 14:00": datetime.now().isoformat(" "),
        "s3://backups/prod --passphrase-file FILE": "s3://backups/hivemind --passphrase-file passphrase.txt"
        f" --s3-endpoint {endpoint} --s3-access-key-id ID --s3-secret-key-file key.txt",
    }
    walkthrough.follow(restores, given=f"{IN_WEB} 'touch {UPLOADS}/last'")
    walkthrough.type(f"{IN_WEB} '[ -e {UPLOADS}/later -a ! -e {UPLOADS}/last ]'")
    walkthrough.follow(clones, given="sed -i 's/^  web:/&\\n    hostname: next/' compose.yaml; hivemind stack deploy")

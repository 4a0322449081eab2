"""Tests recovery of the README's stack after losing one or two of three hosts, using only commands that Hivemind
suggests.
"""

import re
import shlex
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import datetime

import httpx2
import pytest

from tests.applications.test_disaster_recovery import ON_GARAGE, open_bucket, start_backups
from tests.applications.test_settings import NEEDS_DATABASE, follow_readme, make_visitor, open_tenant
from tests.applications.visitor import WAIT_S
from tests.e2e.archived_shop import find_commands
from tests.e2e.copied_databases import NOT_YET, Site
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, *ON_GARAGE]

RECOVER = "hivemind stack recover shop"
ROUTES = """
from pathlib import Path
UPLOADS = Path("/app/uploads")

@app.post("/notes/<key>")
def add(key):
    with (UPLOADS / key).open("w") as file:
        file.write(key)
        file.flush()
        os.fsync(file.fileno())
    with psycopg.connect(URL) as db:
        db.execute("insert into notes values (%s)", [key])
    return key

@app.get("/notes")
def read():
    with psycopg.connect(URL) as db:
        rows = [key for (key,) in db.execute("select body from notes")]
    return {"rows": rows, "uploads": [file.name for file in UPLOADS.iterdir() if file.read_text() == file.name]}
"""


class Shop:
    """The README's stack with backups, its owner, and a visitor who adds notes. A note is a row and an upload.

    Attributes:
        acknowledged: the Unix time of each note's successful response, by key.
    """

    def __init__(self, resources, folder, monkeypatch):
        self.platform, servers = open_tenant(resources, folder, monkeypatch, ["shop"], 3)
        self.cluster, self.site = self.platform.cluster, Site(self.platform.cluster, resources)
        follow_readme(self.platform, servers["shop"], NEEDS_DATABASE | {"app.py": NEEDS_DATABASE["app.py"] + ROUTES})
        start_backups(self.platform, resources.enter_context(open_bucket(self.platform)))
        self.visitor = resources.enter_context(make_visitor(self.platform, "shop.example.com"))
        self.acknowledged = {}

    def type(self, command, *, fails=False):
        """Return all that the command prints. With `fails` None, any exit status will do."""
        done = self.cluster.cli(self.site.door, *shlex.split(command, comments=True)[1:], timeout_s=3 * WAIT_S)
        printed = done.stdout + done.stderr
        print(f"{time.strftime('%X')} $ {command}\n{printed}", flush=True)
        assert fails in (None, done.returncode != 0), printed
        return printed

    @contextmanager
    def keep_writing(self):
        stop = threading.Event()

        def write():
            while not stop.wait(0.1):
                key = str(time.monotonic_ns())
                try:
                    self.visitor.post(f"/notes/{key}", timeout=10).raise_for_status()
                except httpx2.HTTPError:
                    continue
                self.acknowledged[key] = time.time()

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                stop.set()
            writer.result()

    def wait_for_writes(self):
        count = len(self.acknowledged) + 20
        wait_until(lambda: len(self.acknowledged) >= count, WAIT_S, lambda: self.type("hivemind status", fails=None))

    def back_up(self):
        """Return the notes that the backup must have."""
        self.wait_for_writes()
        saved = set(self.acknowledged)
        self.type("hivemind backup run shop")
        return saved

    def find_nodes(self):
        """Return the numbers of the uploads' node, the database's writer and its synchronous standby."""

        def find():
            (database,) = self.site.call("GET", "/databases")["databases"]
            return database["protection"] == "synchronous" and database

        database = wait_until(find, WAIT_S, "the standby", poll_s=2, errors=NOT_YET)
        uploads = self.site.call("GET", "/volumes/uploads?namespace=shop")["node_id"]
        return [self.cluster.number_of(each) for each in (uploads, database["node_id"], database["confirmed_by"])]

    def cut_power(self, numbers):
        self.site.away.update(numbers)
        self.visitor.address = self.site.address
        self.wait_for_writes()
        for number in numbers:
            self.cluster.node(number).host.pause("host")
        for node in map(self.cluster.node, numbers):
            node.host.cut_power(node.data_dir)

    def wait_for_advice(self, text):
        wait_until(lambda: text in self.type("hivemind status", fails=None), WAIT_S, text, poll_s=10)

    def recover_quorum(self):
        """Return the commands that `admin recover` prints."""
        self.wait_for_advice("admin recover")
        survivor = self.cluster.node(self.site.door)
        survivor.sigterm()
        command = ("admin", "recover", "--from", str(survivor.data_dir), "--yes")
        print(printed := survivor.host.exec(*self.cluster.program, *command), flush=True)
        with self.platform.trust_registry():
            survivor.start()
        self.cluster.wait_ready([self.site.door])
        return list(dict.fromkeys(re.findall(r"(?m)^ +(hivemind .*?)(?: +#.*)?$", printed)))

    def follow(self, command):
        if command == RECOVER:
            assert "--yes" in self.type(command, fails=True)
            command += " --yes"
        return self.type(command)

    def replicate_uploads(self):
        def is_replicated():
            return self.site.call("GET", "/volumes/uploads?namespace=shop")["replication"]["ready"] == 3

        self.type("hivemind volume update uploads -n shop --copies 3")
        wait_until(is_replicated, WAIT_S, "the replicas", poll_s=2, errors=NOT_YET)


@pytest.mark.parametrize(
    ("loses_quorum", "source"),
    [(False, "recovery point"), (True, "recovery point"), (True, "the replica")],
    ids=["uploads-node", "two-nodes", "two-nodes-replicated"],
)
def test_no_row_is_lost_and_uploads_are_restored_from_the_newest_source(loses_quorum, source, tmp_path, monkeypatch):
    with ExitStack() as resources:
        shop = Shop(resources, tmp_path, monkeypatch)
        if source == "the replica":
            shop.replicate_uploads()
        with shop.keep_writing():
            shop.back_up()
            saved = shop.back_up()
            uploads, writer, standby = shop.find_nodes()
            # Only these two have every commit. The standby is the harder case.
            survivor = writer if standby == uploads else standby
            lost = set(shop.cluster.numbers) - {survivor} if loses_quorum else {uploads}
            print(f"uploads on node {uploads}, writer {writer}, standby {standby}; losing {lost}")
            shop.cut_power(lost)
            lost_s = time.time()
            if loses_quorum:
                commands = shop.recover_quorum()
            else:
                shop.wait_for_advice(RECOVER)
                commands = find_commands(shop.type("hivemind stack info shop"))[:1]
            advised_s = time.time()
            printed = {command: shop.follow(command) for command in commands}
            shop.wait_for_writes()

        plan = re.search(rf"Volume uploads of .*: from {source} .* Loses all writes after (\S+)\.", printed[RECOVER])
        source_s = datetime.fromisoformat(plan[1]).timestamp()
        found, written = shop.visitor.get("/notes").raise_for_status().json(), shop.acknowledged
        missing = written.keys() - set(found["uploads"])
        resumed_s = min(at_s for at_s in written.values() if at_s > advised_s)
        print(
            f"{len(written)} acknowledged notes; lost {len(written.keys() - set(found['rows']))} rows and"
            f" {len(missing)} uploads, whose source was {lost_s - source_s:.1f} s old; the recovery began after"
            f" {advised_s - lost_s:.0f} s, and writes resumed {resumed_s - advised_s:.0f} s later"
        )
        assert written.keys() <= set(found["rows"])
        assert not missing & saved
        assert [key for key in missing if not source_s < written[key] < advised_s] == []
        assert "no lost data" in shop.type(RECOVER)
        assert "no backup of" not in shop.type("hivemind backup run shop")
        shop.type("hivemind status", fails=None)
        assert shop.site.call("GET", "/stacks/shop")["next_steps"] == []

"""Tests which objects a database restore reads when some are damaged, with a stub for PostgreSQL."""

import itertools
import math
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import pytest

from consensus import clock, commands
from consensus.model.backup import BackupSpec, DirectoryTarget
from consensus.model.backup_policy import BackupCheck, CheckReport, StackBackup
from consensus.model.database import DataFacts
from consensus.model.volume_copies import make_unique_engine_name
from runtime.backups.repository_archive import open_archive
from runtime.databases.peer_calls import RestoreRequest
from runtime.databases.restore import Restorer
from runtime.databases.wal_archive import WalArchive
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk
from runtime.stores.directory_store import DirectoryStore
from runtime.volumes.archives import encryption
from runtime.volumes.backups.naming_and_retention import make_backup_name
from runtime.volumes.results import ArchiveRefused, VolumeError
from tests.api.copied_volumes import CopyWorld, mount
from tests.support.migration_records import make_records

pytestmark = pytest.mark.slow
SEGMENT, START_S, SYSTEM = 1 << 20, 1_700_000_000, str(1_600_000_000 << 32)
FACTS = BaseFacts(
    major=15, image="postgres:15", directory="", preloaded="", segment_bytes=SEGMENT, cluster="c0", node="old"
)


class FakeNodeComponents:
    """The backups, the volumes and the workbench of a node. A whole backup is empty."""

    migrations = ()

    def __init__(self, root):
        self.root, self.passphrase, self.owner, self.wal = root, None, "abcdef", {}

    def mark_owner(self, schedule):
        return self.owner

    def open_store(self, spec, folder=""):
        return DirectoryStore(str(self.root), f"{spec.name}/{folder}")

    def find_passphrase(self, spec):
        return self.passphrase

    @asynccontextmanager
    async def read(self, schedule, name):
        yield (self.root / schedule / name).read_bytes()

    @asynccontextmanager
    async def create_draft_copy(self, name, like):
        yield SimpleNamespace(name="copy")

    async def unpack(self, name, copy, pieces):
        if pieces:
            raise ArchiveRefused("incomplete archive")
        return self.migrations

    @asynccontextmanager
    async def make_work_directory(self):
        (folder := self.root / f"work{len(list(self.root.iterdir()))}").mkdir()
        yield folder

    @asynccontextmanager
    async def open(self, spec, engine_name, work, **variables):
        self.wal = {path.name: path.read_bytes()[:1] for path in (work / "wal").iterdir()}
        yield self

    async def run_script_function(self, function, user, **variables):
        return "position FFFF/0" if function == "print_replay_end" else ""


class Site:
    async def start(self, root, *schedules):
        self.world, self.parts = await CopyWorld().start(), FakeNodeComponents(root)
        await self.world.fill("data", pooled=True)
        await self.world.deploy("db", replicas=1, image="postgres:15", database="postgres", volumes=mount("data"))
        self.line = self.world.fsm.state.live_copies["data@node-1"].line
        data = DataFacts(volume="data", major=15, line=self.line, superuser="pg")
        await self.world.do(commands.ReportDatabase("db", "node-1", data))
        for name in schedules:
            spec = BackupSpec(name=name, volume="data", schedule="@daily", target=DirectoryTarget(path=str(root)))
            await self.world.do(commands.CreateBackupSchedule(spec))
        self.restorer = Restorer(
            lambda: self.world.fsm.state,
            lambda *names: open_archive(self.parts, None, self.world.fsm.state, *names),
            self.parts,
            self.parts,
            lambda app: {},
        )
        return self

    async def write(self, schedule, bases, chunks=3, *, line="", system=SYSTEM, start_s=START_S):
        """Each chunk has 100 s, and each base is at the beginning of the chunk with its number."""
        archive = WalArchive(self.parts, self.world.fsm.state.backup_schedules[schedule])
        history = await archive.name_history(line or self.line, system)
        await archive.prepare()
        for n in range(chunks):
            chunk = Chunk(history, 1, n * SEGMENT, (n + 1) * SEGMENT, (start_s + 100 * (n + 1)) * 1000)
            await archive.write(chunk, bytes([n + 1]) * SEGMENT)
        for n in bases:
            base = BaseBackupEntry(history, 1, n * SEGMENT, n * SEGMENT, (start_s + 100 * n) * 1000, n + 1)
            await archive.write(base, msgspec.json.encode(FACTS))
            about = {"compression": "zstd", "sealed": False, "owner": history.owner, "line": history.line}
            (self.parts.root / schedule / make_backup_name("data", began_s=0, number=n + 1, **about)).touch()
        return history

    async def restore(self, at_s=None, **more):
        return await self.restorer.restore(RestoreRequest(app="db", at_s=at_s, into="data", replaces=True, **more))


@pytest.fixture(autouse=True)
def fast_key_derivation(monkeypatch):
    monkeypatch.setattr(encryption, "OPERATIONS", 1)
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)


@pytest.mark.parametrize("at_s", [None, START_S + 250])
async def test_any_two_damaged_objects_are_avoided_if_a_complete_chain_is_left(tmp_path, at_s):
    site = await Site().start(tmp_path, "nightly", "weekly")
    await site.write("nightly", bases=(1, 2))
    await site.write("weekly", bases=(0,))

    def list_needed(schedule, first):
        folder = tmp_path / schedule
        bases = *folder.glob(f"*-{first + 1}.*.tar.zst"), *folder.glob(f"wal/*.base.*.{first + 1}.zst")
        return {*bases, *sorted(folder.glob("wal/*.wal.*"))[first:]}

    chains = [list_needed("nightly", 2), list_needed("nightly", 1), list_needed("weekly", 0)]
    for paths in itertools.combinations(sorted(set().union(*chains)), 2):
        if chains[0].isdisjoint(paths):
            continue
        saved = {path: path.read_bytes() for path in paths}
        for path in paths:
            path.write_bytes(b"x")
        if any(chain.isdisjoint(paths) for chain in chains):
            restored = await site.restore(at_s)
            assert site.parts.wal[max(site.parts.wal)] == b"\3"
            assert any(path.name in restored.warnings[0] for path in paths)
            assert restored.until_s == START_S + 300
        else:
            with pytest.raises(VolumeError, match=r"is damaged.*nothing was changed|nothing was changed.*is damaged"):
                await site.restore(at_s)
        for path, data in saved.items():
            path.write_bytes(data)


async def test_restoring_latest_never_silently_stops_early(tmp_path):
    site = await Site().start(tmp_path, "nightly", "weekly")
    history = await site.write("nightly", bases=(0,))
    await site.write("weekly", bases=(0,), chunks=1)
    max(tmp_path.glob("nightly/wal/*.wal.*")).write_bytes(b"x")
    command = f"database restore db -n default --to 2023-11-14T22:16:40Z --history {history.id} --replace`"
    with pytest.raises(VolumeError, match=command):
        await site.restore()
    assert (await site.restore(START_S + 200, history=history.id)).schedule == "nightly"


@pytest.mark.parametrize("passphrase", [b"wrong", None])
async def test_a_wrong_passphrase_is_not_reported_as_a_missing_archive(tmp_path, passphrase):
    site = await Site().start(tmp_path, "nightly")
    site.parts.passphrase, site.parts.owner = b"right", "000000"
    lost = await site.write("nightly", bases=(0,), line="aaaaaaaaaa")
    site.parts.passphrase, site.parts.owner, now_s = passphrase, "abcdef", math.floor(clock.now_s())
    new = await site.write("nightly", bases=(0,), system=str(now_s - 400 << 32), start_s=now_s - 400)
    times = "2023-11-14 22:13:20 UTC to 2023-11-14 22:18:20 UTC"
    found = await site.restorer.list_ranges("db")
    assert [(each.history, each.is_latest) for each in found.ranges] == [(new.id, False)]
    assert times in found.problems["nightly"]
    for at_s in (None, START_S + 50, START_S - 50):
        with pytest.raises(VolumeError, match=f"passphrase.*{times}.*--passphrase-file"):
            await site.restore(at_s)

    site.parts.passphrase = b"right"
    restored = await site.restore()
    assert (restored.history, "node old of cluster c0" in restored.origin) == (lost.id, True)


async def test_a_history_is_selected_by_its_id(tmp_path):
    site = await Site().start(tmp_path, "nightly")
    present, other = [await site.write("nightly", bases=(0,), line=line) for line in ("", "aaaaaaaaaa")]
    for at_s in (None, START_S + 50):
        assert (await site.restore(at_s)).history == present.id
        assert (await site.restore(at_s, history=other.id)).history == other.id
    with pytest.raises(VolumeError, match=f"history: .*no history '00000000'.*{other.id}"):
        await site.restore(history="00000000")


async def test_latest_warns_of_commits_after_missing_wal(tmp_path):
    site = await Site().start(tmp_path, "nightly")
    await site.write("nightly", bases=(0,))
    assert not (await site.restore()).warnings
    sorted(tmp_path.glob("nightly/wal/*.wal.*"))[1].unlink()
    (warning,) = (await site.restore()).warnings
    assert "WAL is missing after 2023-11-14T22:15:00" in warning
    assert "until 2023-11-14T22:18:20" in warning
    assert not (await site.restore(START_S + 50)).warnings


async def test_restorable_ranges_omit_times_that_need_a_damaged_recovery_point(tmp_path):
    site = await Site().start(tmp_path, "nightly")
    await site.write("nightly", bases=(0, 1, 2))
    points = [next(tmp_path.glob(f"nightly/*-{n + 1}.*.tar.zst")).name for n in range(3)]
    state = site.world.fsm.state
    for flags in itertools.product((False, True), repeat=3):
        report = CheckReport(damaged=dict.fromkeys(itertools.compress(points, flags), "a pack is missing"))
        rows = {"default": StackBackup(stack="default", last_check=BackupCheck(report=report))}
        damaged = msgspec.structs.replace(state, stack_backups=rows)
        site.world = SimpleNamespace(fsm=SimpleNamespace(state=damaged))
        found = await site.restorer.list_ranges("db")
        expected = [] if all(flags) else [(START_S + 100 * flags.index(False), START_S + 300, True)]
        assert [(each.first_s, each.last_s, each.is_latest) for each in found.ranges] == expected
        assert bool(found.problems) == bool((await site.restore(START_S + 50, dry_run=True)).warnings) == flags[0]
    # The damage may be in another volume.
    assert (await site.restore(START_S + 50)).backup == points[0]


async def test_a_restore_has_the_migration_records_of_its_time_and_lineage(tmp_path):
    site = await Site().start(tmp_path, "nightly")

    async def replace_data(records):
        name = make_unique_engine_name("c1", "node-1", "data", str(len(records)), pooled=True)
        names = {"app": "db", "volume": "data", "node_id": "node-1", "engine_name": name}
        await site.world.do(commands.RestoreDatabase(**names, cause="a restore", migrations=records))
        return site.world.fsm.state.live_copies["data@node-1"].line

    records = make_records(START_S + 50, START_S + 150)
    known = await site.write("nightly", bases=(0,), line=await replace_data(records))
    for _ in ("current data", "replaced data"):
        assert (await site.restore(START_S + 100, history=known.id)).migrations == make_records(START_S + 50)
        assert (await site.restore(history=known.id)).migrations == records
        if site.world.fsm.state.volumes["data"].migrations:
            await replace_data(())

    # Only its base backup knows of another cluster's data.
    site.parts.migrations, site.parts.owner = make_records(1), "fedcba"
    unknown = await site.write("nightly", bases=(0,), line="0123456789")
    assert (await site.restore(history=unknown.id)).migrations == make_records(1)

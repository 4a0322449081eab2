"""Tests that volume data is deleted only on request, in random histories with the real cleaner and real directories.

A row is a file. After each step, three things must hold:

- A row has vanished only with its disk, or by an order that names its copy.
- A container finds exactly the rows that its volume must have: never none in place of some, and never another volume's.
- Retention has left the last backup of each earlier history of the data.

At the end all machines return, and each copy with rows must be in use or listed.
"""

import os
import random
from collections import Counter
from pathlib import Path

import pytest

from consensus import commands as c
from consensus.model.backup import Retention
from consensus.model.namespace import strip_namespace
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from runtime.volumes import copy_reconciler
from runtime.volumes.backups.naming_and_retention import make_backup_name, select_expired_backups, select_volume_backups
from runtime.volumes.results import VolumeError, VolumeNotHere
from tests.runtime.volumes.hosts import Host, World, copies_on

pytestmark = pytest.mark.slow

# Node `a` with volume `b-c` and node `a-b` with volume `c` once had the same name on an engine.
VOLUMES = ("c", "b-c", "shop/c")
Rows = frozenset[str]


class History:
    """`expected`: the rows of each volume. `era`: how often a volume has got other data."""

    def __init__(self, seed: int, folder: Path) -> None:
        self.rng = random.Random(seed)
        self.world = World(folder)
        shared = "a" if seed % 3 == 0 else "a-b"
        self.on = {
            host.node_id: host for host in (self.world.join("a"), self.world.join("a-b", shared), self.world.join("z"))
        }
        self.off: list[Host] = []
        self.disks = {host.disk for host in self.on.values()}
        self.expected: dict[str, Rows] = {}
        self.given_up: set[tuple[str, str]] = set()
        self.moved: dict[str, Rows] = {}
        self.archives: list[tuple[bytes, Rows]] = []
        self.stores: dict[str, dict[str, int]] = {name: {} for name in VOLUMES}
        self.era: Counter[str] = Counter()
        self.state_backup = self.world.backup()
        self.done: Counter[str] = Counter()
        self.number = 0

    def fresh(self, prefix: str) -> str:
        self.number += 1
        return f"{prefix}{self.number}"

    def on_disks(self) -> dict[str, Rows]:
        return {name: rows for disk in self.disks for name, rows in copies_on(disk).items()}

    def give_up(self, engine_name: str) -> None:
        self.given_up |= {(engine_name, row) for row in self.on_disks().get(engine_name, ())}

    def some_host(self) -> Host:
        return self.on[self.rng.choice(sorted(self.on))]

    def home(self, name: str) -> Host | None:
        volume = self.world.state.volumes.get(name)
        return None if volume is None else self.on.get(volume.node_id or "")

    def begin_era(self, name: str, rows: Rows) -> None:
        self.expected[name] = rows
        self.era[name] += 1

    async def step(self) -> None:
        action = self.rng.choices(list(ACTIONS), list(ACTIONS.values()))[0]
        before = self.on_disks()
        if await getattr(self, action)(self.rng.choice(VOLUMES)):
            self.done[action] += 1
        for host in self.on.values():
            if self.rng.random() < 0.6:
                await host.clean()
        after = self.on_disks()
        for name, rows in before.items():
            lost = {row for row in rows - after.get(name, frozenset()) if (name, row) not in self.given_up}
            assert lost <= self.moved.get(name, frozenset()), f"after {action}, {name} has lost {lost}"

    # -- what apps and users do

    async def write(self, name: str) -> bool:
        volume = self.world.state.volumes.get(name)
        host = self.some_host() if volume is None or volume.node_id is None else self.home(name)
        if host is None:
            return False
        row, expected = self.fresh("row"), self.expected.setdefault(name, frozenset())
        try:
            await host.write(name, row)
        except VolumeNotHere:
            assert find_live_copy(self.world.state, name, host.node_id).engine_name not in host.copies()
            assert any(alert.id.startswith("volume-missing") for alert in self.world.state.alerts.values())
            self.done["refused"] += 1
            return False
        self.expected[name] = expected | {row}
        assert await host.rows(name) == self.expected[name]
        return True

    async def back_up(self, name: str) -> bool:
        host, store = self.home(name), self.stores[name]
        if host is None:
            return False
        try:
            self.archives.append((await host.backup(name), self.expected.get(name, frozenset())))
        except VolumeNotHere:
            return False
        self.number += 1
        line, eras = host.data.line(name), {*store.values(), self.era[name]}
        store[make_backup_name(name, began_s=self.number, number=1, compression="zstd", sealed=False, line=line)] = (
            self.era[name]
        )
        for old in select_expired_backups(select_volume_backups(name, store), Retention(count=1), self.number):
            del store[old.text]
        assert set(store.values()) == eras
        return True

    async def restore(self, name: str) -> bool:
        if name not in self.world.state.volumes or not self.archives:
            return False
        host, (archive, rows) = self.home(name) or self.some_host(), self.rng.choice(self.archives)
        if (copy := find_live_copy(self.world.state, name, host.node_id)) is not None:
            self.give_up(copy.engine_name)
        command = await host.receive(name, archive)
        if command is not None and self.rng.random() < 0.2:
            return False  # The API's node has died.
        if command is not None:
            self.world.feed.accepted(command)
        self.begin_era(name, rows)
        return True

    async def move(self, name: str) -> bool:
        source, target = self.home(name), self.some_host()
        if source is None or source is target:
            return False
        try:
            command = await target.receive(name, await source.backup(name, moving=True), moved=True)
        except VolumeError:
            return False
        engine_name, sent = find_live_copy(self.world.state, name, source.node_id).engine_name, self.expected[name]
        if self.rng.random() < 0.3:
            await self.write(name)  # A job runs between the transfer and the command.
        if self.rng.random() < 0.2:
            return False
        self.world.feed.accepted(command)
        self.moved[engine_name] = self.expected[name] = sent
        return True

    async def delete(self, name: str) -> bool:
        if name not in self.world.state.volumes:
            return False
        if (host := self.home(name)) and (copy := find_live_copy(self.world.state, name, host.node_id)):
            self.give_up(copy.engine_name)
        self.world.feed.accepted(c.DeleteVolume(name))
        self.begin_era(name, frozenset())
        return True

    async def reset(self, name: str) -> bool:
        if not self.world.accepts(c.ResetVolume(name)):
            return False
        self.begin_era(name, frozenset())
        return True

    async def restore_kept(self, _: str) -> bool:
        copies = [copy for _, copy in sorted(self.world.state.kept_copies.items())]
        copy = self.rng.choice(copies) if copies else None
        if copy is None or not self.world.accepts(c.RestoreKeptCopy(copy.id, strip_namespace(copy.volume))):
            return False
        self.begin_era(copy.volume, self.on_disks().get(copy.engine_name, frozenset({"gone"})))
        return True

    async def delete_kept(self, _: str) -> bool:
        if not self.world.state.kept_copies:
            return False
        copy = self.world.state.kept_copies[self.rng.choice(sorted(self.world.state.kept_copies))]
        self.give_up(copy.engine_name)
        return self.world.accepts(c.DeleteKeptCopy(copy.id))

    # -- what happens to machines

    async def lose(self, _: str) -> bool:
        if len(self.on) < 2:
            return False
        self.off.append(host := self.on.pop(self.some_host().node_id))
        self.world.lose(host.node_id)
        return True

    async def come_back(self, _: str) -> bool:
        """As the same node if that is still possible and chosen, else under a new name."""
        if not self.off:
            return False
        host = self.off.pop(self.rng.randrange(len(self.off)))
        state = self.world.state
        is_member = host.node_id in state.nodes and host.node_id not in self.on
        if is_member and host.provider.cluster_id == state.cluster.id and self.rng.random() < 0.7:
            host = self.world.bring_back(host)
        else:
            host = self.world.join(self.fresh("n"), host.disk.name)
        self.on[host.node_id] = host
        return True

    async def replace(self, _: str) -> bool:
        """A new machine takes the name of a lost node."""
        names = sorted({host.node_id for host in self.off} - self.on.keys())
        if not names:
            return False
        host = self.world.join(self.rng.choice(names), self.fresh("disk"))
        self.on[host.node_id] = host
        self.disks.add(host.disk)
        return True

    async def remove_lost(self, _: str) -> bool:
        lost = [
            node_id for node_id in sorted(self.world.state.nodes) if is_node_lost_or_removed(self.world.state, node_id)
        ]
        for node_id in lost:
            self.world.feed.accepted(c.RemoveNode(node_id, force=True))
        return bool(lost)

    async def restart(self, _: str) -> bool:
        host = self.world.bring_back(self.some_host())
        self.on[host.node_id] = host
        return True

    async def prune(self, _: str) -> bool:
        host = self.some_host()
        for name in host.copies():
            self.give_up(name)
        host.prune()
        return True

    async def back_up_cluster(self, _: str) -> bool:
        self.state_backup = self.world.backup()
        return True

    async def restore_cluster(self, _: str) -> bool:
        self.world.restore_cluster(self.state_backup, self.fresh("cluster"))
        self.on = {name: self.world.join(name, host.disk.name) for name, host in self.on.items()}
        self.state_backup = self.world.backup()
        for name in VOLUMES:
            volume = self.world.state.volumes.get(name)
            self.begin_era(name, frozenset() if volume is None or volume.node_id is None else frozenset({"unknown"}))
        return True

    async def finish(self) -> None:
        while await self.come_back(""):
            pass
        await self.remove_lost("")
        for _ in range(2):
            for name, host in self.on.items():
                self.on[name] = host = self.world.bring_back(host)
                await host.clean()
        state = self.world.state
        assert not state.discarded_copies or all(
            is_node_lost_or_removed(state, each.node_id) for each in state.discarded_copies.values()
        )
        live = {copy.engine_name for copy in state.live_copies.values() if copy.node_id in self.on}
        kept = {copy.engine_name: copy for copy in state.kept_copies.values() if copy.found and copy.node_id in self.on}
        for name, rows in self.on_disks().items():
            assert name in live or name in kept, f"{name} is neither in use nor listed"
            if name in kept:
                assert kept[name].size.files == len(rows)
                assert f"copy-kept.{kept[name].id}" in state.alerts


ACTIONS = {
    "write": 10,
    "back_up": 4,
    "restore": 4,
    "move": 3,
    "delete": 1.5,
    "reset": 2,
    "restore_kept": 3,
    "delete_kept": 1,
    "lose": 3,
    "come_back": 2.5,
    "replace": 1,
    "remove_lost": 1,
    "restart": 1,
    "prune": 1,
    "back_up_cluster": 0.7,
    "restore_cluster": 0.4,
}


async def run_histories(seeds: range, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    monkeypatch.setattr(os, "sync", lambda: None)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(copy_reconciler, "SETTLE_S", 0.0)
    done: Counter[str] = Counter()
    for seed in seeds:
        history = History(seed, folder / str(seed))
        try:
            for _ in range(60):
                await history.step()
            await history.finish()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        done += history.done
    return done


async def test_data_is_deleted_only_on_request(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done = await run_histories(range(12), tmp_path, monkeypatch)
    assert done.keys() == {*ACTIONS, "refused"}


@pytest.mark.soak
async def test_data_is_deleted_only_on_request_in_many_histories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    print(await run_histories(range(12, 500), tmp_path, monkeypatch))

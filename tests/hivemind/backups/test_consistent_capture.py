"""Tests the choice of a backup capture method for every mix of volumes and every outcome of a freeze."""

from itertools import product
from types import SimpleNamespace

import pytest

from consensus.model.backup import Dump
from consensus.model.recovery_point import VolumeEntry
from hivemind.backups.consistent_capture import StackCapture
from hivemind.backups.retention_safeguards import REPLACED_KEPT_S, list_last_points_per_data_lineage
from runtime.backups.capture import rpcs
from runtime.backups.capture.rpcs import VolumeFacts
from runtime.volumes.results import DumpFailed

KINDS = list(product(["files", "sqlite", "server", "broken server"], [False, True], ["n1", "n2"]))


class FakeNodes:
    """Records the last way in which each volume was read, in their order."""

    def __init__(self, kinds, problems):
        self.kinds, self.problems, self.reads, self.limits = kinds, problems, {}, {}

    async def call(self, node, service, step):
        assert {self.kinds[name][2] for name in step.volumes} == {node}
        if service is rpcs.OPEN:
            return {n: VolumeFacts(self.kinds[n][1], "" if self.kinds[n][0] == "files" else "db") for n in step.volumes}
        if service is rpcs.FREEZE:
            assert step.limit_s or all(self.kinds[name][1] for name in step.volumes)
            self.limits[node] = step.limit_s
        if service is rpcs.DUMP and self.kinds[step.volumes[0]][0] == "broken server":
            raise DumpFailed("no login")
        problem = self.problems.get(node, "") if service is rpcs.CAPTURE and self.limits.pop(node) else ""
        for name in step.volumes:
            self.reads.pop(name, None)
            self.reads[name] = None if problem else service
        return problem


@pytest.mark.parametrize("problems", [{}, {"n1": "too slow"}, dict.fromkeys(["n1", "n2"], rpcs.NO_FREEZER)])
async def test_databases_are_captured_first_and_a_live_copy_is_never_consistent(problems, autojump_clock):
    for pair in product(KINDS, repeat=2):
        nodes = FakeNodes(kinds := dict(zip("ab", pair, strict=True)), problems)
        dumps = {name: Dump(preset="mysql") for name, kind in kinds.items() if "server" in kind[0]}
        capture = StackCapture(nodes, "shop", "1", {name: kind[2] for name, kind in kinds.items()}, dumps, 2.0)
        await capture.open()
        await capture.capture()

        assert set(nodes.reads.values()) <= {rpcs.CAPTURE, rpcs.DUMP, rpcs.READ_LIVE}, pair
        live = [name for name, way in nodes.reads.items() if way is rpcs.READ_LIVE]
        assert len(capture.flaws) == sum(kinds[name][0] != "files" for name in live), pair
        assert not any(kinds[name][1] or kinds[name][0] == "server" for name in live), pair
        if capture.warning:
            order = [kinds[name][0] == "files" for name in nodes.reads]
            assert (bool(problems), order) == (True, sorted(order)), pair
        else:
            assert set(nodes.reads.values()) == {rpcs.CAPTURE}, pair


def test_the_last_recovery_point_of_replaced_data_is_kept_for_a_while():
    history = [(4, "empty", True), (3, "real", False), (2, "real", True), (1, "real", True)]
    points = [
        SimpleNamespace(id=at_s, at_s=at_s, complete=complete, volumes=[SimpleNamespace(name="data", line=line)])
        for at_s, line, complete in history
    ]
    assert list(list_last_points_per_data_lineage(points, 4 + REPLACED_KEPT_S)) == [4, 2]
    assert list(list_last_points_per_data_lineage(points, 5 + REPLACED_KEPT_S)) == [4]


async def test_a_mysql_dump_warns_that_it_omits_accounts():
    async def call(node, service, step):
        return [VolumeEntry(name=name, consistency="dump", data=None, dump=name) for name in step.volumes]

    capture = StackCapture(SimpleNamespace(call=call), "shop", "1", {"mysql": "n1", "postgres": "n1"}, {}, 2.0)
    assert ["accounts" in each.warning for each in await capture.finish_and_list_entries()] == [True, False]


@pytest.mark.parametrize(
    ("preset", "is_quiet", "expected"),
    [("mysql", True, rpcs.CAPTURE), ("mysql", False, rpcs.READ_LIVE), ("redis", True, rpcs.DUMP)],
)
async def test_an_idle_volume_without_database_files_is_not_dumped(preset, is_quiet, expected, autojump_clock):
    """A client that runs a server's image has such a volume. Redis may have all its data in memory."""
    reads = {}

    async def call(node, service, step):
        if service is rpcs.OPEN:
            return dict.fromkeys(step.volumes, VolumeFacts(False, ""))
        reads.update(dict.fromkeys(step.volumes, service))
        if service is rpcs.DUMP and preset == "mysql":
            raise DumpFailed("no server is running")
        return "too slow" if service is rpcs.CAPTURE and not (is_quiet and step.volumes == ("client",)) else ""

    homes, dumps = {"client": "n1", "uploads": "n1"}, {"client": Dump(preset=preset)}
    capture = StackCapture(SimpleNamespace(call=call), "shop", "1", homes, dumps, 2.0)
    await capture.open()
    await capture.capture()
    assert (reads["client"], len(capture.flaws)) == (expected, int(not is_quiet))


async def test_a_recovery_point_warns_only_once_that_it_is_not_one_snapshot():
    async def call(node, service, step):
        return [VolumeEntry(name=name, consistency="dump", data=None, dump=name) for name in step.volumes]

    capture = StackCapture(SimpleNamespace(call=call), "shop", "1", {"mysql": "n1", "postgres": "n2"}, {}, 2.0)
    capture.warning = "not captured as one consistent snapshot: too slow"
    assert sum(each.warning.count(capture.warning) for each in await capture.finish_and_list_entries()) == 1

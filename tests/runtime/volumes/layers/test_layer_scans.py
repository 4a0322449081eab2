"""Tests that scans of a container's writable layer are bounded, run on demand and do not block callers."""

import json
import math
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from runtime.container_access import EngineTrouble, WritableLayerScanRequest
from runtime.engine.docker import changed_files
from runtime.engine.errors import EngineError, EngineUnavailable
from runtime.volumes.layers.layer_scans import LayerScanner


class SlowEngine:
    def __init__(self, changes=()):
        self.scans, self.is_down, self.changes = 0, False, dict(changes)

    async def list_changes(self, engine_id):
        self.scans += 1
        await trio.sleep(5)
        if self.is_down:
            raise EngineUnavailable("connection refused")
        return self.changes


async def test_a_slow_scan_result_is_cached_for_later_callers(nursery, autojump_clock):
    engine, request = SlowEngine(), WritableLayerScanRequest(task_id="web.1.a", wait_s=1.0)
    scanner = LayerScanner(engine, lambda task_id: SimpleNamespace(engine_id="c1"))
    nursery.start_soon(scanner.run)
    await trio.sleep(1000)
    assert engine.scans == 0
    for _ in range(2):
        with trio.fail_after(1.1), pytest.raises(EngineTrouble, match="not finished"):
            await scanner.get_scan_result(request)
    await trio.sleep(60)
    assert (await scanner.get_scan_result(request), engine.scans) == ([], 1)

    engine.is_down = True
    with pytest.raises(EngineTrouble, match="connection refused"):
        await scanner.get_scan_result(WritableLayerScanRequest(task_id="web.1.a", wait_s=10.0, is_fresh=True))
    assert (await scanner.get_scan_result(request), engine.scans) == ([], 2)


async def test_a_fresh_scan_that_times_out_does_not_return_earlier_findings(nursery, autojump_clock):
    engine = SlowEngine({"/app/uploads": True, "/app/uploads/a.jpg": True})
    scanner = LayerScanner(engine, lambda task_id: SimpleNamespace(engine_id="c1"))
    nursery.start_soon(scanner.run)
    assert await scanner.get_scan_result(WritableLayerScanRequest(task_id="web.1.a", wait_s=math.inf, is_fresh=True))
    with pytest.raises(EngineTrouble, match="not finished"):
        await scanner.get_scan_result(WritableLayerScanRequest(task_id="web.1.a", wait_s=1.0, is_fresh=True))


def make_changed_container():
    entries = [{"Path": f'/app/,{{"{number}', "Kind": number % 3} for number in range(20)]
    body = json.dumps(entries, separators=(",", ":")).encode()

    async def list_chunks():
        for start in range(len(body)):
            yield SimpleNamespace(data=body[start : start + 1])

    @asynccontextmanager
    async def open_changes():
        chunks = list_chunks()
        yield chunks
        await chunks.aclose()

    return SimpleNamespace(changes=open_changes)


async def test_a_complete_list_of_changes_is_never_truncated(monkeypatch):
    monkeypatch.setattr(changed_files, "MAX_BYTES", 100)
    assert len(await changed_files.read_all_changed_files(make_changed_container())) == 14
    monkeypatch.setattr(changed_files, "MAX_COMPLETE_BYTES", 200)
    with pytest.raises(EngineError, match="changed files is longer than"):
        await changed_files.read_all_changed_files(make_changed_container())


async def test_a_long_list_of_changes_is_truncated_between_two_entries(monkeypatch):
    for limit in range(100, 140):
        monkeypatch.setattr(changed_files, "MAX_BYTES", limit)
        found = await changed_files.read_changed_files(make_changed_container())
        assert list(found.items())[:2] == [('/app/,{"0', False), ('/app/,{"1', True)]
        assert len(found) < 5

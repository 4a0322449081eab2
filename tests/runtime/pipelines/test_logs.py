"""Tests pipeline run logs: complete lines tagged with their step, also for clients that read an earlier log."""

from pathlib import Path

from runtime.pipelines.logs import RunLogs


async def test_each_line_has_its_step(tmp_path: Path) -> None:
    logs = RunLogs(tmp_path)
    await logs.begin("run")
    await logs.add("run", "build", ["got 10%\rgot 100%", "two\nlines", "form\x0cfeed", "CRLF\r"])
    lines = (await logs.read("run", 0)).lines
    assert lines == ["build: got 100%", "build: two", "build: lines", "build: form\x0cfeed", "build: CRLF"]


async def test_a_new_log_is_read_from_its_beginning(tmp_path: Path) -> None:
    logs = RunLogs(tmp_path)
    await logs.begin("run")
    await logs.add("run", "clone", ["a long line of the first beginning"])
    offset = (await logs.read("run", 0)).next_offset
    assert (await logs.read("run", offset)).lines == []
    await logs.begin("run")
    await logs.add("run", "clone", ["again"])
    assert (await logs.read("run", offset)).lines == ["clone: again"]

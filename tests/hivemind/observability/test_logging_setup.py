"""Tests the daemon's own logging: level changes, write failures and formatting."""

import os
from pathlib import Path

import pytest
import structlog

from hivemind.observability.logging_setup import LevelFilter, StderrLogger, rename_stack_to_stack_name


def test_the_level_can_change() -> None:
    threshold = LevelFilter("warning")
    with pytest.raises(structlog.DropEvent):
        threshold(None, "info", {"event": "x"})
    threshold.level = "info"
    assert threshold(None, "info", {"event": "x"}) == {"event": "x"}


def test_a_full_disk_raises_no_error_in_the_code_that_logs(tmp_path: Path) -> None:
    full = os.open("/dev/full", os.O_WRONLY)
    output = StderrLogger(full)
    output.info("one")
    output.error("two")
    file = tmp_path / "log"
    with file.open("wb") as good:
        os.dup2(good.fileno(), full)
    output.info("three")
    output.info("four \udcff")
    os.close(full)
    assert file.read_text() == "(2 lines could not be written)\nthree\nfour \\udcff\n"


def test_the_name_of_a_stack_stays_on_the_line_of_its_event() -> None:
    render = structlog.dev.ConsoleRenderer(colors=False, pad_event_to=0)
    event = rename_stack_to_stack_name(None, "info", {"event": "deploy_step_failed", "stack": "shop"})
    assert render(None, "info", event) == "deploy_step_failed stack_name=shop"

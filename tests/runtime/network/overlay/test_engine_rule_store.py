"""Tests that saved copies of the engine's iptables rules stay valid until the machine reboots."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from runtime.network.overlay import engine_rule_store
from runtime.network.overlay.engine_iptables_restore import engine_rules
from runtime.network.overlay.engine_rule_store import FILE, FileRuleStore
from tests.runtime.network.overlay.test_engine_iptables_restore import DOCKER_20


async def test_rules_are_valid_until_the_machine_restarts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, known = FileRuleStore(tmp_path), {False: engine_rules(DOCKER_20), True: {}}
    assert await store.load() == {}
    await store.save(known)
    assert await FileRuleStore(tmp_path).load() == known
    other = tmp_path / "boot_id"
    other.write_text("another\n")
    monkeypatch.setattr(engine_rule_store, "_BOOT_ID", other)
    assert await store.load() == {}


async def test_a_damaged_file_is_logged_and_ignored(tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(b"\x93junk")
    with capture_logs() as logs:
        assert await FileRuleStore(tmp_path).load() == {}
    assert [entry["event"] for entry in logs] == ["engine_rules_not_read"]

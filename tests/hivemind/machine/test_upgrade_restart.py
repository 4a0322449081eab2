"""Tests when the installer stops the previous daemon, and when it refuses to start the new version."""

from types import SimpleNamespace

import pytest

from consensus import commands as c
from hivemind.machine import systemd_service, upgrade_restart
from hivemind.machine.systemd_service import ServiceError
from tests.hivemind.orchestrator.test_volume_groups import make_replicated


class Machine:
    """The machine of node n1, whose daemon hands the volume over when it is stopped, if `hands_over`."""

    def __init__(self, patch, cluster, *, is_on_trial=True, is_other_version=True, hands_over=True):
        self.cluster, self.is_stopped, self.is_readable, self._hands_over = cluster, False, True, hands_over
        patch.setattr(systemd_service, "is_running", lambda: True)
        patch.setattr(systemd_service, "stop", self._stop)
        patch.setattr(upgrade_restart.trial, "is_on_trial", lambda _: is_on_trial)
        patch.setattr(upgrade_restart.Identity, "load", lambda _: SimpleNamespace(node_id="n1"))
        patch.setattr(upgrade_restart.offline, "replay", self._replay)
        version = cluster.state.nodes["n1"].facts.version + ".1" * is_other_version
        patch.setattr(upgrade_restart, "version", lambda _: version)

    def _stop(self):
        self.is_stopped = True
        if self._hands_over:
            self.cluster.accepted(c.BeginHandover("data", "n2", "shutdown"))
            self.cluster.hand_over()

    def _replay(self, _):
        if not (self.is_readable or self.is_stopped):
            raise FileNotFoundError("a segment was deleted")
        return self.cluster.fsm


@pytest.fixture
def data_dir(tmp_path):
    (tmp_path / "raft").mkdir()
    return tmp_path


@pytest.mark.parametrize("failover", ["auto", "manual"])
@pytest.mark.parametrize("is_on_trial", [False, True])
@pytest.mark.parametrize("is_other_version", [False, True])
def test_only_an_upgrade_stops_a_writer_that_can_fail_over(
    data_dir, monkeypatch, failover, is_on_trial, is_other_version
):
    cluster = make_replicated(failover=failover)
    machine = Machine(monkeypatch, cluster, is_on_trial=is_on_trial, is_other_version=is_other_version)
    upgrade_restart.stop_writer_for_upgrade(data_dir)
    assert machine.is_stopped == (failover == "auto" and (is_on_trial or is_other_version))
    assert [each.name for each in data_dir.iterdir()] == ["raft"]


@pytest.mark.parametrize("has_replica", [False, True])
def test_a_trial_upgrade_is_refused_if_the_volume_cannot_move(data_dir, monkeypatch, has_replica):
    cluster = make_replicated()
    cluster.accepted(c.ReportMirror(cluster.group.id, cluster.group.epoch, "n2", current=has_replica))
    machine = Machine(monkeypatch, cluster, hands_over=False)
    with pytest.raises(ServiceError, match="volume default/data cannot move off node n1"):
        upgrade_restart.stop_writer_for_upgrade(data_dir)
    assert machine.is_stopped == has_replica


def test_an_upgrade_without_a_trial_is_not_refused(data_dir, monkeypatch):
    machine = Machine(monkeypatch, make_replicated(), is_on_trial=False, hands_over=False)
    upgrade_restart.stop_writer_for_upgrade(data_dir)
    assert machine.is_stopped


def test_a_daemon_whose_state_cannot_be_read_is_stopped(data_dir, monkeypatch):
    machine = Machine(monkeypatch, make_replicated())
    machine.is_readable = False
    upgrade_restart.stop_writer_for_upgrade(data_dir)
    assert machine.cluster.group.writer == "n2"

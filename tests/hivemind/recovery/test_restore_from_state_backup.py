"""Tests creating a new cluster from a state backup."""

import errno
import shlex
from pathlib import Path

import click
import pytest
from msgspec.structs import fields, replace

from consensus.apply.draft import Draft
from consensus.apply.level_backfills import migrate_state
from consensus.log.entry import CommandId
from consensus.log.feature_levels import LEVEL
from consensus.model.anonymous_volume import VolumeAdoption
from consensus.model.backup import BackupResult
from consensus.model.cluster import Cluster
from consensus.model.node import Taint
from consensus.raft.snapshot import SnapshotHeader, write_snapshot
from consensus.replica.backup_restore import NEW_CLUSTER_FIELDS, convert_backup_snapshot
from consensus.replica.snapshot import KEYED_TABLES
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.cli.main import cli
from hivemind.peer.identity import Identity
from hivemind.recovery.missing_resources import list_resources_lost_with_nodes
from hivemind.recovery.offline import replay
from hivemind.recovery.restore_from_state_backup import RestoreSummary, restore
from tests import stored
from tests.consensus.making import CLUSTER, Feed


def test_an_interrupted_restore_is_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    feed = Feed()
    backup, data_dir = tmp_path / "cluster.backup", tmp_path / "data"
    write_snapshot(backup, SnapshotHeader(5, 1, ("n1",)), feed.fsm.image()())

    def full(identity: Identity, folder: Path) -> None:
        raise OSError(errno.ENOSPC, "no room")

    with monkeypatch.context() as patch:
        patch.setattr(Identity, "save", full)
        with pytest.raises(OSError, match="no room"):
            restore(backup, data_dir, node_id="n1")
    assert restore(backup, data_dir, node_id="n1").previous_cluster == CLUSTER.id
    with pytest.raises(ValueError, match="already has a node"):
        restore(backup, data_dir, node_id="n1")


OF_THE_BACKUP = {
    *("network", "earlier_ids", "unguarded", "index_offset"),
    *("disabled_backup_settings", "former_repositories"),
}
"""The fields of the cluster's row that a restore carries over."""
KEPT = {
    *("apps", "services", "volumes", "users", "api_keys", "revoked_tokens", "roles", "groups", "audit"),
    *("once", "deployments", "priority_classes", "network_policies", "settings", "jobs", "backup_schedules"),
    *("secrets", "secret_versions", "secret_accesses", "data_keys", "config_files", "config_versions", "specs"),
    *("image_policies", "image_scans", "tenants", "pipelines", "pipeline_runs", "pipeline_notices", "silences"),
    *("login_providers", "provider_users", "responses", "name_changes", "name_claims"),
    *("namespace_owners", "retained_rows"),
    *("alert_receivers", "sent_alerts", "cloud_providers", "cloud_machines", "node_pools", "pool_reports"),
    *("image_rollbacks", "clones", "stack_deploys", "stack_states", "observed_ports"),
    *("acme_accounts", "app_volumes", "stopped_apps", "image_checks", "upgrades", "volume_policies", "previews"),
    *("second_factors", "export_marks", "last_deploys", "ownerships", "databases", "catalog_sources"),
}
EMPTIED = {
    "nodes",
    "removed_nodes",
    "moves",
    "join_tokens",
    "task_volumes",
    "volume_adoptions",
    "data_transfers",
    "host_path_homes",
    "kept_copies",
    "discarded_copies",
    "volume_groups",
    "mirror_discards",
    "storage_pools",
    "reboots",
    "operations",
    "restores",
    "domain_health",
}
CHANGED = {
    *("addresses", "tasks", "certificates", "cluster_images", "live_copies", "alerts", "update_snapshots"),
    *("backup_policies", "stack_backups", "runs"),
}


def restore_stored(
    folder: Path, *, with_key: bool = True, release: Path = stored.NEWEST
) -> tuple[RestoreSummary, State]:
    keys = stored.unpack_data_dir(release, folder / "old") if with_key else None
    done = restore(release / "backup", folder / "new", node_id="new-1", key_from=keys)
    return done, replay(folder / "new/raft").state


def test_every_cluster_field_is_explicitly_kept_or_renewed(tmp_path: Path) -> None:
    decided = sorted((*OF_THE_BACKUP, *NEW_CLUSTER_FIELDS))
    assert decided == sorted(Cluster.__struct_fields__), (
        "add a new field to RENEWED in consensus/replica/backup_restore.py, or here"
    )
    before, after = stored.read_backup(stored.NEWEST).state.cluster, restore_stored(tmp_path)[1].cluster
    assert before is not None
    assert after is not None
    assert after.index_offset > before.index_offset
    assert (after.network, after.earlier_ids) == (before.network, (before.id,))
    assert (after.network.encryption, after.network.service_range) == ("wireguard", "10.98.0.0/16")
    assert after.network.ranges == ("10.99.0.0/16", "10.97.0.0/16")
    for field in fields(Cluster):
        if field.name in NEW_CLUSTER_FIELDS and field.required:
            assert getattr(after, field.name) != getattr(before, field.name), field.name


def upgrade_stacks(state: State, time_s: float) -> State:
    """Return the state with the rows that an upgrade of its cluster would have derived."""
    draft = Draft(state, index=0, time_s=time_s, command_id=CommandId("upgrade", 1))
    migrate_state(draft, LEVEL)
    return draft.state


@pytest.mark.parametrize("release", stored.WITH_REPOSITORY, ids=lambda path: path.name)
def test_each_table_is_kept_or_changed_explicitly(tmp_path: Path, release: Path) -> None:
    decided = sorted((*KEPT, *EMPTIED, *CHANGED))
    assert decided == sorted(KEYED_TABLES), (
        "decide in consensus/replica/backup_restore.py what a restore does with a new table"
    )
    after = restore_stored(tmp_path, release=release)[1]
    # Version 0.6.0 has left this rejected migration in place, and the upgrade restores its predecessor.
    before = upgrade_stacks(stored.read_backup(release).state, after.apps["diary/migrate"].updated_at_s)
    assert after.stack_states["diary"].current is not None
    assert [name for name in KEPT if getattr(after, name) != getattr(before, name)] == []
    assert [name for name in EMPTIED if getattr(after, name)] == []
    # The attempt that was running is lost with its node.
    assert [each.node_id for run in after.runs.values() for each in run.lost_attempts] == ["old-1"]
    assert {key: replace(run, lost_attempts=()) for key, run in after.runs.items()} == dict(before.runs)
    for state in (before, after):
        assert {row.source for row in state.certificates.values()} == {"uploaded", "acme", "cluster"}
    for name, row in after.certificates.items():
        assert row.issued == (None if row.source == "cluster" else before.certificates[name].issued)
    assert [version.holders for row in after.cluster_images.values() for version in row.versions] == [[]]
    assert {(row.volume, row.status) for row in after.live_copies.values()} == {
        (name, "missing") for name, volume in before.volumes.items() if volume.node_id is not None
    }
    assert set(after.alerts) > set(before.alerts), "the missing volumes are announced"

    def slots(state: State) -> set[tuple[str, int]]:
        return {(task.app, task.slot) for task in state.tasks.values() if task.wanted and not task.run}

    assert slots(after) == slots(before)
    assert {task.node_id for task in after.tasks.values()} == {None}


def test_no_volume_waits_for_an_adoption_by_an_old_node() -> None:
    image = stored.read_backup(stored.NEWEST)
    state = replace(image.state, volume_adoptions=Map(data=VolumeAdoption("data", "old-1", "0123abcd", line="1")))
    assert not convert_backup_snapshot(
        replace(image, state=state), CLUSTER, admin=None, time_s=1.0
    ).state.volume_adoptions


def test_a_restore_lists_missing_resources_with_valid_commands(tmp_path: Path) -> None:
    assert restore_stored(tmp_path / "with-key")[0].unreadable == []
    done, _ = restore_stored(tmp_path, with_key=False)
    commands = {lack.command.partition("    #")[0] for lack in (*done.lacks, *done.unreadable)}
    assert commands >= {
        # The schedule has made no backup yet, and may have made some since.
        "hivemind stack recover default",
        "hivemind volume restore shop-data FILE --node NODE -n shop",
        "hivemind image held",
        "hivemind admin ca > ca.pem",
        "hivemind cluster token --ttl 24h",
        "hivemind cloud ls",
        "hivemind secret update password FILE",
        "hivemind certificate update own CERTIFICATE KEY",
        "hivemind volume backup-schedule update encrypted --passphrase-file FILE",
    }
    without_repository = replace(stored.read_backup(stored.NEWEST).state, backup_policies=Map())
    commands |= {lack.command.partition("    #")[0] for lack in list_resources_lost_with_nodes(without_repository, [])}
    assert "hivemind image push web:1 -n shop" in commands
    for command in commands:
        assert_exists(command)


def test_a_recovery_lists_only_the_resources_of_lost_nodes() -> None:
    state = stored.read_backup(stored.NEWEST).state
    assert list(list_resources_lost_with_nodes(state, ["old-1"])) == []
    node = replace(state.nodes["old-1"], labels={"disk": "fast ssd"}, taints=[Taint("gpu")])
    schedule = state.backup_schedules["nightly"]
    good = replace(schedule, last_good=BackupResult(number=1, node_id="old-1", started_at_s=1, ended_at_s=2))
    state = replace(
        state, nodes=state.nodes.set("old-1", node), backup_schedules=state.backup_schedules.set("nightly", good)
    )
    commands = {lack.command.partition("    #")[0] for lack in list_resources_lost_with_nodes(state, ["other"])}
    assert commands >= {
        "hivemind node label NODE 'disk=fast ssd'",
        "hivemind node taint NODE gpu:NoSchedule",
        "hivemind stack recover default",
    }
    for command in commands:
        assert_exists(command)


def assert_exists(line: str) -> None:
    """Asserts that the command and its options exist."""
    words = shlex.split(line.partition(" > ")[0], comments=True)[1:]
    command: click.Command | None = cli
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        command = command.get_command(click.Context(command), words.pop(0))
    assert command is not None, line
    known = {name for parameter in command.params for name in parameter.opts}
    assert {word for word in words if word.startswith("-")} <= known, line

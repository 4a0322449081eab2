"""Tests backups against a compromised node: append-only credentials, external pruning and repository key changes."""

import json
import time

import pytest
from click.testing import CliRunner

from hivemind.cli.commands.backups.backup import backup
from hivemind.recovery import state_backups
from runtime.volumes.archives import encryption
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.faulty_s3 import serve_faulty_s3
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
KEEP_ONE = ("--keep-last", 1, "--keep-hours", 0, "--keep-daily", 0, "--keep-weekly", 0, "--keep-monthly", 0)


@pytest.fixture(autouse=True)
def cheap_passphrases(monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)


def run_offline(*words, fails=False):
    done = CliRunner().invoke(backup, list(map(str, words)), catch_exceptions=False)
    assert bool(done.exit_code) == fails, done.output
    return json.loads(done.stdout) if "json" in words else done.output


def test_append_only_credentials_support_backups_with_external_pruning(simulate, tmp_path):
    owner = Owner(simulate(nodes=1), tmp_path)
    owner.deploy("shop", uploads=1)
    (tmp_path / "key").write_text("secret")
    with serve_faulty_s3(owner.target) as s3:
        s3.is_locked = True
        place = ["s3://backups/prod", "--passphrase-file", tmp_path / "passphrase", "--s3-endpoint", s3.target.endpoint]
        place += ["--s3-access-key-id", "id", "--s3-secret-key-file", tmp_path / "key"]
        assert "the S3 key cannot delete" in owner.run("backup", "init", *place, *KEEP_ONE)
        made = []
        for size in (200_000, 10, 11, 12):
            (owner.locate("uploads") / "logo").write_bytes(b"x" * size)
            time.sleep(1)  # Simulated time, by which the cluster states are named.
            made += owner.read("backup", "run")
        assert not any("not deleted" in each["message"] for each in made)
        assert [key for key in s3.refused if "hivemind-probe-" not in key] == []
        assert "backup prune --delete" in owner.run("backup", "rm", "shop", made[0]["point"], "--yes", fails=True)
        assert "cannot delete" in owner.run("backup", "passphrase", *place[1:3], fails=True)
        assert "may not delete" in run_offline("prune", *place, fails=True)

        owner.run("backup", "pin", "shop", made[2]["point"])
        s3.is_locked = False
        time.sleep(1)
        owner.run("backup", "run")
        ids = [each["id"] for each in owner.read("backup", "ls")]
        (planned,) = run_offline("prune", *place, "--dry-run", "-o", "json")
        assert len(owner.read("backup", "ls")) == 5
        (pruned,) = run_offline("prune", *place, "-o", "json")
        # The oldest one is from before the volume shrank.
        assert planned["deleted"] == pruned["deleted"] == [ids[1], ids[3]]
        assert [each["id"] for each in owner.read("backup", "ls")] == ids[::2]
        assert "pinned" in run_offline("prune", *place, "--delete", ids[2], fails=True)
        assert "--delete: expected" in run_offline("prune", *place, "--delete", "latest", fails=True)
        run_offline("prune", *place, "--delete", ids[-1])
        assert [each["id"] for each in owner.read("backup", "ls")] == [ids[0], ids[2]]
        assert not list(owner.target.glob("prod/hivemind-probe-*"))
        run_offline("export", *place, "--verify")
        assert not [each for each in owner.read("alert", "ls") if "backup" in each["kind"]]


def test_keys_rotated_after_a_node_theft_are_stored_only_in_a_new_repository(simulate, tmp_path):
    owner = Owner(simulate(nodes=2), tmp_path)
    owner.deploy("shop", uploads=1)
    (owner.locate("uploads") / "logo").write_text("monday")
    owner.init()
    owner.run("backup", "run")
    old, states = owner.target, set(owner.target.glob("*/*/state/*"))
    assert "new passphrase" in owner.run("node", "rm", owner.cluster.node(2).name, "--force", "--rotate-keys")
    assert "can decrypt the backup repository" in owner.init()
    assert "can decrypt the backup repository" in owner.run("backup", "run", fails=True)
    assert len(owner.read("backup", "ls")) == 2
    wait_until(lambda: "backup-failed" in owner.run("alert", "ls"), 2 * state_backups.BATCH_INTERVAL_S, poll_s=10)
    assert set(old.glob("*/*/state/*")) == states

    owner.target = tmp_path / "new"
    owner.target.mkdir()
    assert "passphrase: expected a new one" in owner.init(fails=True)
    (tmp_path / "passphrase").rename(tmp_path / "old-passphrase")
    (tmp_path / "passphrase").write_text("battery staple")
    owner.init()
    (owner.locate("uploads") / "logo").write_text("tuesday")
    owner.run("backup", "run")
    assert list(owner.target.glob("*/*/state/2*"))
    assert "backup-failed" not in owner.run("alert", "ls")
    assert set(old.glob("*/*/state/*")) == states
    owner.run("backup", "restore", "shop", "--from", old, "--passphrase-file", tmp_path / "old-passphrase", "--yes")
    assert "monday" in [path.read_text() for path in (tmp_path / "cluster").rglob("logo")]


@pytest.mark.parametrize("steps", ["theft disable", "disable theft", "theft move", "move theft disable"])
def test_a_repository_stays_exposed_while_the_cluster_does_not_use_it(simulate, tmp_path, steps):
    owner = Owner(simulate(nodes=2), tmp_path)
    owner.deploy("shop", uploads=1)
    assert "can decrypt" not in owner.init()
    owner.run("backup", "run")
    old, passphrase = owner.target, (tmp_path / "passphrase").read_text()
    for step in steps.split():
        if step == "theft":
            owner.run("node", "rm", owner.cluster.node(2).name, "--force", "--rotate-keys")
        elif step == "disable":
            owner.run("backup", "disable")
        else:
            owner.target = tmp_path / "new"
            owner.target.mkdir()
            (tmp_path / "passphrase").write_text("battery staple")
            assert "can decrypt" not in owner.init()
    owner.target, states = old, set(old.glob("*/*/state/*"))
    (tmp_path / "passphrase").write_text(passphrase)
    assert "can decrypt the backup repository" in owner.init()
    assert "can decrypt the backup repository" in owner.run("backup", "run", fails=True)
    assert set(old.glob("*/*/state/*")) == states


def test_append_only_credentials_can_recreate_a_lost_key_file(simulate, tmp_path):
    owner = Owner(simulate(nodes=1), tmp_path)
    owner.deploy("shop", uploads=1)
    (tmp_path / "key").write_text("secret")
    with serve_faulty_s3(owner.target) as s3:
        s3.is_locked = True
        place = ["s3://backups/prod", "--passphrase-file", tmp_path / "passphrase", "--s3-endpoint", s3.target.endpoint]
        place += ["--s3-access-key-id", "id", "--s3-secret-key-file", tmp_path / "key"]
        owner.run("backup", "init", *place)
        time.sleep(1)  # Simulated time, by which the cluster states are named.
        owner.run("backup", "run")
        (key_file,) = owner.target.rglob("hivemind-repository.json")
        key_file.unlink()
        assert "hivemind backup passphrase" in owner.run("backup", "run", fails=True)
        assert "Key file recreated" in owner.run("backup", "passphrase", *place[1:3])
        time.sleep(1)
        owner.run("backup", "run")
        owner.run("backup", "restore", "shop", "--yes")
        s3.is_locked = False
        owner.run("backup", "init", *place)
        assert "Passphrase changed" in owner.run("backup", "passphrase", *place[1:3])

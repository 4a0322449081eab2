"""Tests backing up and restoring a stack in the dashboard, also after its deletion."""

import json
import shutil

import pytest
from playwright.sync_api import expect

from tests.dashboard.test_stack_deploys import click_deploy, read_versions, service
from tests.support.browser import list_accessibility_violations
from tests.support.cluster import Cluster

pytestmark = pytest.mark.browser


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A policy would also back up the stacks of other tests."""
    with Cluster(nodes=1, data_dir=tmp_path_factory.mktemp("backups")) as made:
        yield made


def click(scope, name):
    scope.get_by_role("button", name=name, exact=True).first.click()


def confirm(page, name, shown=""):
    click(page, name)
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text(shown)
    click(dialog, name)
    expect(dialog).to_have_count(0)


def test_a_stack_is_backed_up_restored_and_the_restore_undone(open_page, cluster, tmp_path):
    editor = open_page("deploy/compose")
    editor.get_by_role("textbox", name="Stack").fill("store")
    click_deploy(editor, web=service(1))
    expect(editor.locator(".rollout")).to_contain_text("Deploy succeeded")

    page = open_page("backups")
    dialog, main = page.get_by_role("dialog"), page.get_by_role("main")
    click(page, "Set up backups")
    dialog.get_by_label("Destination").select_option("directory")
    dialog.get_by_label("Directory", exact=True).fill(str(tmp_path))
    dialog.get_by_label("Passphrase", exact=True).fill("correct horse")
    dialog.get_by_label("Repeat").fill("correct house")
    click(dialog, "Set up backups")
    expect(dialog).to_contain_text("passphrases differ")
    dialog.get_by_label("Repeat").fill("correct horse")
    click(dialog, "Set up backups")
    expect(dialog).to_have_count(0)
    click(page, "Edit")
    dialog.get_by_label("Keep daily").fill("14")
    click(dialog, "Save")
    expect(main).to_contain_text("daily 14")
    click(page, "Back up now")
    expect(page.locator("tr.opens", has_text="store")).to_contain_text("succeeded")
    expect(page.locator("tr.opens", has_text="store")).to_contain_text("passed last checked")
    assert list_accessibility_violations(page) == []

    with cluster.client(1) as client:
        client.post("/api/volumes/create", json={"name": "rows", "namespace": "store"}).raise_for_status()
        volume = open_page("volumes/rows?namespace=store").get_by_role("main")
        expect(volume).to_contain_text("the backups of store")
        expect(volume.get_by_role("button", name="Schedule backups")).to_have_count(0)
        client.delete("/api/volumes/rows?namespace=store").raise_for_status()
        client.delete("/api/stacks/store").raise_for_status()
    expect(page.locator("tr.opens", has_text="store")).to_have_count(0)
    click(page, "Find deleted stacks")
    main.get_by_role("link", name="store").click()
    confirm(page, "Restore", "create service web")
    expect(main).to_contain_text("succeeded restore 1")
    assert read_versions(cluster, "store") == {"web": "1"}

    confirm(page, "Restore latest", "replaced together")
    expect(main).to_contain_text("succeeded restore 2")
    confirm(page, "Undo restore", "replaced together")
    expect(main).to_contain_text("succeeded undo 3")
    click(page, "Pin")
    confirm(page, "Unpin", "the next backup deletes it")
    expect(main).not_to_contain_text("pinned")
    confirm(page, "Verify")
    expect(main.locator(".facts")).to_contain_text("data verified")
    assert list_accessibility_violations(page) == []


def test_a_missing_volume_is_recovered_from_the_stacks_page(open_page, cluster, tmp_path):
    def run(*words):
        done = cluster.cli(1, *map(str, words))
        assert done.returncode == 0, done.stdout + done.stderr

    project = {"services": {"web": service(1) | {"volumes": ["files:/data"]}}, "volumes": {"files": {}}}
    (file := tmp_path / "compose.yaml").write_text(json.dumps(project))
    (target := tmp_path / "target").mkdir()
    run("stack", "deploy", "-f", file, "album")
    options = "--volume", "files", "--schedule", "@yearly", "--directory", target, "-n", "album"
    run("volume", "backup-schedule", "create", "nightly", *options)
    run("volume", "backup-schedule", "run", "nightly", "-n", "album", "--wait")
    (folder,) = cluster.data_dir.glob("*/engine/volumes/*-files-IN-album-*")
    shutil.rmtree(folder)
    # A backup looks for the data at once, whereas the node does so only every 30 s.
    assert cluster.cli(1, "volume", "backup-schedule", "run", "nightly", "-n", "album", "--wait").returncode

    expect(open_page("volumes/files?namespace=album").get_by_role("button", name="Recover")).to_be_visible()
    page = open_page("stacks/album")
    confirm(page, "Recover", "of schedule nightly")
    expect(page.get_by_role("main")).to_contain_text("succeeded restore 1")
    assert list_accessibility_violations(page) == []

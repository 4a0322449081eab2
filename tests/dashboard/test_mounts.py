"""Tests that the Data tab and a volume's page show the location of each mount's live files."""

import pytest
import yaml
from playwright.sync_api import expect

pytestmark = pytest.mark.browser


def test_a_project_folder_is_shown_as_an_old_copy(open_page, cluster, tmp_path):
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs/old.log").write_text("old")
    (tmp_path / "app.conf").write_text("setting")
    mounts = ["./logs:/app/logs", "./app.conf:/etc/app.conf:ro", "cache:/cache"]
    web = {"image": "hivemind/whoami", "volumes": mounts}
    (tmp_path / "compose.yaml").write_text(yaml.safe_dump({"services": {"web": web}, "volumes": {"cache": {}}}))
    deployed = cluster.cli(1, "stack", "deploy", "-f", str(tmp_path / "compose.yaml"), "located")
    assert deployed.returncode == 0, deployed.stderr
    try:
        page = open_page("stacks/located/data")
        expect(page.get_by_role("table", name="mounts")).to_contain_text("config app.conf")
        page.get_by_text("is only an old copy").click()
        expect(page.get_by_text("hivemind cp web:/app/logs logs-live -n located")).to_be_visible()
        page.get_by_role("link", name="volume logs").click()
        expect(page.get_by_text("old.log")).to_be_visible()
        page.get_by_role("link", name="Overview").last.click()
        expect(page.get_by_role("table", name="mounts")).to_contain_text("./logs")
    finally:
        cluster.cli(1, "stack", "rm", "located", "--volumes", "--yes")

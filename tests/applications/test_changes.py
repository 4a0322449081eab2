"""Tests routine changes to catalogue apps: new settings, a failed upgrade, and a staging copy."""

import pytest
import yaml

from tests.applications import images
from tests.applications.gitea import Gitea
from tests.applications.miniflux import Miniflux
from tests.applications.platforms import Hivemind, open_platform

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak]


@pytest.fixture
def platform(tmp_path):
    with open_platform(Hivemind, tmp_path) as running:
        yield running


def export(platform, stack):
    platform.run("stack", "export", stack, "--directory", str(platform.folder / "export"))
    return platform.folder / "export/compose.yaml"


def test_miniflux_keeps_its_image_and_its_password_is_not_exported(platform):
    feeds = platform.install(Miniflux)
    feeds.set_up()
    platform.publish(feeds, 2)
    platform.run("catalog", "install", str(platform.find_template("miniflux")), "--set", "BATCH_SIZE=7")
    assert platform.run("exec", "miniflux/web", "--", "sh", "-c", "echo $BATCH_SIZE").strip() == "7"
    assert platform.list_running_releases() == {1}
    assert platform.cluster.cli_json(1, "catalog", "ls")[0]["new_images"]

    file = export(platform, "miniflux")
    for each in file.parent.iterdir():
        assert feeds.login["ADMIN_PASSWORD"] not in each.read_text()
        each.write_text(each.read_text().replace("miniflux.example.com", "staging.example.com"))
    refused = platform.cluster.cli(1, "stack", "deploy", "staging", "--file", str(file))
    assert refused.returncode != 0
    assert "SERVICE_PASSWORD_64_ADMIN" in refused.stderr
    assert [stack["name"] for stack in platform.cluster.get(1, "/stacks")["stacks"]] == ["miniflux"]
    feeds.run_journey()


def test_gitea_survives_a_failed_upgrade_and_is_installed_twice(platform):
    git = platform.install(Gitea)
    git.set_up()
    git.run_journey()
    # Under s6, the container exits 0 although Gitea fails.
    crash = "sed -i 's/gitea web/gitea unknown/' /etc/s6/gitea/run; exec s6-svscan /etc/s6"
    images.push(platform.registry, "gitea:latest", 2, Cmd=["sh", "-c", crash])
    platform.run("catalog", "upgrade", "gitea", status=1)
    git.wait_until_served()
    assert platform.cluster.cli_json(1, "volume", "snapshots", "gitea/files")

    file = export(platform, "gitea")
    project = yaml.safe_load(file.read_text())
    project["services"]["web"]["x-hivemind"]["routes"][0]["timeout"] = "5m"
    file.write_text(yaml.safe_dump(project))
    with git.keep_writing() as failures:
        platform.run("stack", "deploy", "gitea", "--file", str(file))
    assert (failures, platform.list_running_releases()) == ([], {1})

    platform.publish(git, 3)
    options = ("--name", "staging", "--domain", "staging.example.com", "--port", "22222=22223")
    platform.run("catalog", "install", str(platform.find_template("gitea")), *options)
    staging = platform.visit(Gitea, "staging", {})
    staging.ssh_port = 22223
    staging.set_up()
    for each in (staging, git):
        each.run_journey()
        each.check_data()
    assert platform.list_running_releases() == {1, 3}

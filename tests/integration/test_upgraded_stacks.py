"""Tests that stacks of version 0.7.0 keep their containers, settings, history and backups in a rolling upgrade."""

import json
import re

import pytest

from tests.stored.docker_site import POSTGRES_MAJOR, SECRETS, describe_project, describe_settings
from tests.support.cluster import PROGRAM
from tests.support.engine_api import EngineApi
from tests.support.git_server import GitServer
from tests.support.postgres_images import make_archive, name_image, why_missing
from tests.support.program_images import REDIS_IMAGE, redis_archive
from tests.support.released import RELEASES, released_program
from tests.support.stack_site import write_files
from tests.support.upgraded_site import IDLE, open_released_site

soak = pytest.mark.soak
REVERTS = "reverts manual changes"


def describe_shop(version=1):
    web = {"VERSION": str(version), "TITLE": "${TITLE:-none}", "TOKEN": "${TOKEN:-none}", "MODE": "from the file"}
    # Version 0.7.0 takes this text for the secret variable that has the same value.
    worker = {"QUEUE": "first-token-jobs"}
    return {"services": {"web": IDLE | {"environment": web}, "worker": IDLE | {"environment": worker}}}


def change_settings(site, stack, body):
    site.ask("PATCH", f"/stacks/{stack}/settings", body)
    site.run(f"stack wait {stack}")


def create_shop(site, stack="shop"):
    site.deploy(stack, describe_shop())
    variables = {"TITLE": "first", "TOKEN": {"value": "first-token", "secret": True}}
    services = {"web": {"variables": {"MODE": "saved"}}, "added": {"spec": {"name": "added", **IDLE}}}
    change_settings(site, stack, {"variables": variables, "services": services})
    site.deploy(stack)
    assert "HIVEMIND_SECRET_TOKEN" in site.ask("GET", f"/apps/worker?namespace={stack}")["env"]["QUEUE"]


def read_web(site, *names, stack="shop"):
    found = site.read_environment(f"{stack}/web")
    return [found.get(name) for name in names]


def test_the_next_deploy_restarts_only_a_service_with_manual_changes(tmp_path):
    with open_released_site(tmp_path, nodes=1) as site:
        create_shop(site)
        site.run("app update shop/added --env BY_HAND=1")
        before = site.list_containers()
        site.upgrade(1)
        assert site.list_restarted(before) == set()
        assert f"added: this deploy {REVERTS}" in site.deploy("shop")
        assert site.list_restarted(before) == {"shop/added"}
        site.run("env set TOKEN=second-token -n shop")
        assert site.ask("GET", "/apps/worker?namespace=shop")["env"]["QUEUE"] == "first-token-jobs"


def create_kiosk(site):
    site.deploy("kiosk", describe_project("kiosk"))
    change_settings(site, "kiosk", describe_settings("kiosk", "postgres", name_image(POSTGRES_MAJOR)))
    change_settings(site, "kiosk", {"services": {"removed": {"spec": None}}})


def create_forum(site, git):
    variables = {name: f"${{{name}}}" for name in ("PLAIN", "NAMED", "LISTED")} | {"TITLE": "${TITLE:-none}"}
    web = {"build": ".", "command": IDLE["command"], "stop_signal": "SIGKILL", "environment": variables}
    project = {"services": {"web": web, "worker": IDLE}}
    git.push("First", {"compose.yaml": json.dumps(project), "Dockerfile": "FROM busybox:local\nCOPY Dockerfile /\n"})
    site.create_secret("forum", "named", "named-value")
    site.create_secret("forum", "listed", "LISTED=listed-value\n")
    flags = "--variable PLAIN=plain --secret-variable NAMED=named --variables-secret listed"
    site.run(f"stack deploy forum --repository {git.url} {flags}")
    site.run("env set --secret TITLE=secret-title -n forum")


def create_unfinished(site):
    """The service needs two settings. Its first deploy fails, and so does the one with the first setting."""
    picky = IDLE | {"command": ["sh", "-c", '[ "$$A" ] && [ "$$B" ] && exec sleep 100000'], "restart": "always"}
    picky["environment"] = {"A": "${A:-}", "B": "${B:-}"}
    site.deploy("unfinished", {"services": {"web": picky}}, fails=True)
    site.run("env set A=1 -n unfinished", fails=True)


@soak
@pytest.mark.docker
def test_every_kind_of_stack_keeps_its_containers(docker_host, tmp_path, monkeypatch):
    if reason := why_missing(POSTGRES_MAJOR):
        pytest.skip(reason)
    engine = EngineApi(docker_host)
    for name, make in (
        (name_image(POSTGRES_MAJOR), lambda: make_archive(POSTGRES_MAJOR)),
        (REDIS_IMAGE, redis_archive),
    ):
        if not engine.has_image(name):
            engine.load_image(make())
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        with open_released_site(tmp_path, nodes=3, docker_host=docker_host) as site:
            create_kiosk(site)
            create_forum(site, git)
            create_shop(site)
            site.deploy("manual", describe_shop())
            site.run("app update manual/web --env BY_HAND=1")
            create_unfinished(site)
            old = {stack: site.find_newest_deploy(stack) for stack in ("kiosk", "forum")}
            before = site.list_containers()
            before.pop("unfinished/web", None)

            for number in (2, 3, 1):
                site.upgrade(number)
                assert site.list_restarted(before) <= {"unfinished/web"}
            assert f"web: this deploy {REVERTS}" in site.deploy("manual")
            site.run("env set B=1 -n unfinished")
            for stack in ("kiosk", "shop", "unfinished"):
                assert REVERTS not in site.deploy(stack)
            site.run("pipeline trigger forum --follow")
            assert site.list_restarted(before) == {"manual/web", "unfinished/web"}
            assert read_web(site, "A", "B", stack="unfinished") == ["1", "1"]

            def check_values(title):
                forum = read_web(site, "PLAIN", "NAMED", "LISTED", "TITLE", stack="forum")
                assert forum == ["plain", "named-value", "listed-value", title or "secret-title"]
                kiosk = read_web(site, "TITLE", "MODE", *SECRETS, stack="kiosk")
                assert kiosk == [title or "Grüße 😀", "from the settings", *SECRETS.values()]

            check_values(None)
            for stack in old:
                site.run(f"env set TITLE=changed -n {stack}")
            check_values("changed")
            site.run(f"stack rollback kiosk --to {old['kiosk']}")
            site.run(f"stack rollback forum --to {old['forum']} --exact")
            check_values(None)
            assert site.list_restarted(before) == {"manual/web", "unfinished/web", "kiosk/web", "forum/web"}


@soak
@pytest.mark.docker
def test_a_git_stack_shows_only_what_is_known_before_its_first_push(docker_host, tmp_path, monkeypatch):
    with GitServer(tmp_path) as git:
        monkeypatch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        with open_released_site(tmp_path, nodes=1, docker_host=docker_host) as site:
            git.push("First", {"compose.yaml": json.dumps(describe_shop())})
            site.create_secret("shop", "token", "first-token")
            site.run(f"stack deploy shop --repository {git.url} --variable TITLE=a --secret-variable TOKEN=token")
            site.run("app update shop/web --env BY_HAND=1")
            site.run("env set MODE=saved --service web -n shop")
            site.upgrade(1)

            def list_sources():
                rows = json.loads(site.run("env ls -n shop -o json"))
                return {row["name"]: row["source"] for row in rows if row["service"] is None}

            def read_sync():
                return re.search("unknown|drifted|in sync", site.run("stack ls"))[0]

            assert (read_sync(), list_sources()) == ("unknown", {"TITLE": "setting", "TOKEN": "secret"})
            for name, left in (("TITLE", {"TOKEN": "secret"}), ("TOKEN", {})):
                site.run(f"env unset {name} -n shop")
                assert (read_sync(), list_sources()) == ("drifted", left)
            site.run("pipeline trigger shop --follow")
            assert (read_sync(), list_sources()) == ("in sync", {})


@soak
def test_the_new_cli_explains_what_an_older_node_rejects(tmp_path):
    # Without its own metadata, the released program would report the version of this checkout.
    write_files(tmp_path, {"released/hivemind-0.7.0.dist-info/METADATA": "Name: hivemind\nVersion: 0.7.0\n"})
    with open_released_site(tmp_path, nodes=1) as site:
        site.deploy("shop", describe_shop())
        site.client = PROGRAM
        printed = site.run("set web -n shop --stop-grace-period 3s", fails=True)
        assert "unknown field" in printed
        assert "runs version 0.7.0, which may lack an option" in printed


@soak
def test_old_and_new_nodes_alternate_settings_and_rollbacks(tmp_path):
    with open_released_site(tmp_path, nodes=3) as site:
        site.deploy("shop", describe_shop())
        before = site.list_containers()
        site.upgrade(2)
        for first, second in ((2, 1), (1, 2)):
            site.entry = first
            site.run(f"env set MODE=set-{first} --service web -n shop")
            kept = site.find_newest_deploy("shop")
            site.entry = second
            site.run(f"env set --secret TOKEN=token-{second} TITLE=title-{second} -n shop")
            assert read_web(site, "MODE", "TOKEN") == [f"set-{first}", f"token-{second}"]
            site.entry = first
            site.run("env unset MODE --service web -n shop")
            assert read_web(site, "MODE", "TOKEN") == ["from the file", f"token-{second}"]
            site.entry = second
            site.run("stack rollback shop")
            assert read_web(site, "MODE", "TOKEN") == [f"set-{first}", f"token-{second}"]
            site.entry = first
            site.run(f"stack rollback shop --to {kept}")
            assert read_web(site, "MODE", "TOKEN") == [f"set-{first}", "none"]
            settled = site.list_containers()
            for site.entry in (second, first):
                site.deploy("shop")
                assert site.list_restarted(settled) == set()
            site.entry = second
            site.run("env unset MODE --service web -n shop")
            assert read_web(site, "MODE", "TITLE") == ["from the file", "none"]
        assert site.list_restarted(before) == {"shop/web"}
        settled = site.list_containers()
        site.upgrade(3, 1)
        site.deploy("shop")
        assert site.list_restarted(settled) == set()
        assert "state_differs" not in site.cluster.log_tails(100_000)


@soak
def test_earlier_recovery_points_and_deploys_are_restored_and_accept_settings(tmp_path):
    with open_released_site(tmp_path, nodes=1) as site:
        site.init_backups()
        site.deploy("shop", describe_shop(0))
        create_shop(site)
        site.run("backup run shop")
        point = site.ask("GET", "/backups/stacks/shop")["last_good_point"]
        first = site.find_newest_deploy("shop")
        site.upgrade(1)
        for line in (f"stack rollback shop --to {first}", f"backup restore shop --point {point} --yes"):
            site.run("env set TITLE=later TOKEN=later-token -n shop")
            site.run("env set MODE=later --service web -n shop")
            site.deploy("shop", describe_shop(2))
            site.run(line)
            assert read_web(site, "VERSION", "TITLE", "TOKEN", "MODE") == ["1", "first", "first-token", "saved"], line
            before = site.list_containers()
            site.run("env unset MODE --service web -n shop")
            assert site.list_restarted(before) == {"shop/web"}
            # This also replaces the worker, whose false reference must not follow the new value.
            site.run("env set TITLE=again TOKEN=next-token -n shop")
            found = read_web(site, "VERSION", "TITLE", "TOKEN", "MODE")
            assert found == ["1", "again", "next-token", "from the file"], line
            assert site.read_environment("shop/worker")["QUEUE"] == "first-token-jobs"


@soak
@pytest.mark.parametrize("level", [6, 7, 8], ids=RELEASES.get)
def test_a_released_client_deploys_and_changes_settings(tmp_path, level):
    with open_released_site(tmp_path, nodes=1) as site:
        create_shop(site)
        site.upgrade(1)
        released = site.client = released_program(tmp_path / "client", RELEASES[level])
        before = site.list_containers()
        site.deploy("shop", describe_shop(2))
        assert read_web(site, "VERSION", "TITLE", "TOKEN", "MODE") == ["2", "first", "first-token", "saved"]
        # Version 0.6.0 has no commands for settings.
        site.client = released if level >= 7 else site.cluster.program
        site.run("env set TITLE=second -n shop")
        site.run("env unset MODE --service web -n shop")
        site.client = released
        site.deploy("shop", describe_shop(3))
        assert site.list_restarted(before) == {"shop/web"}
        # A rollback also replaces the worker, to remove its false reference.
        site.run("stack rollback shop")
        assert read_web(site, "VERSION", "TITLE", "TOKEN", "MODE") == ["2", "second", "first-token", "from the file"]

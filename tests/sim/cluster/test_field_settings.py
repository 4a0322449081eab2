"""Tests `hivemind set`, `unset` and `rollback` in a simulated cluster, as a tenant's operator."""

import json
import shlex

import pytest

from api.formats.compose.loader.loading import load
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.parsing import commands_in_text, of_blocks
from tests.sim.cluster.test_added_databases import cluster as cluster
from tests.sim.cluster.test_added_databases import git as git
from tests.sim.cluster.test_added_databases import shop as shop
from tests.sim.cluster.test_stack_rendering import redeploy_changes_nothing
from tests.sim.cluster.test_stack_settings import BOX

pytestmark = pytest.mark.slow
soak = pytest.mark.soak


def set_fields(shop, service, *flags, **options):
    return shop.run("set", service, "-n", shop.name, *flags, **options)


def list_fields(shop, service):
    return {each["field"]: each["value"] for each in json.loads(set_fields(shop, service, "-o", "json"))}


def get_job(shop, name, stack=""):
    return shop.request("GET", f"/jobs/{name}?namespace={stack or shop.name}")["spec"]


def list_mounts(shop, service="web"):
    return [(each["name"], each["mount_path"]) for each in shop.app(service)["volumes"]]


def add_workers(shop):
    set_fields(shop, "worker", "--extends", "web", "--", "serve", "worker", "--eager=false")
    set_fields(shop, "report", "--extends", "web", "--schedule", "@yearly", "--", "serve", "report")


def back_up(shop):
    (shop.folder / "passphrase").write_text("correct horse")
    (shop.folder / "target").mkdir()
    shop.admin("backup", "init", shop.folder / "target", "--passphrase-file", shop.folder / "passphrase")
    shop.admin("backup", "run", shop.name)


def check_workers(shop, *expected):
    assert shop.read("VERSION", "GREETING", service="worker") == shop.read("VERSION", "GREETING") == list(expected)
    assert shop.read("DATABASE_URL", "TOKEN", service="worker") == shop.read("DATABASE_URL", "TOKEN")
    assert get_job(shop, "report")["env"] == shop.app("worker")["env"]


def test_workers_and_fields_survive_deploys_and_rollbacks(shop):
    shop.database("add", "mariadb")
    set_fields(shop, "web", "--volume", "uploads:/uploads")
    shop.deploy(1)
    assert "no earlier version" in shop.run("rollback", shop.name, fails=True)
    add_workers(shop)
    shop.env("set", "--service", "web", "--secret", "TOKEN=first")
    shop.deploy(2)
    check_workers(shop, "2", "hello")
    worker = shop.app("worker")
    assert (worker["args"][-1], worker["ports"], worker["volumes"]) == ("--eager=false", [], [])
    assert shop.read("TOKEN") == ["first"]

    set_fields(shop, "web", "--domain", f"{shop.domain}=80", "--redirect", f"www.{shop.domain}={shop.domain}")
    output = shop.run("rollback", shop.name)
    check_workers(shop, "1", "hello")
    assert (list_mounts(shop), shop.list_domains()) == ([("uploads", "/uploads")], [shop.domain, f"www.{shop.domain}"])
    for text in ("update worker: env.VERSION", "database mariadb", "volume uploads", f"domain www.{shop.domain}"):
        assert text in output

    shop.env("set", "GREETING=bad")
    assert "variables: GREETING" in shop.run("rollback", shop.name, "--dry-run")
    check_workers(shop, "1", "bad")
    shop.run("rollback", shop.name)
    check_workers(shop, "1", "hello")
    stack = shop.request("GET", f"/stacks/{shop.name}")
    assert (stack["manual_changes"], stack["unapplied"]) == ([], [])


@soak
def test_a_rollback_undoes_the_addition_change_and_removal_of_a_worker(shop):
    def list_services():
        return sorted(each["name"] for each in shop.request("GET", f"/apps?namespace={shop.name}")["apps"])

    shop.deploy(1)
    set_fields(shop, "worker", "--extends", "web", "--", "serve", "worker")
    shop.run("rollback", shop.name)
    assert list_services() == ["migrate", "web"]
    shop.run("rollback", shop.name)
    set_fields(shop, "worker", "--", "serve", "worker", "bad")
    shop.run("rollback", shop.name)
    assert shop.app("worker")["args"] == ["serve", "worker"]
    set_fields(shop, "worker", "--schedule", "@yearly")
    assert (list_services(), get_job(shop, "worker")["schedule"]) == (["migrate", "web"], "@yearly")
    shop.run("rollback", shop.name)
    assert shop.request("GET", f"/jobs?namespace={shop.name}")["jobs"] == []
    shop.run("unset", "worker", "-n", shop.name, "--all")
    assert list_services() == ["migrate", "web"]
    shop.run("rollback", shop.name)
    assert shop.app("worker")["running_replicas"] == 1
    redeploy_changes_nothing(shop, 1)


@soak
@pytest.mark.parametrize("command", [("rollback",), ("stack", "rollback")])
def test_a_rollback_to_an_older_deploy_keeps_workers_and_volumes_added_later(shop, command):
    shop.deploy(1)
    shop.deploy(2)
    add_workers(shop)
    set_fields(shop, "web", "--volume", "uploads:/uploads", "--stop-signal", "SIGINT")
    shop.run(*command, shop.name, "--to", 1)
    check_workers(shop, "1", "hello")
    assert (list_mounts(shop), shop.app()["stop_signal"]) == ([("uploads", "/uploads")], None)
    redeploy_changes_nothing(shop, 1)


@soak
def test_a_rollback_of_a_git_stack_undoes_a_variable_and_keeps_the_code(shop, git):
    for version in (1, 2):
        shop.write(version)
        shop.push(git)
    add_workers(shop)
    shop.env("set", "GREETING=bad")
    shop.run("rollback", shop.name)
    check_workers(shop, "2", "hello")
    shop.write(3)
    shop.push(git)
    assert "code: commit" in shop.run("rollback", shop.name)
    check_workers(shop, "2", "hello")


@soak
def test_a_rollback_after_an_automatic_one_reverts_no_good_change(shop):
    shop.deploy(1)
    shop.deploy(2)
    shop.deploy(3, environment={"CRASH": "1"}, fails=True)
    assert f"`hivemind rollback {shop.name} --stack --to 1`" in shop.run("rollback", shop.name, fails=True)
    assert shop.app()["env"]["VERSION"] == "2"


@soak
def test_released_commands_keep_their_behaviour_and_suggest_the_new_ones(shop):
    shop.deploy(1, name=shop.name)
    shop.deploy(2, name=shop.name)
    output = shop.run("set", "env", f"deploy/{shop.name}", "MORE=1", "-n", shop.name)
    assert f"`hivemind set {shop.name} -n {shop.name}`" in output
    assert list_fields(shop, shop.name) == {}
    assert "add --stack" in shop.run("rollback", shop.name, "--dry-run", fails=True)
    assert f"`hivemind rollback {shop.name} --stack`" in shop.run("rollback", shop.name, "-n", shop.name)
    assert shop.read("VERSION", "MORE", service=shop.name) == ["2", None]
    shop.run("rollback", shop.name, "--stack")
    assert shop.read("VERSION", service=shop.name) == ["1"]


@soak
def test_a_worker_waits_for_its_parent_and_the_status_says_so(shop):
    shop.deploy(1)
    add_workers(shop)
    set_fields(shop, "web", "-v", "uploads:/uploads")
    assert "no service web, which it extends" in shop.deploy(2, name="site")
    unapplied = shop.request("GET", f"/stacks/{shop.name}")["unapplied"]
    assert [(each["kind"], each["service"]) for each in unapplied] == [
        ("service", "report"),
        ("service", "worker"),
        ("volume", "web"),
    ]
    set_fields(shop, "site", "-v", "uploads:/uploads")
    set_fields(shop, "worker", "--extends", "site")
    shop.run("unset", "report", "-n", shop.name, "--all")
    assert shop.read("VERSION", service="worker") == ["2"]
    assert shop.request("GET", f"/stacks/{shop.name}")["unapplied"] == []


@soak
def test_an_edit_saves_only_the_difference_and_removals_persist(shop):
    def edit(**fields):
        before = json.loads(shop.run("api", "GET", f"/apps/web/history?namespace={shop.name}", "-o", "json"))
        before = before.get("data", before)["revisions"][0]["spec"]
        shop.patch(web={"edit": {"before": before, "after": before | fields}})
        return before

    shop.deploy(1)
    before = edit(volumes=[{"name": "uploads", "mount_path": "/uploads"}], resources={"memory_limit": "64M"})
    assert list(list_fields(shop, "web")) == ["volumes./uploads", "resources.memory_limit"]
    edit(volumes=[], env={key: text for key, text in before["env"].items() if key != "MODE"})
    assert list_fields(shop, "web") == {"env.MODE": None, "resources.memory_limit": "64M"}
    shop.deploy(2)
    assert shop.read("VERSION", "MODE") == ["2", None]
    shop.run("unset", "web", "-n", shop.name, "--all")
    assert (shop.read("MODE"), list_fields(shop, "web")) == (["a"], {})


@soak
def test_a_setting_replaces_the_manual_change_of_its_field(shop):
    shop.deploy(1)
    shop.run("app", "update", "web", "-n", shop.name, "--stop-signal", "SIGINT", "--health-tcp", "80")
    set_fields(shop, "web", "--health-interval", "7s")
    assert shop.request("GET", f"/stacks/{shop.name}")["manual_changes"] == [
        {"service": "web", "fields": ["stop_signal"]}
    ]
    shop.deploy(2)
    assert (shop.app()["health_check"]["tcp"]["port"], shop.app()["health_check"]["interval"]) == (80, "7s")


@soak
def test_a_rollback_reverts_a_redirect_setting(shop):
    def list_redirects():
        return [each.get("redirect") for each in shop.app()["routes"]]

    shop.deploy(1, **{"x-hivemind": {"routes": [{"domain": shop.domain}]}})
    set_fields(shop, "web", "--redirect", f"{shop.domain}=elsewhere.test")
    (redirect,) = list_redirects()
    shop.run("rollback", shop.name)
    assert (bool(redirect), list_redirects()) == (True, [None])
    shop.run("rollback", shop.name)
    assert list_redirects() == [redirect]
    assert "expected a service of stack" in set_fields(shop, "wbe", fails=True)


@soak
def test_removing_a_restricted_route_keeps_its_access_restrictions(shop):
    routes = [{"domain": shop.domain}, {"domain": shop.domain, "path": "/admin", "allow_from": ["10.0.0.0/8"]}]
    shop.deploy(1, **{"x-hivemind": {"routes": routes}})
    assert "keeps its guards" in set_fields(shop, "web", "--remove", f"routes.{shop.domain}/admin")
    assert [each.get("allow_from") for each in shop.app()["routes"] if each.get("path") == "/admin"] == [["10.0.0.0/8"]]
    set_fields(shop, "web", "--remove", f"routes.{shop.domain}")
    assert shop.list_domains() == []


@soak
def test_settings_pass_admission_with_their_authors_permissions(shop):
    set_fields(shop, "web", "--privileged")
    shop.write()
    done = shop.cluster.cli(1, "stack", "deploy", shop.name, "-f", str(shop.file))
    assert (done.returncode != 0, "--approve" in done.stderr) == (True, True), done.stderr
    shop.run("unset", "web", "privileged", "-n", shop.name)
    shop.deploy(1)
    for flags in (("--privileged",), ("--volume", "/etc:/host"), ("--volume", "other/data:/data")):
        set_fields(shop, "web", *flags, fails=True)
        set_fields(shop, "worker", "--extends", "web", *flags, fails=True)
    assert (list_fields(shop, "web"), list_fields(shop, "worker")) == ({}, {})


@soak
def test_bad_settings_are_refused_with_their_field(shop):
    shop.deploy(1)
    shop.database("add", "mariadb")
    set_fields(shop, "worker", "--extends", "web", "--", "serve", "worker")
    number = shop.request("GET", f"/stacks/{shop.name}")["last_deploy"]["number"]
    for service, change, status, text in (
        ("web", {"patch": {"colour": 1}}, 400, "patch.colour: expected one of the fields"),
        ("web", {"patch": {"name": "other"}}, 400, "patch.name"),
        ("web", {"patch": {"image": None}}, 400, "patch.image"),
        ("web", {"patch": {"volumes": [{"name": "a", "mount_path": "b"}]}}, 400, "patch.volumes"),
        ("web", {"patch": {"labels": {"hivemind.stack": "other"}}}, 400, "belongs to the cluster"),
        ("web", {"patch": {"schedule": "@daily"}}, 400, "add a cron job with `extends`"),
        ("web", {"patch": {"stop_grace_period": "soon"}}, 400, "stop_grace_period"),
        ("web", {"unset": ["volumes"]}, 404, "there is no setting 'volumes'"),
        ("web", {"extends": "migrate"}, 409, "already has a service 'web'"),
        ("other", {"extends": "wbe"}, 400, "expected one of migrate, web"),
        ("other", {"extends": "worker"}, 400, "expected 'web'"),
        ("other", {"extends": "mariadb"}, 400, "no database"),
        ("other", {"extends": "web", "patch": {"schedule": "often"}}, 400, "schedule"),
        ("other", {"extends": "web", "patch": {"schedule": "@daily", "ports": [{"container_port": 1}]}}, 400, "a job"),
        ("mariadb", {"patch": {"image": BOX["image"]}}, 400, "database upgrade"),
        ("mariadb", {"patch": {"scratch": [{"mount_path": "/var/lib/mysql"}]}}, 400, "must keep the mounts"),
        ("mariadb", {"patch": {"mode": "global"}}, 400, "two servers"),
    ):
        assert text in shop.patch(status, **{service: change})
    assert shop.request("GET", f"/stacks/{shop.name}")["last_deploy"]["number"] == number


@soak
def test_the_export_has_workers_and_fields(shop, tmp_path):
    shop.deploy(1)
    shop.database("add", "mariadb")
    shop.env("set", "--secret", "KEY=the-key")
    add_workers(shop)
    set_fields(shop, "web", "-v", "uploads:/uploads", "--health-tcp", "80", "--env-rm", "MODE", "--user", "7")
    files = shop.request("GET", f"/stacks/{shop.name}/file?settings=true")
    assert "# web: not exported: health_check." in files["file"]
    (tmp_path / "exported.yaml").write_text(files["file"])
    services = load([tmp_path / "exported.yaml"], environment={"KEY": "other", "PASSWORD_OF_MARIADB": "pw"}).document[
        "services"
    ]
    web, worker = services["web"], services["worker"]
    assert (web["user"], web["volumes"][0]["target"], "MODE" in web["environment"]) == ("7", "/uploads", False)
    assert worker["environment"] == web["environment"]
    assert (worker["command"][1], services["report"]["x-hivemind"]["schedule"]) == ("worker", "@yearly")


@soak
def test_a_rollback_undoes_a_limit_of_a_database_and_keeps_the_code(shop):
    shop.database("add", "mariadb")
    shop.deploy(1)
    shop.deploy(2)
    set_fields(shop, "mariadb", "--memory-limit", "64M")
    shop.run("rollback", shop.name)
    assert (shop.app("mariadb")["resources"].get("memory_limit"), shop.app()["env"]["VERSION"]) == (None, "2")


@soak
def test_a_clone_has_the_workers_and_suspends_the_schedule(shop):
    shop.deploy(1)
    add_workers(shop)
    set_fields(shop, "web", "--volume", "uploads:/uploads", "--port", "18080:80")
    back_up(shop)
    copy = f"{shop.name}-copy"
    shop.admin("stack", "clone", shop.name, copy)
    shop.write(2)
    shop.run("stack", "deploy", copy, "-f", shop.file)
    report = get_job(shop, "report", copy)
    assert (report["suspended"], report["env"]["VERSION"], shop.app("worker", copy)["env"]["VERSION"]) == (
        True,
        "2",
        "2",
    )
    assert [each["host_port"] for each in shop.app("web", copy)["ports"]] == [None]
    assert not get_job(shop, "report").get("suspended")


@soak
def test_manifests_from_git_get_fields_workers_and_rollbacks(shop, git):
    def push(version):
        container = {"name": "web", "image": BOX["image"], "imagePullPolicy": "Never", "command": ["serve", "web"]}
        container["env"] = [{"name": "VERSION", "value": version}]
        template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}}
        spec = {"selector": {"matchLabels": {"app": "web"}}, "template": template}
        manifest = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}
        shop.push(git, files={"web.yaml": json.dumps(manifest)})

    push("1")
    add_workers(shop)
    set_fields(shop, "web", "--volume", "uploads:/uploads")
    push("2")
    check_workers(shop, "2", None)
    shop.run("rollback", shop.name)
    check_workers(shop, "1", None)
    assert list_mounts(shop) == [("uploads", "/uploads")]


@soak
def test_a_rollback_can_target_a_restored_version_but_does_not_undo_a_restore(shop):
    shop.deploy(1)
    back_up(shop)
    shop.deploy(2)
    shop.admin("backup", "restore", shop.name, "--yes")
    shop.save_domain()
    assert "`hivemind backup undo" in shop.run("rollback", shop.name, fails=True)
    shop.deploy(3)
    shop.run("rollback", shop.name)
    assert shop.app()["env"]["VERSION"] == "1"


def test_the_settings_in_the_manual_can_be_saved_before_the_first_deploy(shop):
    (page,) = pages(["service-settings"])
    for command in (*(command for _, command in of_blocks(page)), *commands_in_text(page)):
        words = shlex.split(command.replace("shop", shop.name))[1:]
        shop.run(*words, fails=words[0] == "rollback")
    assert list_fields(shop, "cleanup").keys() >= {"extends", "schedule", "args", "time_zone"}
    assert list_fields(shop, "web").keys() == {"health_check", "volumes./app/uploads", "routes.www.example.com"}


def test_the_examples_of_set_and_unset_work_in_their_order(shop):
    (page,) = pages(["command-reference"])
    for _, command in of_blocks(page):
        if command.startswith(("hivemind set ", "hivemind unset ")) and " -n shop " in command:
            shop.run(*shlex.split(command.replace("shop", shop.name))[1:])
    assert list_fields(shop, "web").keys() == {"routes.www.example.com", "system_packages"}


def test_a_job_is_refused_if_it_would_open_an_empty_copy_of_the_sqlite_database_of_web(shop):
    shop.deploy(1)
    set_fields(shop, "web", "-v", "data:/data", "-e", "DB=sqlite:////data/site.db")
    job = ("--extends", "web", "--schedule", "@yearly")
    error = set_fields(shop, "report", *job, fails=True)
    assert "DB names a database in it" in error
    assert shop.request("GET", f"/jobs?namespace={shop.name}")["jobs"] == []
    share, decline = (shlex.split(each) for each in error.split("`")[1::2])
    assert "does not get" not in set_fields(shop, "other", *job, *decline)
    set_fields(shop, "web", *share)
    assert "does not get" not in set_fields(shop, "report", *job, *share) + shop.deploy(2)
    assert [(each["name"], each["mount_path"]) for each in get_job(shop, "report")["volumes"]] == list_mounts(shop)


def test_deploys_warn_of_a_volume_that_a_worker_lacks_until_the_user_decides(shop):
    warning = "does not get the volume uploads, which web has at /uploads"
    shop.deploy(1)
    set_fields(shop, "worker", "--extends", "web", "--", "serve", "worker")
    assert warning in set_fields(shop, "web", "-v", "uploads:/uploads")
    assert warning in set_fields(shop, "report", "--extends", "web", "--schedule", "@yearly")
    assert warning in shop.deploy(2)
    for name in ("worker", "report"):
        set_fields(shop, name, "--remove", "volumes./uploads")
    assert warning not in shop.deploy(3)
    assert list_mounts(shop, "worker") == []

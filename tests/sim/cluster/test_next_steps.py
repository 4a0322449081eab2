"""Tests that the commands suggested after a failed deploy repair the stack when they are run as printed."""

import json
import re
import shlex

import pytest

pytestmark = pytest.mark.slow

NEEDS = ("MAIL_KEY", "SESSION_KEY")


async def web(process):
    environment = process.read_environment()
    if "REVISION" in process.argv:
        process.print("FAILED: Can't locate revision identified by '2'", "stderr")
        return 255
    for name in (name for name in process.argv[1:] if not environment.get(name)):
        process.print(f"KeyError: '{name}'", "stderr")
        return 1
    for name in (name for name in process.argv[1:] if environment[name] == "wrong"):
        process.print(f"ValueError: {name} is invalid", "stderr")
        return 1
    return await process.serve()


async def listen(process):
    """Serve only on the port in PORT."""
    port = int(process.read_environment()["PORT"])
    process.port_map = {port: process.port_map[port]} if port in process.port_map else {}
    return await process.serve()


class Shop:
    def __init__(self, cluster, folder):
        self.cluster, self.file = cluster, folder / "compose.yaml"

    def write(self, *needs, services=("web",), **more):
        service = {"image": "app:local", "pull_policy": "never", "command": ["web", *needs], "restart": "always"}
        # Only MAIL_KEY can come from a stack variable.
        service |= {"environment": {"MAIL_KEY": "${MAIL_KEY:-}"}, "x-hivemind": {"progress_deadline": "10s"}, **more}
        self.file.write_text(json.dumps({"name": "shop", "services": dict.fromkeys(services, service)}))

    def run(self, line, code=0):
        done = self.cluster.cli(1, *shlex.split(line))
        assert code in (None, done.returncode), done.stdout + done.stderr
        return done.stderr

    def read(self):
        return json.loads(self.cluster.cli(1, "stack", "info", "shop", "-o", "json").stdout)

    def follow(self, output):
        """Type the first printed command until none is printed, and return the commands."""
        typed = []
        while commands := re.findall(r"^Step 1: .* Run `hivemind (.*)`$", output, re.MULTILINE):
            typed.append(commands[0])
            assert len(typed) < 8, typed
            output = self.run(commands[0].replace("=VALUE", "=value"), code=None)
        stack = self.read()
        assert (stack["summary"]["status"], stack["next_steps"], stack["outage"]) == ("running", [], ""), output
        return typed


@pytest.fixture
def shop(simulate, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    programs = dict.fromkeys(("redis-server", "postgres", "other"), lambda process: process.serve())
    monkeypatch.setattr("consensus.model.process_engine_support._runs_program_from_image", lambda _: False)
    return Shop(simulate(nodes=1, programs={"web": web, "listen": listen, **programs}), tmp_path)


def add_service(shop):
    spec = {"name": "cache", "image": "app:local", "command": ["other"], "replicas": 1}
    with shop.cluster.client(1) as client:
        response = client.patch("/api/stacks/shop/settings", json={"services": {"cache": {"spec": spec}}})
    assert response.is_success, response.text
    shop.run("stack wait shop")


BEGINNINGS = {
    "nothing": lambda shop: None,
    "database": lambda shop: shop.run("database add redis -n shop"),
    "two databases": lambda shop: [shop.run(f"database add {name} -n shop") for name in ("redis", "postgres")],
    "service": add_service,
}


@pytest.mark.parametrize("beginning", BEGINNINGS)
def test_settings_alone_repair_a_first_deploy(shop, beginning):
    BEGINNINGS[beginning](shop)
    shop.write(*NEEDS)
    output = shop.run("stack deploy shop", code=1)
    assert "Rolled back" not in output
    assert shop.follow(output) == [
        "env set -n shop MAIL_KEY=VALUE --secret",
        "env set -n shop --service web SESSION_KEY=VALUE --secret",
    ]
    assert {each["name"]: each["status"] for each in shop.read()["services"]}["web"] == "running"


@pytest.mark.parametrize("scope", ["", "--service web "])
def test_a_wrong_value_is_corrected_where_it_was_set(shop, scope):
    shop.write("MAIL_KEY")
    shop.run("stack deploy shop", code=1)
    output = shop.run(f"env set -n shop {scope}MAIL_KEY=wrong", code=1)
    assert shop.follow(output) == [f"env set -n shop {scope}MAIL_KEY=VALUE"]


def test_a_discarded_credential_is_set_again_as_a_secret(shop):
    shop.write("MAIL_KEY", environment={"MAIL_KEY": "${MAIL_KEY:-default}"})
    shop.run("stack deploy shop")
    output = shop.run("env set -n shop --no-secret MAIL_KEY=wrong", code=1)
    assert shop.follow(output) == ["env set -n shop MAIL_KEY=VALUE --secret"]


def test_a_changed_stack_variable_names_the_service_that_keeps_its_own(shop):
    shop.write()
    shop.run("stack deploy shop")
    assert "keeps its own" not in shop.run("env set -n shop --service web MAIL_KEY=old")
    assert "web keeps its own value of MAIL_KEY" in shop.run("env set -n shop MAIL_KEY=new")


def test_a_variable_that_the_files_override_is_set_for_the_service(shop):
    shop.write("MAIL_KEY", environment={"MAIL_KEY": ""})
    typed = shop.follow(shop.run("stack deploy shop", code=1))
    assert typed[-1] == "env set -n shop --service web MAIL_KEY=VALUE --secret"


def test_a_second_failed_deploy_with_a_new_service_is_not_rolled_back(shop):
    shop.write("MAIL_KEY")
    shop.run("stack deploy shop", code=1)
    shop.write("MAIL_KEY", services=("web", "worker"))
    output = shop.run("stack deploy shop", code=1)
    assert "hivemind stack rollback" not in output
    assert shop.follow(output) == ["env set -n shop MAIL_KEY=VALUE --secret"]
    assert [each["name"] for each in shop.read()["services"]] == ["web", "worker"]


def test_the_next_steps_lead_from_a_rollback_to_the_new_version(shop):
    shop.write()
    assert "Step 1" not in shop.run("stack deploy shop")
    shop.write("MAIL_KEY", "REDIS_URL")
    typed = shop.follow(shop.run("stack deploy shop", code=1))
    deploy = "stack deploy shop"
    assert typed == ["env set -n shop MAIL_KEY=VALUE --secret", deploy, "database add redis -n shop", deploy]


def test_an_unrelated_setting_does_not_hide_the_missing_variable(shop):
    shop.write()
    shop.run("stack deploy shop")
    shop.write("SESSION_KEY")
    shop.run("stack deploy shop", code=1)
    shop.run("env set -n shop OTHER=1")
    assert shop.follow(shop.run("stack info shop"))[-2:] == [
        "env set -n shop --service web SESSION_KEY=VALUE --secret",
        "stack deploy shop",
    ]


def test_code_that_lacks_an_applied_migration_gets_a_matching_hint(shop):
    shop.write("REVISION")
    shop.run("stack deploy shop", code=1)
    (step,) = shop.read()["next_steps"]
    assert step["text"].startswith("The database has a migration that this code lacks. Put that migration's file back")


def test_a_domain_with_an_explicit_port_is_updated_when_the_port_variable_changes_or_rolls_back(shop):
    def list_ports():
        web = json.loads(shop.cluster.cli(1, "app", "info", "shop/web", "-o", "json").stdout)
        return [each["port"] for each in web["routes"]]

    shop.write(command=["listen"], environment={"PORT": "${PORT:-8000}"}, expose=["${PORT:-8000}"])
    shop.run("stack deploy shop")
    shop.run("domain add http://shop.example.com=8000 web -n shop --save")
    typed = shop.follow(shop.run("env set -n shop PORT=9000", code=1))
    assert typed == ["set web -n shop --env PORT=9000 --domain http://shop.example.com=9000"]
    shop.run("domain add http://www.example.com=9000 web -n shop --save")
    assert list_ports() == [9000, 9000]
    shop.run("rollback shop --to 2")
    assert list_ports() == [8000, 8000]


def test_no_advice_removes_a_domain_that_waits_for_the_first_deploy(shop):
    shop.run("database add redis -n shop")
    shop.run("set web -n shop --domain http://shop.example.com=80")
    assert [each["command"] for each in shop.read()["next_steps"]] == [["stack", "deploy", "shop"]]


def test_a_successful_command_warns_if_the_site_is_not_running(shop):
    assert "No site is running" in shop.run("database add redis -n shop")
    shop.write(ports=["28080:80"])
    shop.run("stack deploy shop")
    shop.run("stack stop shop")
    for line in ("env set -n shop MAIL_KEY=value", "stack wait shop"):
        output = shop.run(line)
        assert "succeeded.\nThe site is down: all services are stopped.\n" in output
    assert shop.follow(shop.run("stack info shop")) == ["stack start shop"]

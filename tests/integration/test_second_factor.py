"""Tests the two-factor authentication (2FA) commands against a real daemon."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from hivemind.cli.main import cli
from tests.hivemind.manual.followed import ON_HOSTS, pages
from tests.hivemind.manual.parsing import commands_in_text
from tests.support.authenticator_app import compute_code
from tests.support.cluster import Cluster

LOGIN = {"username": "ann", "password": "plough nectar violin"}


@pytest.fixture
def single_node(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(nodes=1, data_dir=tmp_path) as cluster:
        yield cluster


def test_the_documented_2fa_commands_work(single_node: Cluster) -> None:
    typed = {"hivemind totp reset USER"}
    environment = single_node.login_variables(1) | {"HIVEMIND_USERNAME": None, "HIVEMIND_PASSWORD": None}

    def run(command: str, *arguments: str, stdin: str = LOGIN["password"]) -> str:
        typed.add(f"hivemind {command}")
        done = CliRunner().invoke(cli, [*command.split(), *arguments], input=stdin, env=environment)
        assert done.exit_code == 0, done.output
        return done.stdout

    def enable() -> tuple[str, list[str]]:
        run("login", "-u", "ann", "--password-stdin")
        url = json.loads(run("totp enable", "--password-stdin", "-o", "json"))["otpauth_url"]
        return url, run("totp confirm", compute_code(url, time.time())).split()

    with single_node.client(1) as admin:
        admin.post("/api/users", json=LOGIN).raise_for_status()
        url, codes = enable()
        admin.post("/api/cluster/rotate-secrets-key").raise_for_status()
        run("login", "-u", "ann", "-p", LOGIN["password"], stdin=compute_code(url, time.time() + 30))
        codes = run("totp recovery-codes", "--password-stdin", "--code", codes[0]).split()
        run("totp disable", "--password-stdin", "--code", codes[0])
        enable()
        key = admin.post("/api/auth/api-keys", json={"name": "reset"}).json()["data"]["key"]
    run("totp reset", "ann", "--token", key)
    run("login", "-u", "ann", "--password-stdin")
    (page,) = pages(["second-factor"])
    assert {command for command in commands_in_text(page) if not command.startswith(ON_HOSTS)} <= typed

"""Tests that destructive commands name the data and accept --yes, and that `env set` warns about likely secrets."""

import json
import re
from collections.abc import Iterator

import click
import pytest

from hivemind.cli.main import cli
from tests.api.conftest import Client
from tests.hivemind.cli import test_git_stacks

bridge, hivemind, world = test_git_stacks.bridge, test_git_stacks.hivemind, test_git_stacks.world

DESTROYS = re.compile(r"\b(delet|discard|eras|purg|replac|overwrit)", re.IGNORECASE)
DATA = re.compile(r"\b(data|volumes?|contents|backups|recovery points?|disks?)\b", re.IGNORECASE)
KEEPS_DATA = {
    "it only reads": {"backup ls"},
    "it sets a retention period, or enables a later cleanup": {
        "stack previews enable",
        "volume backup-schedule create",
        "volume backup-schedule update",
    },
    "it moves or keeps the data": {
        "backup init",
        "helm uninstall",
        "node drain",
        "set",
        "volume backup-schedule delete",
        "volume kept recover",
        "volume update",
    },
}
MOUNTS = [{"type": "volume", "source": name, "target": f"/{name}"} for name in ("uploads", "shared")]
COMPOSE = {
    "services": {"web": {"image": "x", "volumes": MOUNTS}},
    "volumes": {"uploads": {}, "shared": {"external": True}},
}


def list_commands(command: click.Command, path: str = "") -> Iterator[tuple[str, click.Command]]:
    if isinstance(command, click.Group):
        for name, inner in command.commands.items():
            yield from list_commands(inner, f"{path} {name}".strip())
    else:
        yield path, command


def mentions_data_loss(command: click.Command) -> bool:
    texts = [command.help or "", *(getattr(each, "help", None) or "" for each in command.params)]
    return any(DESTROYS.search(text) and DATA.search(text) for text in texts)


def test_every_command_that_deletes_data_accepts_yes():
    without_flag = {
        path
        for path, command in list_commands(cli)
        if mentions_data_loss(command) and not any("--yes" in each.opts for each in command.params)
    }
    assert without_flag == set().union(*KEEPS_DATA.values())


async def deploy(world) -> Client:
    admin = Client(world, await world.login())
    for method, path, body in (
        ("POST", "/volumes/create", {"name": "shop/shared"}),
        ("PUT", "/stacks/shop", {"compose": COMPOSE}),
    ):
        status, response = await admin.send(method, path, body)
        assert status < 300, response
    return admin


@pytest.mark.parametrize("flags", [(), ("--volumes",), ("--volumes", "--yes")])
async def test_stack_rm_names_only_the_deleted_volumes(world, hivemind, flags):
    await deploy(world)
    done = await hivemind("stack", "rm", "shop", "-o", "json", *flags)
    assert (done.exit_code, json.loads(done.stdout)["name"]) == (0, "shop")
    assert done.stderr == ("Deleted the data of volume shop/uploads.\n" if flags else "")


async def test_stack_rm_says_that_the_files_of_a_host_path_stay(world, hivemind):
    volumes = {"uploads": {}, "media": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/media"}}}
    mounts = [{"type": "volume", "source": name, "target": f"/{name}"} for name in volumes]
    services = {"web": {"image": "web", "volumes": mounts}}
    admin = Client(world, await world.login())
    status, response = await admin.send("PUT", "/stacks/shop", {"compose": {"services": services, "volumes": volumes}})
    assert status < 300, response
    done = await hivemind("stack", "rm", "shop", "--volumes")
    assert done.stderr.splitlines() == [
        "Deleted the data of volume shop/uploads.",
        "Deleted volume shop/media. The files stay on the node or file server.",
    ]


async def test_tenant_delete_names_the_deleted_volumes(world, hivemind):
    tenant = json.loads((await hivemind("tenant", "create", "team", "-o", "json")).stdout)["id"]
    for command in (f"tenant add-namespace {tenant} red", "volume create red/files", "volume create other/files"):
        assert (await hivemind(*command.split())).exit_code == 0
    done = await hivemind("tenant", "delete", tenant, "--cascade", "--volumes", "--yes")
    assert (done.exit_code, done.stderr) == (0, "Deleted the data of volume red/files.\n")


async def test_env_set_warns_about_likely_secrets_and_stores_them_as_given(world, hivemind):
    async def set_variables(*words):
        done = await hivemind("env", "set", "-n", "shop", "-d", *words)
        assert done.exit_code == 0, done.stderr
        assert "value-" not in done.stderr
        return re.findall(r"warning: (.*) looks? like", done.stderr)

    warned = await set_variables("SECRET_KEY=value-one", "DSN=db://u:value-two@db", "MODE=a", "VITE_KEY=value-six")
    assert warned == ["SECRET_KEY, DSN"]
    assert "value-one" in (await hivemind("env", "ls", "-n", "shop")).stdout
    assert await set_variables("--no-secret", "SECRET_KEY=value-one") == []
    assert await set_variables("--secret", "SECRET_KEY=value-one") == []
    assert await set_variables("SECRET_KEY=value-ten") == []


async def test_a_stopped_stack_is_stopped_in_tables_and_scaled_down_in_json(world, hivemind):
    await deploy(world)
    assert (await hivemind("stack", "stop", "shop", "-d")).exit_code == 0
    for command in ("app ls", "app ls --filter status=stopped", "app info shop/web", "stack info shop"):
        done = await hivemind(*command.split())
        assert "stopped" in done.stdout
        assert "scaled_down" not in done.output
        assert "scaled_down" in (await hivemind(*command.split(), "-o", "json")).stdout

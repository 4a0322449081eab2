"""Tests the CLI commands for cloud machines and single-use join tokens."""

import subprocess
from typing import Any

import pytest
import trio

from api.interfaces.cloud_types import CloudAway
from consensus import commands as c
from consensus.model.cloud_provider import CloudProvider
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


async def test_an_incomplete_list_shows_a_warning(world: Any, hivemind: Hivemind) -> None:
    await world.propose(c.CreateCloudProvider(CloudProvider(name="aws", provider_type="aws", region="r")))
    assert "t3.micro" in (await hivemind("cloud", "ls")).output
    world.cloud.refuses = CloudAway("AWS: timeout")
    listed = await hivemind("cloud", "ls")
    assert (listed.exit_code, "provider aws does not list its machines: AWS: timeout" in listed.stderr) == (0, True)


async def test_a_single_use_join_token_is_created(world: Any, hivemind: Hivemind) -> None:
    printed = await hivemind("cluster", "token", "--once", "--ttl", "1h")
    (token,) = world.fsm.state.join_tokens.values()
    assert token.uses == 1
    assert token.expires_at_s == token.created_at_s + 3600
    assert printed.stdout.startswith("hm1.abc.")
    assert (await hivemind("cluster", "token", "--once", "ls")).exit_code == 2


async def test_a_machine_joins_over_ssh(world: Any, hivemind: Hivemind, monkeypatch: pytest.MonkeyPatch) -> None:
    async def join() -> None:
        while not world.fsm.state.join_tokens:
            await world.fsm.watch.wait_past_index(world.fsm.watch.index)
        (token,) = world.fsm.state.join_tokens
        await world.propose(c.UseJoinToken(token, "new"))

    monkeypatch.setattr(subprocess, "run", lambda argv, **more: subprocess.CompletedProcess(argv, 0))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(join)
        done = await hivemind("node", "add", "root@host")
    assert (done.exit_code, done.stdout) == (0, "root@host is node new\n"), done.output


async def test_an_ssh_failure_is_reported_and_revokes_the_join_token(
    world: Any, hivemind: Hivemind, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran = []

    def run(argv: list[str], *, input: bytes, check: bool) -> subprocess.CompletedProcess[bytes]:
        ran.append((argv, input.decode()))
        return subprocess.CompletedProcess(argv, 255)

    monkeypatch.setattr(subprocess, "run", run)
    done = await hivemind("node", "add", "--sudo", "ann@host")
    assert (done.exit_code, "ssh exited with 255" in done.stderr) == (1, True)
    assert not world.fsm.state.join_tokens
    ((argv, script),) = ran
    assert argv == ["ssh", "--", "ann@host", "sudo -n sh -s"]
    assert "\nHIVEMIND_JOIN_TOKEN=hm1.abc." in script
    assert "server='http://10.0.0.1:4483'" in script
    assert (await hivemind("node", "add", "--", "-oProxyCommand=x")).exit_code == 2
    assert len(ran) == 1

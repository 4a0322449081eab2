"""Tests that a new machine's setup script reports its progress and advertises a reachable address."""

import os
import subprocess
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio
import yaml

from api.app import create_app
from consensus import commands
from consensus.model.cloud_machine import MachinePhase, MachineSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.queries.nodes.machine_request import derive_join_token_secret, make_create_machine_command
from hivemind.cloud import progress, user_data
from hivemind.installation.script import script
from tests.api.conftest import World
from tests.hivemind.cloud.servers import Server, served

TOKEN = f"hm1.ca.{derive_join_token_secret(b'key', 'op1')}"
PUBLIC = "5.75.1.2"


@pytest.mark.parametrize(
    ("own", "seen", "default", "expected"),
    [
        pytest.param("10.0.0.5", "10.0.0.5", PUBLIC, "10.0.0.5", id="a private network beside a public address"),
        pytest.param("10.0.0.5", "", PUBLIC, "10.0.0.5", id="the same, at a node of an earlier version"),
        pytest.param("172.31.0.5", PUBLIC, "172.31.0.5", PUBLIC, id="a translated address, and a cluster elsewhere"),
        pytest.param("172.31.0.5", "172.31.0.5", "172.31.0.5", "", id="the cluster's own network"),
        pytest.param(PUBLIC, PUBLIC, PUBLIC, "", id="public addresses"),
        pytest.param(PUBLIC, "192.168.1.1", PUBLIC, "", id="a router that masquerades before the node"),
        pytest.param("100.64.0.5", "100.64.0.5", PUBLIC, "100.64.0.5", id="Tailscale"),
        pytest.param("2a01:4f8::5", "2a01:4f8::5", PUBLIC, "2a01:4f8::5", id="IPv6"),
        pytest.param("10.0.0.5", "<html>", "10.0.0.5", "", id="the page of a proxy"),
    ],
)
def test_the_advertise_address_is_chosen(own: str, seen: str, default: str, expected: str) -> None:
    assert progress.choose_advertise_address(own=own, seen=seen, default=default) == expected


@pytest.mark.slow
def test_the_script_reports_each_stage_and_passes_the_address_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first node has no leader, and the installation from the second one fails."""
    installer = f'echo "$*" >>{tmp_path}/calls\ncase $2 in *127.0.0.3*) echo "error: no pip" >&2; exit 1 ;; esac\n'
    monkeypatch.setattr(user_data, "script", lambda: installer)
    answers = (httpx2.Response(503), httpx2.Response(200, text=PUBLIC), httpx2.Response(200, text=PUBLIC))
    nodes = [Server({"POST /install/progress": lambda request, match, answer=answer: answer}) for answer in answers]
    with (
        served(nodes[0], "127.0.0.2") as first,
        served(nodes[1], "127.0.0.3") as second,
        served(nodes[2], "127.0.0.4") as third,
    ):
        text = user_data.make_join_script(token=TOKEN, servers=(first, second, third), members=("a:1",), within_s=600)
        file = tmp_path / "join.sh"
        file.write_text(text.replace("/etc/systemd", str(tmp_path)))
        environment = {"PATH": os.environ["PATH"], "TMPDIR": str(tmp_path)}
        done = subprocess.run(["sh", file], env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert [[(asked["stage"], asked["text"]) for _, asked in node.asked] for node in nodes] == [
        [("started", "")],
        [("started", ""), ("failed", "error: no pip")],
        [("started", ""), ("installed", "")],
    ]
    assert (tmp_path / "calls").read_text().splitlines() == [
        f"--program {server} --join a:1 --advertise {PUBLIC}" for server in (second, third)
    ]
    assert TOKEN.rpartition(".")[2] not in str([node.asked for node in nodes])
    assert [each.name for each in tmp_path.iterdir()] == ["calls"]


@pytest.mark.parametrize("address", [PUBLIC, "fd00::1"])
def test_the_installer_writes_the_address_to_the_settings(tmp_path: Path, address: str) -> None:
    own = "settings=$1 advertise=$2 token=hm1.a.b unit=$1.no config= dry= engine=; check_token_and_join; write_settings"
    text = script("http://127.0.0.1:1", "a:1").replace('\nmain "$@"', f"\n{own}")
    subprocess.run(["sh", "-s", tmp_path / "config.yaml", address], input=text, text=True, check=True)
    assert yaml.safe_load((tmp_path / "config.yaml").read_text())["advertise"] == address


def test_the_installer_rejects_an_invalid_address() -> None:
    command = ["sh", "-s", "--", "--dry-run", "--token", TOKEN, "--advertise", "1'\nbind: '2"]
    done = subprocess.run(command, input=script("http://127.0.0.1:1", "a:1"), capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "error: --advertise: expected an IP address\n")


async def test_a_node_stores_the_reports_of_a_machine_with_its_token() -> None:
    world = World()
    await world.found()
    await world.propose(commands.CreateCloudProvider(CloudProvider(name="c", provider_type="aws", region="r")))
    spec = MachineSpec(provider="c", instance_type="small")
    fields: dict[str, Any] = {"operation": "op1", "key": b"key", "now_s": 0.0, "scheme": "http"}
    await world.propose(make_create_machine_command(world.fsm.state, "m1", spec, **fields))
    await world.propose(commands.ReportCloudMachine(name="m1", operation="op1", phase=MachinePhase.CREATED))
    client = create_app(world.deps).test_client()

    async def ask(query: str) -> httpx2.Response:
        answer = await client.post(f"/install/progress?{query}", scope_base={"client": (PUBLIC, 50000)})
        return httpx2.Response(answer.status_code, content=await answer.get_data())

    loop = trio.lowlevel.current_trio_token()
    node = Server({".*": lambda request, match: trio.from_thread.run(ask, request.url.query.decode(), trio_token=loop)})
    with served(node, "127.0.0.1") as url:
        for token, stage, text, seen, message in (
            (TOKEN + "0", "failed", "wrong token", "", ""),
            (TOKEN, "dancing", "", "", ""),
            (TOKEN, "failed", "x" * 2001, "", ""),
            (TOKEN, "started", "", PUBLIC, "it is installing Hivemind"),
            (TOKEN, "failed", "no\x1b\npip & größe", PUBLIC, "its installation failed: no pip & größe"),
            (TOKEN, "started", "", PUBLIC, "its installation failed: no pip & größe"),
            (TOKEN, "installed", "", PUBLIC, "it has installed Hivemind"),
        ):
            assert await trio.to_thread.run_sync(progress.report_install_stage, url, token, stage, text) == (
                "127.0.0.1",
                seen,
            )
            assert world.fsm.state.cloud_machines["m1"].message == message

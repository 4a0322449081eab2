"""Tests which container settings the process engine applies, ignores or rejects."""

import resource
from pathlib import Path
from typing import Any

import pytest
import trio

from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import Ulimit
from consensus.model.container_value_parsers import Device
from consensus.model.mounts import VolumeMount
from consensus.model.process_engine_support import list_ignored_by_process_engine, list_unsupported_fields
from consensus.model.side_container import SideContainer
from runtime.engine.base import ContainerPort, ContainerSpec, Mount
from runtime.engine.errors import InvalidSpec
from runtime.engine.process.engine import ProcessEngine


@pytest.fixture
def engine(tmp_path: Path, loopback: str) -> ProcessEngine:
    return ProcessEngine(tmp_path, address=loopback)


async def output_of(engine: ProcessEngine, script: str, **fields: Any) -> list[str]:
    spec = ContainerSpec(name="box", image="any", args=("sh", "-c", script), **fields)
    engine_id = await engine.create(spec)
    await engine.start(engine_id)
    with trio.fail_after(60):
        async with engine.logs(engine_id, follow=True) as lines:
            return [line.text.decode() async for found in lines for line in found]


@pytest.mark.parametrize(
    ("fields", "missing"),
    [
        ({"read_only": True, "cap_drop": ("ALL",)}, "read_only, cap_drop"),
        ({"devices": (Device("/dev/a", "/dev/a"),)}, "devices"),
        ({"network": "none"}, "network_mode none"),
    ],
)
async def test_unsupported_settings_are_rejected_by_name(
    engine: ProcessEngine, fields: dict[str, Any], missing: str
) -> None:
    with pytest.raises(InvalidSpec, match=f"the process engine has no {missing}"):
        await engine.create(ContainerSpec(name="box", image="any", args=("true",), **fields))


def test_the_scheduler_knows_the_unsupported_settings() -> None:
    plain = AppSpec(
        name="web", image="i", args=["a"], user="1", ulimits={"nofile": 1}, init=True, network_mode="host", pid="host"
    )
    assert list_unsupported_fields(plain) == ()
    side = SideContainer(name="s", image="i", command=["a"], shm_size="1M")
    full = AppSpec(
        name="web", image="hivemind/whoami:1", read_only=True, dns=["1.1.1.1"], network_mode="none", sidecars=[side]
    )
    assert list_unsupported_fields(full) == ("read_only", "dns", "network_mode none", "sidecars[0].shm_size")
    (lacking,) = list_unsupported_fields(AppSpec(name="web", image="nginx"))
    assert lacking.startswith("image nginx: set its `command`")


def test_ignored_settings_are_reported() -> None:
    spec = AppSpec(
        name="web",
        image="hivemind/whoami",
        args=["a"],
        cpuset="0",
        oom_score_adj=0,
        volumes=[VolumeMount(name="v", mount_path="/v", read_only=True)],
        sidecars=[SideContainer(name="s", image="i", args=["a"], stdin_open=True)],
    )
    assert list_ignored_by_process_engine(spec) == (
        "cpuset",
        "oom_score_adj",
        "args",
        "volumes[0].read_only",
        "sidecars[0].stdin_open",
    )
    assert list_ignored_by_process_engine(AppSpec(name="web", image="i", args=["a"], init=True)) == ()


async def test_volumes_are_found_by_their_user_facing_name(engine: ProcessEngine, tmp_path: Path) -> None:
    mounts = (
        Mount(kind="volume", source="hivemind-c-n-pg.data", target="/data", name="pg.data"),
        Mount(kind="bind", source=str(tmp_path), target="/host", name="host"),
    )
    script = "echo $HIVEMIND_VOLUME_PG_DATA; echo $HIVEMIND_VOLUME_HIVEMIND_C_N_PG_DATA; echo $HIVEMIND_VOLUME_HOST"
    own, old, bound = await output_of(engine, script, mounts=mounts)
    assert own == old == str(tmp_path / "volumes/hivemind-c-n-pg.data/data")
    assert bound == str(tmp_path)


async def test_with_host_networking_the_container_ports_are_used_directly(engine: ProcessEngine) -> None:
    ports = (ContainerPort(container_port=4321),)
    assert await output_of(engine, "echo $PORT $HIVEMIND_PORT_4321", ports=ports, network="host") == ["4321 4321"]


async def test_a_container_has_the_host_name_of_the_one_whose_network_it_shares(engine: ProcessEngine) -> None:
    holder = await engine.create(ContainerSpec(name="holder", image="any", args=("sleep", "99"), hostname="web"))
    await engine.start(holder)
    assert await output_of(engine, "echo $HOSTNAME", network=f"container:{holder}") == ["web"]
    await engine.remove(holder, force=True)


async def test_a_limit_that_cannot_be_set_is_reported(engine: ProcessEngine) -> None:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Above fs.nr_open, the limit is refused to root, too.
    too_many = 2**31
    with pytest.raises(InvalidSpec, match="ulimit nofile: Operation not permitted"):
        await output_of(engine, "true", ulimits={"nofile": Ulimit(soft, too_many)})

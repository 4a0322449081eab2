"""Tests that the engine receives a network volume's password, which the cluster stores encrypted."""

from types import SimpleNamespace
from typing import Any

import pytest

from consensus.model.volume import ServerAccess, Volume
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.credentials.sealing import MemberKeys
from runtime.engine.errors import InvalidSpec
from tests.consensus.making import CLUSTER
from tests.runtime.factories import make_volume_provider

KEYS = MemberKeys(lambda: [bytes(32)])
FILMS = Volume(
    name="films",
    type="network",
    filesystem="cifs",
    server="nas",
    path="/films",
    mount_options="password=<hidden>",
    access=ServerAccess(options_sealed=KEYS.seal(b"password=tulip")),
    created_at_s=1.0,
)


async def create_with(keys: MemberKeys, volume: Volume = FILMS) -> Any:
    """The options that the engine gets on a node with these keys."""

    async def create_volume(name: str, *, labels: Any, options: Any) -> Any:
        return options

    engine: Any = SimpleNamespace(create_volume=create_volume)
    state = State(cluster=CLUSTER, volumes=Map(films=volume))
    provider = make_volume_provider(
        engine, cluster_id="c", node_id="n", state=lambda: state, proposer=engine, mounts=list, unseal=keys.unseal
    )
    return await provider._create_engine_volume("films", "films")


async def test_the_engine_gets_the_password() -> None:
    assert (await create_with(KEYS))["o"] == "addr=nas,password=tulip"


async def test_a_node_without_the_key_mounts_nothing_and_reports_why() -> None:
    with pytest.raises(InvalidSpec, match="create the volume again"):
        await create_with(MemberKeys(lambda: [bytes([1]) * 32]))

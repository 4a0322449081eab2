"""Tests that a rotated member key reaches all nodes and decrypts everything that the old key encrypted."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from nacl.exceptions import CryptoError

from api.deps import KeyRoundRefused
from consensus.commands import (
    AddNode,
    CreateBackupSchedule,
    CreateSecret,
    CreateVolume,
    RotateMemberKey,
    SetNodeStatus,
    StartNode,
)
from consensus.model.backup import BackupSpec, S3Target
from consensus.model.node import NodeStatus
from consensus.model.secret import Secret
from consensus.model.volume import Volume
from consensus.outcomes import Done, Refusal
from consensus.queries.security import encrypted_values
from consensus.replica.proposer import RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.credentials.identity_store import IdentityStore
from hivemind.credentials.member_key_rotation import MemberKeyRotator
from hivemind.credentials.sealing import MemberKeys, unseal
from hivemind.credentials.secret_values import SecretValueCipher
from hivemind.lifecycle.cluster_init import init_cluster
from hivemind.peer.identity import Identity
from runtime.peers.errors import PeerUnreachable
from tests.consensus.making import facts

Handler = Callable[[str, Any], Awaitable[Any]]
NOW_S = 1_750_000_000.0


class Channels(dict[str, dict[str, Handler]]):
    """The services of all nodes that answer."""


class Channel:
    def __init__(self, name: str, channels: Channels) -> None:
        self.name, self.channels, self.services = name, channels, dict[str, Handler]()
        channels[name] = self.services

    def serve(self, service: str, handler: Handler) -> None:
        self.services[service] = handler

    async def call(self, node_id: str, service: str, body: Any, *, timeout_s: float) -> Any:
        if node_id not in self.channels:
            raise PeerUnreachable(node_id, "no connection")
        return await self.channels[node_id][service](self.name, body)


class Node:
    """A node whose replica is `fsm`."""

    def __init__(
        self, identity: Identity, folder: Path, fsm: StateMachine, proposer: RaftlessTestProposer, channels: Channels
    ) -> None:
        folder.mkdir()
        identity.save(folder)
        self.folder, self.keeper = folder, IdentityStore(identity, folder)
        self.keys = MemberKeys(lambda: self.keeper.identity.member_keys)
        channel: Any = Channel(identity.node_id, channels)
        self.rotation = MemberKeyRotator(self.keeper, fsm, proposer, channel, lambda: NOW_S)
        self.values = SecretValueCipher(DataKeyCipher(lambda: fsm.state, self.keys, lambda: NOW_S))

    @property
    def key(self) -> bytes:
        """The key in use."""
        return self.keeper.identity.member_key


Cluster = tuple[StateMachine, RaftlessTestProposer, Channels, Node, Node]


async def hash_password(password: str) -> str:
    return password


@pytest.fixture
async def nodes(tmp_path: Path) -> Cluster:
    fsm, channels = StateMachine(), Channels()
    proposer = RaftlessTestProposer(fsm, now_s=lambda: NOW_S)
    founding = await init_cluster("n1", admin_password="x", hash_password=hash_password, now_s=NOW_S)
    await proposer.propose(founding.command)
    made = []
    for number in (1, 2):
        about, name = facts(number), f"n{number}"
        await proposer.propose(AddNode(name, about))
        await proposer.propose(StartNode(name, "b", about))
        own = await init_cluster(name, admin_password="x", hash_password=hash_password, now_s=NOW_S)
        identity = replace(own.identity, member_key=founding.identity.member_key)
        made.append(Node(identity, tmp_path / name, fsm, proposer, channels))
    key = made[0].keys
    await proposer.propose(CreateVolume(Volume(name="data", created_at_s=NOW_S)))
    target = S3Target(bucket="store", access_key_id="a", secret_key_sealed=key.seal(b"s3"))
    spec = BackupSpec(name="s", volume="data", schedule="@daily", target=target, passphrase_sealed=key.seal(b"phrase"))
    await proposer.propose(CreateBackupSchedule(spec))
    row = Secret(name="token", created_at_s=NOW_S, created_by="a", updated_at_s=NOW_S, updated_by="a")
    await proposer.propose(CreateSecret(row=row, value=made[0].values.seal(b"hunter2", "default", "token", 1)))
    return fsm, proposer, channels, made[0], made[1]


async def same_key(*nodes: Node, other_than: bytes) -> None:
    with trio.fail_after(10):
        while len({node.key for node in nodes}) > 1 or nodes[0].key == other_than:  # noqa: ASYNC110
            await trio.sleep(0.01)


async def test_all_sealed_values_and_all_nodes_change_to_the_new_key(nodes: Cluster) -> None:
    fsm, proposer, channels, first, second = nodes
    old = first.key
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.rotation.run)
        nursery.start_soon(second.rotation.run)
        await first.rotation.rotate()
        await same_key(first, second, other_than=old)
        values = [
            value
            for row in encrypted_values.list_rows_with_encryption(fsm.state)
            for value in encrypted_values.list_encrypted_values(row)
        ]
        assert len(values) == 7
        for value in values:
            unseal(value, first.key)
        assert second.values.open(fsm.state, "token", 1) == b"hunter2"
        assert first.values.seal(b"x", "default", "new", 1).data_key.id != fsm.state.secret_versions["token/1"].data_key

        # A node that does not answer stops the rotation, unless it is lost: then it fetches the key later.
        del channels["n2"]
        with pytest.raises(KeyRoundRefused, match="did not accept the new one: n2: "):
            await first.rotation.rotate()
        before = second.key
        assert first.key == before
        await proposer.propose(SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST))
        nursery.cancel_scope.cancel()
    await first.rotation.rotate()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first.rotation.run)
        nursery.start_soon(second.rotation.run)
        await same_key(first, second, other_than=before)
        assert old in Identity.load(second.folder).member_keys
        assert second.values.open(fsm.state, "token", 1) == b"hunter2"
        nursery.cancel_scope.cancel()


async def test_of_two_rotations_at_once_the_second_is_refused(nodes: Cluster) -> None:
    fsm, proposer, _, first, _ = nodes
    assert fsm.state.cluster is not None
    data_key, before = first.values.seal(b"x", "default", "x", 1).data_key, fsm.state.cluster.ca_key_sealed
    assert (await proposer.propose(RotateMemberKey({before: b"new"}, data_key))).outcome == Done()
    outcome = (await proposer.propose(RotateMemberKey({before: b"newer"}, data_key))).outcome
    assert isinstance(outcome, Refusal)
    assert fsm.state.cluster.ca_key_sealed == b"new"


async def test_values_that_are_sealed_right_after_a_rotation_have_the_new_key(nodes: Cluster) -> None:
    """A lock-out seals new secrets at once, before `run` has noticed the rotation. A removed node has the old key."""
    _, _, _, first, _ = nodes
    old = first.key
    await first.rotation.rotate()
    with pytest.raises(CryptoError):
        unseal(first.keys.seal(b"the key of logins"), old)

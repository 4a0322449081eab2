"""Tests the file of known peer addresses, which nodes use when all of them start at once."""

from pathlib import Path

import trio

from consensus.commands import AddNode, RemoveNode, StartNode
from consensus.log.feature_levels import LEVEL
from consensus.model.node import NodeFacts
from consensus.replica.proposer import RaftlessTestProposer
from hivemind.cluster import known_peers
from hivemind.cluster.known_peers import KnownPeersWriter
from hivemind.cluster.peer_addresses import AddressBook
from tests.consensus.making import founded_machine
from tests.support.waiting import wait_until_async


def make_node_facts(address: str) -> NodeFacts:
    return NodeFacts(
        address=address, api_port=4483, peer_port=7946, cpu_cores=1.0, memory_bytes=1, disk_bytes=1, feature_level=LEVEL
    )


async def wait_until_saved(folder: Path, peers: list[tuple[str, str, int]]) -> None:
    """Writing them takes a thread, and as long as the disk does."""

    async def are_kept() -> bool:
        return known_peers.load(folder) == peers

    await wait_until_async(are_kept, 20, f"{peers} kept")


async def test_startup_addresses_are_replaced_by_those_from_the_cluster_state(tmp_path: Path) -> None:
    fsm = founded_machine()
    proposer = RaftlessTestProposer(fsm, now_s=lambda: 1.0)
    at_start = [("n1", "192.0.2.1", 7946)]
    async with trio.open_nursery() as nursery:
        await nursery.start(KnownPeersWriter(tmp_path, fsm, at_start).run)
        assert known_peers.load(tmp_path) == at_start
        await proposer.propose(AddNode(node_id="n1", facts=make_node_facts("192.0.2.1")))
        await proposer.propose(AddNode(node_id="n2", facts=make_node_facts("192.0.2.2")))
        await proposer.propose(StartNode(node_id="n2", boot_id="b", facts=make_node_facts("192.0.2.22")))
        await wait_until_saved(tmp_path, [("n1", "192.0.2.1", 7946), ("n2", "192.0.2.22", 7946)])
        await proposer.propose(RemoveNode(node_id="n2", force=True))
        await wait_until_saved(tmp_path, [("n1", "192.0.2.1", 7946)])
        nursery.cancel_scope.cancel()
    assert (tmp_path / known_peers.FILE).stat().st_mode & 0o777 == 0o600
    book = AddressBook(founded_machine(), known_peers.load(tmp_path))
    assert book.resolve("n1") == ("192.0.2.1", 7946)
    assert book.map_other_node_addresses("n2") == {"n1": ("192.0.2.1", 7946)}


async def test_a_missing_or_damaged_file_counts_as_empty(tmp_path: Path) -> None:
    assert known_peers.load(tmp_path) == []
    (tmp_path / known_peers.FILE).write_bytes(b"\xc1junk")
    assert known_peers.load(tmp_path) == []
    async with trio.open_nursery() as nursery:
        await nursery.start(KnownPeersWriter(tmp_path / "nowhere", founded_machine(), [("n1", "192.0.2.1", 7946)]).run)
        nursery.cancel_scope.cancel()

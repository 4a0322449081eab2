"""Tests the daemon's startup preconditions."""

from pathlib import Path

import msgspec

from hivemind.cluster import known_peers
from hivemind.node.host import stored_engine
from hivemind.node.host.stored_engine import StoredEngine
from hivemind.node.process import find_last_advertised_address
from tests.runtime.local_cluster import FACTS


def test_only_a_node_with_peers_waits_for_its_address(tmp_path: Path) -> None:
    """A cluster of one node also starts without a network, such as on a laptop."""
    assert find_last_advertised_address(tmp_path) == ""
    for own, others, expected in (
        ("10.0.0.2", [], ""),
        ("10.0.0.2", ["10.0.0.3"], "10.0.0.2"),
        ("127.0.0.2", ["127.0.0.3"], ""),
    ):
        facts = msgspec.structs.replace(FACTS, address=own)
        stored_engine.save(tmp_path, StoredEngine(docker_host="", facts=facts))
        peers = [(f"n{i}", address, 7946) for i, address in enumerate([own, *others])]
        (tmp_path / known_peers.FILE).write_bytes(msgspec.msgpack.encode(peers))
        assert find_last_advertised_address(tmp_path) == expected

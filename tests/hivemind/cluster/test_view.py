"""Tests that a former leader rejects requests for its log index, so that the peer channel logs no error."""

from unittest.mock import AsyncMock, Mock

import pytest

from consensus.raft import NotLeader
from hivemind.cluster.view import ClusterView
from runtime.peers.errors import PeerRefusal


@pytest.mark.parametrize("service", [name for name in vars(ClusterView) if name.startswith("serve_")])
async def test_a_former_leader_rejects_requests(service):
    raft = Mock(read_barrier=AsyncMock(side_effect=NotLeader("n2")), get_read_index=Mock(side_effect=NotLeader("n2")))
    view = ClusterView(raft, Mock(), Mock(), Mock(), Mock(), unfit=lambda: None, failing_parts=list)
    with pytest.raises(PeerRefusal, match="n2") as raised:
        await getattr(view, service)("n3", None)
    assert raised.value.code == "not_leader"

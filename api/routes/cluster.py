"""API routes for the cluster's status and the responding node's metrics."""

from msgspec import Struct

from api.deps import Deps
from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.responses import RawResponse, Response
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.encoding.timestamp import format_utc
from consensus.model.node import NodeStatus
from consensus.store.state import State


class ClusterAnswer(Struct, frozen=True, kw_only=True):
    """The cluster as seen by the responding node.

    Attributes:
        public_key_pin: the hash of the key in the node's certificate, for curl's ``--pinnedpubkey``; null without TLS.
    """

    id: str
    node_id: str
    leader: str | None
    term: int
    voters: list[str]
    index: int
    last_contact_ms: float | None
    nodes: int
    ready_nodes: int
    version: str
    feature_level: int
    created_at: str
    public_key_pin: str | None


def describe_cluster(state: State, deps: Deps) -> ClusterAnswer:
    """Return the cluster's status as this node sees it. Raises NotFound if the node is not in a cluster yet."""
    view = deps.cluster
    if state.cluster is None:
        raise NotFound("this node is not part of a cluster yet")
    contact_s = view.last_leader_contact_s
    return ClusterAnswer(
        id=state.cluster.id,
        node_id=view.node_id,
        leader=view.leader_id,
        term=view.term,
        voters=sorted(view.voters),
        index=deps.replica.index,
        last_contact_ms=None if contact_s is None else round(contact_s * 1000, 1),
        nodes=len(state.nodes),
        ready_nodes=sum(node.status is NodeStatus.READY for node in state.nodes.values()),
        version=deps.settings.version,
        feature_level=state.feature_level,
        created_at=format_utc(state.cluster.created_at_s),
        public_key_pin=deps.public_key_pin(),
    )


async def get_cluster(call: Call) -> Response:
    """Get the status of the cluster, as seen by the responding node."""
    return Response(describe_cluster(call.state, call.deps))


async def get_metrics(call: Call) -> RawResponse:
    """Get the metrics of the responding node in the Prometheus text format."""
    return RawResponse(call.deps.render_metrics(), "text/plain; version=0.0.4; charset=utf-8")


ROUTES = (
    Route(
        method="GET",
        path="/cluster",
        access=Access.VIEW,
        permission="cluster:read",
        handler=get_cluster,
        answer=ClusterAnswer,
    ),
    Route(
        method="GET",
        path="/metrics",
        probe=True,
        access=Access.VIEW,
        permission="metrics:read",
        handler=get_metrics,
        media_type="text/plain",
    ),
)

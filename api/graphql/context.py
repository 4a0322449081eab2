"""The context of a GraphQL query. All its resolvers read one State snapshot, even if the cluster changes."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property

from graphql import GraphQLError, GraphQLResolveInfo
from msgspec import Struct

from api.auth.identity import Identity
from api.deps import Deps, MemberView
from api.events.feed import EventItem
from api.http.errors import ApiError, InvalidRequest, NotFound
from api.resources.resource_type import ReadContext
from api.routes.cluster import ClusterAnswer, describe_cluster
from api.routes.images import ImageItem
from consensus.store.state import State
from runtime.container_access import ContainerStats


class ClusterViewSnapshot:
    """A snapshot of the ClusterView from the start of the query, which worker threads can safely read."""

    def __init__(self, deps: Deps) -> None:
        view = deps.cluster
        self.node_id, self.leader_id, self.term = view.node_id, view.leader_id, view.term
        self.last_leader_contact_s, self.voters = view.last_leader_contact_s, view.voters
        self.unfit, self.failing_parts = view.unfit, view.failing_parts
        self.is_behind = view.is_behind
        self._members = dict(view.members())
        self._quorum_loss = view.explain_quorum_loss()

    def members(self) -> Mapping[str, MemberView]:
        return self._members

    def add_uncommitted_observations(self, state: State) -> State:
        """Return `state` unchanged, because the query's snapshot already includes this node's live observations."""
        return state

    def explain_quorum_loss(self) -> str:
        return self._quorum_loss

    async def wait_for_leader_change(self, leader_id: str | None) -> None:
        raise RuntimeError("the leader does not change during a query")

    async def catch_up(self, *, confirmed: bool = False) -> None:
        raise RuntimeError("call catch_up before the query begins")

    async def read_barrier(self) -> None:
        raise RuntimeError("call read_barrier before the query begins")


class EventQuery(Struct, frozen=True):
    """The arguments of a lookup of stored events."""

    types: tuple[str, ...]
    resources: tuple[str, ...]
    since: str | None
    limit: int


class QueryContext(ReadContext):
    """The context of one query, including the metrics, events and images that were fetched for it.

    The query's first pass fills the `wanted_` attributes. That data is then fetched, and the query runs again.

    Attributes:
        stats: metrics by task ID; None if they could not be fetched.
        wanted_stats: the IDs of the tasks whose metrics the query needs.
        events: the stored events for each lookup, or the error if its arguments are invalid.
        wanted_events: the event lookups that the query needs.
        images: the images by node (None means all nodes), or the error if they could not be fetched.
        wanted_images: the nodes whose images the query needs.
    """

    def __init__(self, deps: Deps, identity: Identity, state: State) -> None:
        super().__init__(deps, identity, state)
        self.cluster = ClusterViewSnapshot(deps)
        self.stats: dict[str, ContainerStats | None] = {}
        self.wanted_stats: dict[str, None] = {}
        self.events: dict[EventQuery, list[EventItem] | InvalidRequest] = {}
        self.wanted_events: dict[EventQuery, None] = {}
        self.images: dict[str | None, list[ImageItem] | ApiError] = {}
        self.wanted_images: dict[str | None, None] = {}
        self._deps = deps

    @cached_property
    def cluster_answer(self) -> ClusterAnswer | None:
        try:
            return describe_cluster(self.state, self._deps)
        except NotFound:
            return None


Info = GraphQLResolveInfo[QueryContext]


def get_context(info: Info) -> QueryContext:
    context: QueryContext = info.context
    return context


@contextmanager
def convert_api_errors() -> Iterator[None]:
    """Convert an ApiError in the block to a GraphQLError with the same message and code."""
    try:
        yield
    except ApiError as error:
        raise GraphQLError(error.message, extensions={"code": error.code}) from None

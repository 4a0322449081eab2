"""The declaration of a resource type, from which its REST routes, GraphQL types and CLI tables are derived."""

import builtins
import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any

import trio
from msgspec import Struct

from api.auth.identity import Identity
from api.deps import ClusterView, Deps, MemberView
from api.resources.database_status import DatabaseStatusFetcher
from api.resources.floating_address_status import AddressStatusFetcher
from api.resources.listing import ListEndpointSpec
from api.resources.mirror_status import MirrorStatusFetcher
from api.resources.name_resolution import get_read_permission
from api.resources.ordered_keys import Rank
from api.views.domain import DomainRoutes, routes_by_domain
from api.views.env_redaction import without_env_values
from api.views.namespace import NamespaceItem, map_readable_namespaces
from api.views.pipeline import map_latest_runs
from api.views.stack import apps_by_stack
from api.views.volume import map_tasks_by_volume
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.app import App
from consensus.model.pipeline_run import PipelineRun
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.store.state import State
from consensus.store.tables import find_namespace


class ReadContext:
    """The context for building one read response: a single State snapshot, and the client that reads it."""

    def __init__(self, deps: Deps, identity: Identity, state: State) -> None:
        self.state: State = deps.cluster.add_uncommitted_observations(state)
        self.cluster: ClusterView = deps.cluster
        self.identity = identity
        self.now_s = deps.now_s()
        self.deploy_watch_s = deps.deploy_watch_s
        self.mirrors = MirrorStatusFetcher(self.state)
        self.addresses = AddressStatusFetcher(self.state)
        self.databases = DatabaseStatusFetcher()
        self._nodes = deps.nodes

    async def fetch_live_statuses(self, timeout_s: float = math.inf) -> bool:
        """Fetch the live data that the items built so far need from nodes. Returns whether they must be rebuilt."""
        fetches = [survey.fetch for survey in (self.mirrors, self.addresses, self.databases) if survey.is_wanted]
        if not fetches:
            return False
        async with trio.open_nursery() as nursery:
            for fetch in fetches:
                nursery.start_soon(fetch, self._nodes, self.members, timeout_s)
        return True

    @cached_property
    def may_read_nodes(self) -> bool:
        """Whether the client may read nodes. Users who are only members of namespaces may not."""
        return self.identity.get_allowed_namespaces(RequiredPermission(Access.VIEW, "nodes:read")).everywhere

    @cached_property
    def members(self) -> Mapping[str, MemberView]:
        return self.cluster.members()

    @cached_property
    def containers_by_volume(self) -> Mapping[str, list[str]]:
        """The IDs of the containers that mount each volume."""
        return map_tasks_by_volume(self.state)

    @cached_property
    def apps_by_stack(self) -> Mapping[str, Sequence[App]]:
        """The apps of each stack."""
        return apps_by_stack(self.state)

    @cached_property
    def last_pipeline_runs(self) -> Mapping[str, PipelineRun]:
        """The newest run of each pipeline."""
        return map_latest_runs(self.state)

    @cached_property
    def routes_by_domain(self) -> Mapping[str, DomainRoutes]:
        """The routes of each domain that the client may see, by domain."""
        return routes_by_domain(self.state, self.identity.get_allowed_namespaces(get_read_permission("apps")))

    @cached_property
    def namespaces(self) -> Mapping[str, NamespaceItem]:
        """The namespaces that the client may see, by name."""
        readable = {table: self.identity.get_allowed_namespaces(get_read_permission(table)) for table in NAMED_TABLES}
        return map_readable_namespaces(self.state, readable)


class ResourceType(Struct, frozen=True, kw_only=True):
    """A type of resource that clients can read.

    Attributes:
        name: the GraphQL type name, such as ``BackupSchedule``.
        plural: the GraphQL list field, such as ``backup_schedules``.
        permission: the permission that lets users read it even without the role that `access` requires.
        table: the State table that holds its rows; "" if there is no such table, or if it holds only some of them.
        has: returns whether a row exists. Defaults to whether its key is in `table`.
        rank: the sort key of a row of `table` in lists. Ties are broken by the row's key.
        order: returns the keys of all rows in list order, if that is not simply all rows of `table` sorted by `rank`.
        finders: index lookups, keyed by item field. Each maps `(state, value)` to a superset of the keys of the rows
            with that value.
        item: converts a row, given by key, to a list item.
        detail: converts a row, given by key, to its detail view. Defaults to `item`.
        listing: the response key, item type and filters of the REST list.
        type: the type that `detail` returns. Defaults to the list's item type.
        strings: renames detail fields in GraphQL, for fields that hold the name of another resource. For example,
            ``app`` is an App in GraphQL, and its name is `app_name`.
        hidden: detail fields that GraphQL represents in another way.
        as_json: detail fields that GraphQL returns as JSON. These are specs, which clients send back as a whole.
        visible: returns whether the client may see a row, if that does not depend on the row's namespace.
        env_need: the permission needed to see the values of environment variables in the details. Other clients see
            only their names.
    """

    name: str
    plural: str
    permission: str
    table: str = ""
    has: Callable[[State, str], bool] | None = None
    rank: Rank = lambda _: ()
    finders: Mapping[str, Callable[[State, str], Iterable[str]]] = {}
    order: Callable[[State], Iterable[str]] | None = None
    item: Callable[[ReadContext, str], Any]
    detail: Callable[[ReadContext, str], Any] | None = None
    listing: ListEndpointSpec
    type: type[Struct] | None = None
    strings: Mapping[str, str] = {}
    hidden: frozenset[str] = frozenset()
    as_json: frozenset[str] = frozenset()
    visible: Callable[[ReadContext, str], bool] | None = None
    access: Access = Access.VIEW
    env_need: RequiredPermission | None = None

    @property
    def required_permission(self) -> RequiredPermission:
        return RequiredPermission(self.access, self.permission)

    @property
    def snake_case_name(self) -> str:
        """The name in snake case, such as ``audit_record`` for an AuditRecord."""
        return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", self.name).lower()

    @property
    def display_name(self) -> str:
        """The name as words for use in sentences, such as "audit record"."""
        return self.snake_case_name.replace("_", " ")

    @property
    def detail_type(self) -> builtins.type[Struct]:
        return self.type or self.listing.item

    def keys(self, state: State) -> Iterable[str]:
        """Return the keys of all rows, in list order."""
        return self.sort_keys(state, getattr(state, self.table)) if self.order is None else self.order(state)

    def sort_keys(self, state: State, keys: Iterable[str]) -> list[str]:
        """Sort keys of `table` by the `rank` of their rows."""
        rows = getattr(state, self.table)
        return sorted(keys, key=lambda key: (self.rank(rows[key]), key))

    def make_detail_view(self, context: ReadContext, key: str) -> Any:
        """Return a row's detail view, with anything that the client may not see removed."""
        return self.hide_env_values(context, key, (self.detail or self.item)(context, key))

    def hide_env_values[T](self, context: ReadContext, key: str, details: T) -> T:
        """Return `details` without the values of environment variables.

        The values are kept if the client may view environment variables in the namespace of the row `key`.
        """
        need = self.env_need
        if need is None or context.identity.get_allowed_namespaces(need).holds(
            find_namespace(context.state, self.table, key)
        ):
            return details
        return without_env_values(details)

    def exists(self, state: State, key: str) -> bool:
        return self.has(state, key) if self.has is not None else key in getattr(state, self.table)

    def filter_visible(self, context: ReadContext, keys: Iterable[str]) -> list[str]:
        """Return the `keys` whose rows the client may see.

        Raises PermissionDenied if the client may not see any resource of this type.
        """
        reach = context.identity.authorise(self.required_permission)
        if reach.everywhere:
            return [key for key in keys if self.is_row_visible(context, key)]
        return [key for key in keys if reach.holds(find_namespace(context.state, self.table, key))]

    def is_row_visible(self, context: ReadContext, key: str) -> bool:
        return self.visible is None or self.visible(context, key)

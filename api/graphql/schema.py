"""The GraphQL schema: one type per resource type, with links to related resources and REST's list filters."""

from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from graphql import (
    GraphQLArgument,
    GraphQLField,
    GraphQLInt,
    GraphQLList,
    GraphQLNonNull,
    GraphQLObjectType,
    GraphQLSchema,
    GraphQLString,
)

from api.graphql import singletons
from api.graphql.context import Info, QueryContext, convert_api_errors, get_context
from api.graphql.types import Json, Long, TypeRegistry
from api.http.parameter import NAMESPACE
from api.http.query import Query
from api.resources import listing as lists
from api.resources.listing import map_filterable_fields
from api.resources.name_resolution import FilterNameResolver, NameResolver
from api.resources.resource_type import ResourceType
from api.routes.apps import APP
from api.routes.backup_schedules import BACKUP_SCHEDULE
from api.routes.config_files import CONFIG_FILE, ContentAnswer, get_version_content
from api.routes.containers import CONTAINER, StatsAnswer
from api.routes.databases import DATABASE
from api.routes.deployments import DEPLOYMENT
from api.routes.jobs import JOB, RUN
from api.routes.nodes import NODE
from api.routes.resource_types import RESOURCE_TYPES
from api.routes.secrets import SECRET
from api.routes.services import SERVICE
from api.routes.stacks import STACK
from api.routes.volumes import VOLUME
from api.views.deployment import DeploymentProgress, RevisionItem, make_deployment_progress, make_revision_item
from api.views.preview import PreviewItem, make_preview_item
from api.views.secrets_and_configs import VersionItem, list_version_items
from api.views.stack_deploy import StackDeployItem, make_stack_deploy_item
from api.views.stack_history import StackHistoryEntry, describe_history_entry
from consensus.encoding.timestamp import format_utc
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.namespace_authorization import NAMED_TABLES
from consensus.queries.stacks.previews import list_previews
from consensus.queries.stacks.stack_history import list_history_entries
from consensus.store import secondary_indexes
from consensus.store.state import State

_STATS = {
    "cpu_usage": "cpu_percent",
    "memory_usage": "memory_bytes",
    "memory_limit": "memory_limit_bytes",
    "network_rx": "network_rx_bytes",
    "network_tx": "network_tx_bytes",
    "block_read": "block_read_bytes",
    "block_write": "block_write_bytes",
}
Keys = Callable[[State, str], Iterable[str]]


class ResourceRow:
    """One resource in a query result. Its detail view is computed only if the query selects a field from it."""

    __slots__ = ("_detail", "context", "item", "key", "noun")

    def __init__(self, context: QueryContext, noun: ResourceType, key: str, item: Any) -> None:
        self.context, self.noun, self.key, self.item = context, noun, key, item
        self._detail: Any = None

    def get(self, name: str) -> Any:
        if hasattr(self.item, name) and name not in _DETAIL_VIEW_FIELDS:
            return getattr(self.item, name)
        if self._detail is None:
            self._detail = self.noun.make_detail_view(self.context, self.key)
        return getattr(self._detail, name)


_DETAIL_VIEW_FIELDS = frozenset({"endpoints", "strategy"})
"""Fields that exist in both the list view and the detail view, but are more complete in the detail view."""


def _make_list_arguments(noun: ResourceType) -> dict[str, GraphQLArgument]:
    """Return the arguments of a list field, which are the REST filters.

    GraphQL names cannot contain dots, so nested fields are available only through aliases.
    """
    names = {
        name for name, found in map_filterable_fields(noun.listing.item).items() if not found.open and "." not in name
    }
    return {
        **{name: GraphQLArgument(GraphQLString) for name in sorted({*names, *noun.listing.aliases})},
        "limit": GraphQLArgument(GraphQLInt),
        "offset": GraphQLArgument(GraphQLInt),
        "sort": GraphQLArgument(GraphQLString),
        "order": GraphQLArgument(GraphQLString),
    }


def _select_page_of_rows(
    context: QueryContext, noun: ResourceType, keys: Iterable[str], arguments: dict[str, Any]
) -> list[ResourceRow]:
    """Filter, sort and paginate the resources in `keys` according to `arguments`. Raises GraphQLError."""
    with convert_api_errors():
        visible = noun.filter_visible(context, keys)
        query = Query((name, str(value)) for name, value in arguments.items() if value is not None)
        selector = FilterNameResolver(
            context.state, context.identity.get_allowed_namespaces(noun.required_permission), query.text(NAMESPACE.name)
        )
        request = lists.read(query, noun.listing, selector)
    if request.is_unfiltered_and_unsorted:
        chosen = request.select_page(visible)
        return [ResourceRow(context, noun, key, noun.item(context, key)) for key in chosen]
    # Items do not contain their key, so it is looked up by the item's identity after sorting.
    items = [(key, noun.item(context, key)) for key in visible]
    keys_by_item = {id(item): key for key, item in items}
    ordered = lists.sort_items([item for _, item in items if request.matches_filters(item)], request)
    page = ordered[request.offset : request.offset + request.limit]
    return [ResourceRow(context, noun, keys_by_item[id(item)], item) for item in page]


def _find_visible_row(context: QueryContext, noun: ResourceType, key: str) -> ResourceRow | None:
    """Return the resource `key`, or None if it does not exist or the client may not see it. Raises GraphQLError."""
    with convert_api_errors():
        context.identity.authorise(noun.required_permission)
        if not (
            noun.exists(context.state, key)
            and noun.is_row_visible(context, key)
            and noun.filter_visible(context, [key])
        ):
            return None
    return ResourceRow(context, noun, key, noun.item(context, key))


class _SchemaBuilder:
    def __init__(self) -> None:
        self.types = TypeRegistry()
        self.event = singletons.make_event_type()
        self.objects = {noun.name: GraphQLObjectType(noun.name, self._build_fields(noun)) for noun in RESOURCE_TYPES}

    def _build_fields(self, noun: ResourceType) -> Callable[[], dict[str, GraphQLField]]:
        def fields() -> dict[str, GraphQLField]:
            made = self.types.fields(noun.detail_type, resolve=lambda name: lambda row, info: row.get(name))
            for name in noun.hidden:
                del made[name]
            for name in noun.as_json:
                is_required = isinstance(made[name].type, GraphQLNonNull)
                made[name] = GraphQLField(GraphQLNonNull(Json) if is_required else Json, resolve=made[name].resolve)
            for name, renamed in noun.strings.items():
                made[renamed] = made.pop(name)
            return made | self._make_link_fields(noun)

        return fields

    def _make_link_fields(self, noun: ResourceType) -> dict[str, GraphQLField]:
        """Return the fields that link a resource type to related resource types."""
        if noun is CONTAINER:
            return {
                "app": self._make_to_one_link_field(APP, lambda state, key: [state.tasks[key].app]),
                "node": self._make_to_one_link_field(NODE, lambda state, key: [state.tasks[key].node_id or ""]),
                "service": self._make_to_one_link_field(SERVICE, _service_of_task),
                "metrics": GraphQLField(self._metrics_type(), resolve=_resolve_metrics),
            }
        if noun is APP:
            return {
                "containers": self._make_to_many_link_field(
                    CONTAINER, lambda state, key: [task.id for task in state.list_app_tasks(key)]
                ),
                "service": self._make_to_one_link_field(SERVICE, lambda state, key: [state.apps[key].service_name]),
                "services": self._make_to_many_link_field(
                    SERVICE, lambda state, key: list(state.apps[key].service_names)
                ),
                "history": GraphQLField(self.types.get_output_type(list[RevisionItem]), resolve=_resolve_app_history),
                "deployments": self._make_to_many_link_field(DEPLOYMENT, _deployments_of_app),
            }
        if noun is STACK:
            return {
                "previews": GraphQLField(self.types.get_output_type(list[PreviewItem]), resolve=_resolve_previews),
                "deploys": GraphQLField(
                    self.types.get_output_type(list[StackDeployItem]), resolve=_resolve_stack_deploys
                ),
                "history": GraphQLField(
                    self.types.get_output_type(list[StackHistoryEntry]), resolve=_resolve_stack_history
                ),
            }
        if noun is NODE:
            return {
                "name": GraphQLField(GraphQLNonNull(GraphQLString), resolve=lambda row, info: row.key),
                "containers": self._make_to_many_link_field(
                    CONTAINER, lambda state, key: sorted(task.id for task in state.list_node_tasks(key))
                ),
            }
        if noun is SERVICE:
            return {
                "apps": self._make_to_many_link_field(APP, _apps_of_service),
                "containers": self._make_to_many_link_field(
                    CONTAINER, lambda state, key: [task.id for task in state.list_service_tasks(key)]
                ),
            }
        if noun is VOLUME:
            return {
                "containers": self._make_to_many_link_field(
                    CONTAINER, lambda state, key: [task.id for task in state.list_tasks_mounting_volume(key)]
                ),
                "snapshots": self._make_to_many_link_field(VOLUME, _snapshots_of_volume),
                "backup_schedules": self._make_to_many_link_field(BACKUP_SCHEDULE, _backup_schedules_of_volume),
            }
        if noun is BACKUP_SCHEDULE:
            return {
                "volume": self._make_to_one_link_field(
                    VOLUME, lambda state, key: [state.backup_schedules[key].spec.volume]
                )
            }
        if noun is DATABASE:
            return {"volume": self._make_to_one_link_field(VOLUME, _volume_of_database)}
        if noun is JOB:
            return {
                "runs": self._make_to_many_link_field(
                    RUN, lambda state, key: [run.id for run in state.list_runs(key)[::-1]]
                )
            }
        if noun is RUN:
            return {
                "job": self._make_to_one_link_field(JOB, lambda state, key: [state.runs[key].owner]),
                "containers": self._make_to_many_link_field(
                    CONTAINER, lambda state, key: [task.id for task in state.list_run_tasks(state.runs[key])]
                ),
            }
        if noun is SECRET:
            return {
                "history": GraphQLField(
                    self.types.get_output_type(list[VersionItem]), resolve=_resolve_secret_or_config_versions
                )
            }
        if noun is CONFIG_FILE:
            return {
                "history": GraphQLField(
                    self.types.get_output_type(list[VersionItem]), resolve=_resolve_secret_or_config_versions
                ),
                "content": GraphQLField(
                    self.types.get_output_type(ContentAnswer),
                    args={"version": GraphQLArgument(GraphQLInt, description="by default the newest one")},
                    resolve=_resolve_config_file_content,
                ),
            }
        if noun is DEPLOYMENT:
            return {
                "app": self._make_to_one_link_field(APP, lambda state, key: [state.deployments[key].app]),
                "progress": GraphQLField(
                    self.types.get_struct_type(DeploymentProgress), resolve=_resolve_deployment_progress
                ),
            }
        return {}

    def _make_to_one_link_field(self, noun: ResourceType, keys: Keys) -> GraphQLField:
        def resolve(row: ResourceRow, info: Info) -> ResourceRow | None:
            context = get_context(info)
            (key,) = keys(context.state, row.key)
            return _find_visible_row(context, noun, key)

        return GraphQLField(self.objects[noun.name], resolve=resolve)

    def _make_to_many_link_field(self, noun: ResourceType, keys: Keys) -> GraphQLField:
        def resolve(row: ResourceRow, info: Info, **arguments: Any) -> list[ResourceRow]:
            context = get_context(info)
            return _select_page_of_rows(context, noun, keys(context.state, row.key), arguments)

        return GraphQLField(self._make_list_type(noun), args=_make_list_arguments(noun), resolve=resolve)

    def _make_list_type(self, noun: ResourceType) -> GraphQLNonNull[Any]:
        return GraphQLNonNull(GraphQLList(GraphQLNonNull(self.objects[noun.name])))

    def _metrics_type(self) -> GraphQLObjectType:
        return self.types.get_struct_type(StatsAnswer)

    def build_query_type(self) -> GraphQLObjectType:
        fields = singletons.make_singleton_query_fields(self.types, self.event)
        for noun in RESOURCE_TYPES:
            fields[noun.plural] = GraphQLField(
                self._make_list_type(noun), args=_make_list_arguments(noun), resolve=_make_list_resolver(noun)
            )
            fields[noun.snake_case_name] = GraphQLField(
                self.objects[noun.name],
                args={
                    "id": GraphQLArgument(
                        GraphQLNonNull(GraphQLString), description="the id or the name, such as web or shop/web"
                    )
                },
                resolve=_make_single_resolver(noun),
            )
        return GraphQLObjectType("Query", fields)


def _make_list_resolver(noun: ResourceType) -> Callable[..., list[ResourceRow]]:
    def resolve(root: Any, info: Info, **arguments: Any) -> list[ResourceRow]:
        context = get_context(info)
        return _select_page_of_rows(context, noun, noun.keys(context.state), arguments)

    return resolve


def _make_single_resolver(noun: ResourceType) -> Callable[..., ResourceRow | None]:
    def resolve(root: Any, info: Info, *, id: str) -> ResourceRow | None:
        context, key = get_context(info), id
        if noun.table in NAMED_TABLES:
            with convert_api_errors():
                key = (
                    NameResolver(context.identity, noun.required_permission).find_visible_key(
                        context.state, noun.table, id
                    )
                    or ""
                )
        return _find_visible_row(context, noun, key)

    return resolve


def _resolve_metrics(row: ResourceRow, info: Info) -> StatsAnswer | None:
    """Resolve a container's metrics, or null if it is not running or its node does not respond."""
    context = get_context(info)
    if row.key not in context.stats:
        context.wanted_stats[row.key] = None
        return None
    stats = context.stats[row.key]
    if stats is None:
        return None
    values = {name: getattr(stats, origin) for name, origin in _STATS.items()}
    return StatsAnswer(**values, timestamp=format_utc(stats.timestamp_s))


def _resolve_deployment_progress(row: ResourceRow, info: Info) -> DeploymentProgress:
    context = get_context(info)
    deployment = context.state.deployments[row.key]
    shows_logs = context.identity.may_read_logs(deployment.namespace)
    return make_deployment_progress(context.state, deployment, context.now_s, shows_logs=shows_logs)


def _resolve_app_history(row: ResourceRow, info: Info) -> list[RevisionItem]:
    context = get_context(info)
    app = context.state.apps[row.key]
    return [
        APP.hide_env_values(context, row.key, make_revision_item(context.state, app, entry))
        for entry in app.history[::-1]
    ]


def _resolve_previews(row: ResourceRow, info: Info) -> list[PreviewItem]:
    context = get_context(info)
    state, shows_logs = context.state, context.identity.may_read_logs(row.key)
    return [make_preview_item(state, preview, shows_logs=shows_logs) for preview in list_previews(state, row.key)]


def _resolve_stack_deploys(row: ResourceRow, info: Info) -> list[StackDeployItem]:
    context = get_context(info)
    rows = list_deploys(context.state, row.key)[::-1]
    return [make_stack_deploy_item(context.state, each, context.now_s, context.deploy_watch_s) for each in rows]


def _resolve_stack_history(row: ResourceRow, info: Info) -> list[StackHistoryEntry]:
    context = get_context(info)
    entries = list_history_entries(context.state, row.key)[::-1]
    shows_logs = context.identity.may_read_logs(row.key)
    return [
        describe_history_entry(context.state, each, context.now_s, context.deploy_watch_s, shows_logs=shows_logs)
        for each in entries
    ]


def _resolve_secret_or_config_versions(row: ResourceRow, info: Info) -> list[VersionItem]:
    state, table = get_context(info).state, row.noun.table
    return list_version_items(state, table, getattr(state, table)[row.key])


def _resolve_config_file_content(row: ResourceRow, info: Info, *, version: int | None = None) -> ContentAnswer:
    state = get_context(info).state
    with convert_api_errors():
        return get_version_content(state, state.config_files[row.key], version)


def _snapshots_of_volume(state: State, key: str) -> list[str]:
    return [name for name in state.find(secondary_indexes.VOLUMES_BY_SOURCE, key) if state.volumes[name].snapshot]


def _service_of_task(state: State, key: str) -> list[str]:
    app = state.apps.get(state.tasks[key].app)
    return ["" if app is None else app.service_name]


def _apps_of_service(state: State, key: str) -> list[str]:
    return sorted(state.apps_by_service.get(key, ()))


def _volume_of_database(state: State, key: str) -> list[str]:
    data = state.databases[key].data
    return [] if data is None else [data.volume]


def _backup_schedules_of_volume(state: State, name: str) -> list[str]:
    return state.find(secondary_indexes.SCHEDULES_BY_VOLUME, name)


def _deployments_of_app(state: State, key: str) -> list[str]:
    return DEPLOYMENT.sort_keys(state, state.find(secondary_indexes.DEPLOYMENTS_BY_APP, key))


@cache
def schema() -> GraphQLSchema:
    """Return the schema. It is slow to build, so it is built on the first query and cached."""
    builder = _SchemaBuilder()
    return GraphQLSchema(
        builder.build_query_type(), subscription=singletons.make_subscription_type(builder.event), types=[Long, Json]
    )

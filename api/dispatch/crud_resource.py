"""Generates CRUD routes for simple resource types, whose objects are created, replaced and deleted as a whole.

The API routes and the CLI commands are derived from the row type.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec
from msgspec import Struct

from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from consensus.authorization.access import Access
from consensus.commands import AnyCommand
from consensus.store.tables import get_row_table


class CrudResource(ResourceType, frozen=True, kw_only=True):
    """A resource type with the CRUD routes of `make_crud_routes`, and a CLI command group that calls them.

    Attributes:
        row: the type of the stored rows, and of the request body that creates one.
        replacement: the type of the request body that replaces a row. Its `name` is optional, because the path has it.
        path: the REST path of the collection.
        about: the help text of the command group.
        columns: maps each CLI table header to a field. ``containers.count`` means the length of the list `containers`.
        has_own_commands: whether the command group is hand-written in `hivemind/cli` instead.
    """

    row: type[Struct]
    replacement: type[Struct]
    path: str
    about: str
    columns: Mapping[str, str]
    has_own_commands: bool = False

    @property
    def key(self) -> str:
        """The name of the row's key field: `name` or `id`."""
        return get_row_table(self.row).key

    @property
    def path_variable_name(self) -> str:
        """The path variable that names a single object, such as ``policy_name``."""
        return f"{self.snake_case_name.rpartition('_')[2]}_{self.key}"

    @property
    def item_path(self) -> str:
        return f"{self.path}/{{{self.path_variable_name}}}"

    @property
    def many(self) -> str:
        """The plural for use in text, such as "network policies"."""
        return self.plural.replace("_", " ")

    @property
    def one(self) -> str:
        """The singular with its article for use in text, such as "a network policy"."""
        return f"{'an' if self.display_name[0] in 'aeiou' else 'a'} {self.display_name}"


def declare_crud_resource[R: Struct](
    row: type[R],
    *,
    about: str,
    columns: Mapping[str, str],
    plural: str = "",
    path: str = "",
    listing: ListEndpointSpec | None = None,
    item: Callable[[ReadContext, R], Any] = lambda context, row: row,
) -> CrudResource:
    """Declare a CRUD resource type for rows of type `row`.

    `item` converts a row for clients; by default they get the row itself. `plural` defaults to the table's name.
    """
    table = get_row_table(row).name
    plural = plural or table
    resource = plural.replace("_", "-")
    return CrudResource(
        name=row.__name__,
        plural=plural,
        permission=f"{resource}:read",
        table=table,
        item=lambda context, key: item(context, getattr(context.state, table)[key]),
        listing=listing or ListEndpointSpec(plural, row),
        row=row,
        replacement=msgspec.defstruct(
            f"{row.__name__}Body",
            [(get_row_table(row).key, str, "")],
            bases=(row,),
            module=row.__module__,
            namespace={"__doc__": "Replaces all fields: those that are left out get their defaults."},
            frozen=True,
            kw_only=True,
        ),
        path=path or f"/{resource}",
        about=about,
        columns=columns,
    )


def make_crud_routes(
    noun: CrudResource,
    creation: Callable[[Any], AnyCommand],
    replacement: Callable[[Any], AnyCommand],
    deletion: Callable[[str], AnyCommand],
    *,
    changes: Access = Access.OPERATE,
    check: Callable[[Call, Any], Awaitable[None]] | None = None,
) -> tuple[Route[Call], ...]:
    """Build the routes that list, create, get, replace and delete objects of a resource type.

    `creation` and `replacement` build the Raft command from a row, and `deletion` from a name. A row's optional
    `problems` method reports invalid values that its type cannot rule out. `changes` is the access level needed to
    create, replace and delete. `check` is awaited before a row is created or replaced, and raises to reject it.
    """
    resource, variable, key = noun.permission.partition(":")[0], noun.path_variable_name, noun.key

    async def create(call: Call) -> Response:
        row: Any = await call.decode_body(noun.row)
        _validate_row(row)
        if check is not None:
            await check(call, row)
        await call.propose(creation(row))
        return done(getattr(row, key), "created", status=201)

    async def update(call: Call) -> Response:
        name, body = call.path[variable], await call.decode_body(noun.replacement, answer=noun.detail_type)
        fields = msgspec.structs.asdict(body)
        if fields[key] not in ("", name):
            raise InvalidRequest(f"{key}: expected {name!r}, as in the path, or none; got {fields[key]!r}")
        _validate_row(body)
        row = noun.row(**{**fields, key: name})
        if check is not None:
            await check(call, row)
        await call.propose(replacement(row))
        return done(name, "updated")

    async def delete(call: Call) -> Response:
        name = call.path[variable]
        await call.propose(deletion(name))
        return done(name, "deleted")

    def done(name: str, change: str, *, status: int = 200) -> Response:
        return Response(
            Message(name=name, message=f"{noun.display_name.capitalize()} {change} successfully"), status=status
        )

    def route(
        method: str, verb: str, handler: Callable[[Call], Awaitable[Response]], text: str, **more: Any
    ) -> Route[Call]:
        """Build a route, and set its handler's module and docstring.

        The OpenAPI document and the clients are generated from the module and the docstring.
        """
        handler.__module__, handler.__doc__ = f"api.routes.{noun.plural}", text
        return Route(method=method, access=changes, permission=f"{resource}:{verb}", handler=handler, **more)

    subject, getter = RouteTargetRow(noun.table, variable), f"get_{variable.removesuffix(f'_{key}')}"
    one: dict[str, Any] = {"path": noun.item_path, "subject": subject}
    return (
        make_list_route(noun, noun.path, f"{noun.plural}.list_{noun.listing.key}", f"List the {noun.many}."),
        route(
            "POST", "create", create, f"Create {noun.one}.", path=noun.path, body=noun.row, answer=Message, status=201
        ),
        make_detail_route(noun, noun.item_path, subject, f"{noun.plural}.{getter}", f"Get {noun.one}."),
        route("PUT", "update", update, f"Replace {noun.one}.", body=noun.replacement, answer=Message, **one),
        route("DELETE", "delete", delete, f"Delete {noun.one}.", answer=Message, **one),
    )


def _validate_row(row: Struct) -> None:
    """Raise `InvalidRequest` if the row's `problems` method reports invalid values."""
    if (problems := getattr(row, "problems", None)) is not None:
        raise_for_problems(problems())

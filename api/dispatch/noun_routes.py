"""The routes that list a noun and get one of its rows. They need the noun's permission, as its GraphQL fields do.

`operation` is the id in the OpenAPI document, such as ``apps.list_apps``, from which the clients name their methods.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.responses import Response
from api.resources.mirror_survey import LIST_TIMEOUT_S
from api.resources.noun import Noun
from api.resources.route import Route
from api.resources.subject import Subject


def make_list_route(noun: Noun, path: str, operation: str, description: str, *, of_state: bool = False) -> Route[Call]:
    """Return the route that responds with the page of the noun's list that the query selects."""

    async def list_rows(call: Call) -> Response:
        context = call.read_context
        keys = [key for key in noun.keys(context.state) if noun.shows(context, key)]
        page = await call.paginate(keys, partial(noun.item, context))
        if await context.ask_nodes(LIST_TIMEOUT_S):
            page = await call.paginate(keys, partial(noun.item, context))
        return page

    return _make_route(noun, list_rows, operation, description, path=path, listing=noun.listing, of_state=of_state)


def make_detail_route(
    noun: Noun, path: str, subject: Subject, operation: str, description: str, *, of_state: bool = False
) -> Route[Call]:
    """Return the route that responds with the details of the row that the path names, or with NotFound."""

    async def get_row(call: Call) -> Response:
        context, key = call.read_context, call.path[subject.variable]
        if not noun.exists(context.state, key):
            raise NotFound(f"there is no {noun.words} {key!r}")
        details = noun.details(context, key)
        return Response(noun.details(context, key) if await context.ask_nodes() else details)

    return _make_route(
        noun, get_row, operation, description, path=path, answer=noun.detail_type, subject=subject, of_state=of_state
    )


def _make_route(
    noun: Noun, handler: Callable[[Call], Awaitable[Response]], operation: str, description: str, **more: Any
) -> Route[Call]:
    # The OpenAPI document and the clients are generated from these attributes of handlers.
    module, _, handler.__name__ = operation.partition(".")
    handler.__module__, handler.__doc__ = f"api.routes.{module}", description
    return Route(method="GET", access=noun.access, permission=noun.permission, handler=handler, **more)

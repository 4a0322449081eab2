"""The OpenAPI 3.1 document, generated from the route table and the types that validate requests."""

import inspect
import re
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from api.dispatch.websocket_routes import TOKEN, SocketRoute
from api.events.payload_schemas import EVENTS
from api.http.errors import ErrorEnvelope
from api.http.parameter import NAMESPACE, Kind, Parameter
from api.http.query import COMMON_GET_PARAMETERS
from api.http.responses import JSON
from api.openapi.examples import make_example
from api.openapi.schemas import build_schemas, make_partial_schema
from api.resources.listing import DEFAULT_LIMIT, FIELDS, MAX_LIMIT, ListEndpointSpec, Pagination, map_filterable_fields
from api.resources.route import Route
from api.resources.route_side_effects import RouteSideEffects, classify_effects
from consensus.authorization.access import Access

_TYPES: Mapping[Kind, dict[str, Any]] = {
    Kind.STRING: {"type": "string"},
    Kind.INTEGER: {"type": "integer", "minimum": 0},
    Kind.BOOLEAN: {"type": "boolean"},
    Kind.TIME: {"type": "string"},
    Kind.DURATION: {"type": "string", "pattern": r"^(\d+(\.\d+)?(ms|s|m)?)+$"},
}
_BYTES = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_SCALAR_NAMES = {str: "string", int: "integer", float: "number", bool: "boolean"}
_ERRORS = {
    400: "The request is not valid; the message names the field or parameter.",
    401: "Credentials are missing, wrong or expired.",
    403: "The user lacks a permission; the message says which.",
    404: "There is no such resource.",
    405: "The path does not support this method.",
    406: "There is no such version of the API.",
    408: "The request took too long to arrive.",
    409: "The request conflicts with the current state.",
    412: "The resource has changed since the client read it (If-Match).",
    413: "The body is too large.",
    415: "The body is not JSON.",
    429: "A rate limit is exceeded; see Retry-After.",
    431: "The request's headers are too large.",
    500: "The node failed; see its log for details.",
    503: "There is no leader now, or a node does not respond; see Retry-After.",
    504: "The outcome was not known in time; the change may still happen.",
}
_RESPONSE_HEADERS = {
    "X-Hivemind-Index": {
        "description": "increases with each applied log entry",
        "schema": {"type": "integer"},
    },
    "X-Hivemind-Leader": {"description": "the leader's id; empty if there is none", "schema": {"type": "string"}},
    "X-Hivemind-Namespace": {
        "description": "the namespace in which an unqualified name was found, unless that is `default`",
        "schema": {"type": "string"},
    },
    "X-Hivemind-Stale": {
        "description": "true if this node has no leader or cannot catch up with it; otherwise absent",
        "schema": {"type": "boolean"},
    },
    "X-Hivemind-Last-Contact-Ms": {
        "description": "milliseconds since this node last heard from a leader",
        "schema": {"type": "integer"},
    },
}


def build_openapi_document(
    routes: Iterable[Route[Any]], *, version: str, sockets: Iterable[SocketRoute] = ()
) -> dict[str, Any]:
    """Build the complete OpenAPI document as JSON values.

    OpenAPI cannot describe WebSockets, so `sockets` are listed in an extension.
    """
    table = tuple(routes)
    types: list[Any] = [ErrorEnvelope, Pagination, *(kind for kind, _ in EVENTS.values())]
    for route in table:
        item = None if route.listing is None else route.listing.item
        types += [kind for kind in (route.body, route.answer, item) if kind is not None]
        types += [kind for _, kind in route.other_answers]
    schema_of, components = build_schemas(types)
    components |= _build_known_event_schema(schema_of)
    for listing in (route.listing for route in table if route.listing is not None):
        whole = schema_of[listing.item]
        # The whole item comes first, because generated clients take the first schema that fits.
        schema_of[ListEndpointSpec, listing.item] = {"anyOf": [whole, make_partial_schema(whole, components)]}
    paths: dict[str, dict[str, Any]] = {}
    for route in table:
        paths.setdefault(route.path, {})[route.method.lower()] = _describe_operation(route, schema_of)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Hivemind API",
            "version": version,
            "description": "The API of a node. Every node serves the whole cluster. The response to a change"
            " comes after the cluster has committed it.",
        },
        "servers": [{"url": "/api"}],
        "security": [{"bearer": []}, {"basic": []}],
        "paths": paths,
        "x-websockets": {socket.path: _describe_websocket(socket) for socket in sockets},
        "components": {
            "schemas": components,
            "securitySchemes": {
                "bearer": {"type": "http", "scheme": "bearer", "description": "a token (JWT) or an API key"},
                "basic": {"type": "http", "scheme": "basic"},
            },
            "responses": {f"Error{status}": _describe_error_response(status, schema_of) for status in _ERRORS},
        },
    }


def _build_known_event_schema(schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    """Return the schema `KnownEvent`, a union of all event types in this version.

    Responses still use the open `EventItem`, so that generated clients accept events from newer servers.
    """
    variants = [
        {
            "type": "object",
            "title": name.title().replace("_", "") + "Message",
            "description": meaning,
            "required": ["type", "data", "id"],
            "properties": {"type": {"const": str(name)}, "data": schema_of[kind], "id": {"type": "string"}},
        }
        for name, (kind, meaning) in EVENTS.items()
    ]
    return {"KnownEvent": {"description": "An EventItem of a type that this version has.", "oneOf": variants}}


def _describe_websocket(socket: SocketRoute) -> dict[str, Any]:
    handler = socket.handler.func if isinstance(socket.handler, partial) else socket.handler
    return {
        "description": f"{inspect.getdoc(handler)} {_describe_required_permission(socket)}",
        "parameters": [*_path_parameters(socket), *map(_describe_parameter, (*socket.parameters, TOKEN))],
        "externalDocs": {"url": "/docs/websockets"},
    }


def _describe_required_permission(route: Route[Any] | SocketRoute) -> str:
    if route.access is Access.PUBLIC:
        return "Open to all."
    if route.permission:
        return f"Needs permission `{route.permission}`, which role {route.access.role} has."
    return "Needs a login, and permission for each object that it reads or changes, except the user's own account."


def _describe_error_response(status: int, schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    return {
        "description": _ERRORS[status],
        "content": {JSON: {"schema": schema_of[ErrorEnvelope]}},
    }


def _extract_handler_summary(route: Route[Any]) -> str:
    """Return the first sentence of the handler's docstring, without its period."""
    paragraph = (inspect.getdoc(route.handler) or "").partition("\n\n")[0]
    return " ".join(paragraph.split()).partition(". ")[0].removesuffix(".")


def _describe_operation(route: Route[Any], schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    noun = route.handler.__module__.rpartition(".")[2]
    operation: dict[str, Any] = {
        "operationId": f"{noun}.{route.handler.__name__}",
        "summary": _extract_handler_summary(route),
        "tags": [noun],
        "parameters": [*_path_parameters(route), *_query_parameters(route), *_header_parameters(route)],
        "responses": {
            str(route.status): _describe_success_response(route, schema_of),
            **(
                {"304": {"description": "The client already has this response (If-None-Match)."}} if route.reads else {}
            ),
            **{str(status): {"$ref": f"#/components/responses/Error{status}"} for status in _ERRORS},
            **{
                str(status): _describe_other_response(route, status, kind, schema_of)
                for status, kind in route.other_answers
            },
        },
    }
    if route.access is Access.PUBLIC:
        operation["security"] = []
    elif route.permission:
        operation["x-permission"] = route.permission
    operation["description"] = f"{inspect.getdoc(route.handler)} {_describe_required_permission(route)}"
    if route.body is not None:
        content = {"schema": schema_of[route.body], "example": make_example(route.body)}
        operation["requestBody"] = {"required": True, "content": {JSON: content}}
    elif route.upload:
        operation["requestBody"] = {"required": True, "content": _BYTES}
    return operation


def _describe_other_response(route: Route[Any], status: int, kind: Any, schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    response = _describe_success_response(replace(route, answer=kind), schema_of)
    if status in _ERRORS:
        response["description"] = _ERRORS[status]
        content = response["content"][JSON]
        content["schema"] = {"anyOf": [content["schema"], schema_of[ErrorEnvelope]]}
    return response


def _path_parameters(route: Route[Any] | SocketRoute) -> list[dict[str, Any]]:
    return [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
        for name in re.findall(r"\{(\w+)\}", route.path)
    ]


def _query_parameters(route: Route[Any]) -> list[dict[str, Any]]:
    parameters = [_describe_parameter(parameter) for parameter in route.parameters]
    if route.reads:
        parameters += [_describe_parameter(parameter) for parameter in COMMON_GET_PARAMETERS]
    if route.listing is not None:
        parameters += _listing_parameters(route.listing)
    if route.takes_namespace_parameter and all(parameter["name"] != NAMESPACE.name for parameter in parameters):
        parameters.append(_describe_parameter(NAMESPACE))
    if route.supports_field_selection:
        parameters.append(_describe_parameter(FIELDS))
    return parameters


def _describe_parameter(parameter: Parameter) -> dict[str, Any]:
    described = {"description": parameter.description} if parameter.description else {}
    return {"name": parameter.name, "in": "query", "schema": _TYPES[parameter.kind], **described}


def _listing_parameters(listing: ListEndpointSpec) -> list[dict[str, Any]]:
    scalars = {name: found for name, found in map_filterable_fields(listing.item).items() if not found.open}
    names = sorted({*scalars, *listing.aliases})
    own: list[dict[str, Any]] = [
        {"name": "limit", "schema": {"type": "integer", "minimum": 1, "maximum": MAX_LIMIT, "default": DEFAULT_LIMIT}},
        {"name": "offset", "schema": {"type": "integer", "minimum": 0, "default": 0}},
        {"name": "sort", "schema": {"type": "string", "enum": names}},
        {"name": "order", "schema": {"type": "string", "enum": ["asc", "desc"]}},
        _describe_parameter(FIELDS),
    ]
    for name in names:
        kind = scalars[listing.aliases.get(name, name)].kind
        own.append({"name": name, "description": "only items with this value", "schema": {"type": _SCALAR_NAMES[kind]}})
    return [{"in": "query", "schema": {"type": "string"}, **parameter} for parameter in own]


def _header_parameters(route: Route[Any]) -> list[dict[str, Any]]:
    names = {}
    if route.reads:
        names["If-None-Match"] = "an ETag: 304 if the response has not changed"
    if classify_effects(route) is not RouteSideEffects.UNTRACKED:
        names["Idempotency-Key"] = "retries with the same key, at any node, act only once and get the first response"
    elif route.method == "POST" and route.replicated:
        # Keep the parameter, because clients generated from released documents have it.
        names["Idempotency-Key"] = "ignored"
    if not route.reads and route.subject is not None:
        names["If-Match"] = "the resource's ETag: 412 if the resource has changed since"
    return [
        {"name": name, "in": "header", "schema": {"type": "string"}, "description": description}
        for name, description in names.items()
    ]


def _describe_success_response(route: Route[Any], schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    headers = {**_RESPONSE_HEADERS, **({"ETag": {"schema": {"type": "string"}}} if route.reads else {})}
    response: dict[str, Any] = {"description": "Done.", "headers": headers}
    if route.media_type != JSON:
        response["content"] = {route.media_type: {"schema": {"type": "string"}}}
        if not route.media_type.startswith("text/"):
            # Client generators drop a response if they recognise none of its media types.
            response["content"] |= _BYTES
        return response
    if route.listing is not None:
        data, example = _build_list_page_schema(route.listing, schema_of), _make_list_page_example(route.listing)
    elif route.answer is not None:
        data, example = schema_of[route.answer], make_example(route.answer)
    else:
        data, example = {"type": "object"}, {}
    response["content"] = {
        JSON: {
            "schema": data if not route.enveloped else _wrap_in_envelope(data),
            "example": example if not route.enveloped else {"success": True, "data": example},
        },
        **{media_type: {"schema": {"type": "string"}} for media_type in route.streams},
    }
    return response


def _wrap_in_envelope(data: Any) -> dict[str, Any]:
    return {
        "type": "object",
        "required": ["success", "data"],
        "properties": {"success": {"const": True}, "data": data},
    }


def _build_list_page_schema(listing: ListEndpointSpec, schema_of: Mapping[Any, Any]) -> dict[str, Any]:
    return {
        "type": "object",
        "required": [listing.key, "total", "pagination"],
        "properties": {
            listing.key: {"type": "array", "items": schema_of[ListEndpointSpec, listing.item]},
            "total": {"type": "integer"},
            "pagination": schema_of[Pagination],
            "warnings": {"type": "array", "items": {"type": "string"}},
        },
    }


def _make_list_page_example(listing: ListEndpointSpec) -> dict[str, Any]:
    pagination = {"total": 1, "limit": DEFAULT_LIMIT, "offset": 0, "next_offset": None, "prev_offset": None}
    return {listing.key: [make_example(listing.item)], "total": 1, "pagination": pagination}

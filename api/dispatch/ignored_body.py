"""Rejects a body that contradicts its request, on write routes that take no body.

Other routes take `namespace` and `dry_run` in the body, so clients send them here too. Ignoring them could delete the
wrong object. Any other body is ignored, because released versions accept it.
"""

import msgspec

from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.http.parameter import NAMESPACE, Kind, Parameter
from api.http.query import Query
from consensus.authorization.access import Access
from consensus.model.namespace import DEFAULT, split
from consensus.store.tables import find_namespace

_DRY_RUN = Parameter("dry_run", Kind.BOOLEAN)


async def reject_contradicting_body(call: Call) -> None:
    """Raise `InvalidRequest` if an authorised call has a parameter in a body that its handler would ignore.

    Raises `PayloadTooLarge` if the body is too large to check.
    """
    route = call.route
    # Uploads and webhooks, which are public, read their raw bodies themselves.
    if route.reads or route.body is not None or route.upload or route.access is Access.PUBLIC:
        return
    try:
        fields = msgspec.json.decode(await call.read_raw_body(), type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, UnicodeDecodeError:
        return  # Not a JSON object.
    except RecursionError:
        raise InvalidRequest(f"the body is nested too deeply, and {route.name} takes none") from None
    accepted = (*route.parameters, NAMESPACE) if route.takes_namespace_parameter else route.parameters
    for parameter in (NAMESPACE, _DRY_RUN, *route.parameters):
        name = parameter.name
        if name in fields and not _agrees(call, parameter, bytes(fields[name])):
            is_accepted = any(each.name == name for each in accepted)
            advice = f"put it in the query, as ?{name}=" if is_accepted else "it has no such parameter either"
            raise InvalidRequest(f"{name}: {route.name} takes no body; {advice}")


def _agrees(call: Call, parameter: Parameter, value: bytes) -> bool:
    """Return whether the JSON `value` is unset, or is the value that the call uses for `parameter`."""
    if value in (b"null", b'""'):
        return True
    name = parameter.name
    try:
        text = msgspec.json.decode(value, type=str) if value.startswith(b'"') else value.decode()
        if parameter.kind is Kind.BOOLEAN:
            return Query([(name, text)]).boolean(name) == call.query.boolean(name)
    except msgspec.DecodeError, UnicodeDecodeError, InvalidRequest:
        return False
    return text == (_find_target_namespace(call) if name == NAMESPACE.name else call.query.text(name))


def _find_target_namespace(call: Call) -> str | None:
    """Return the namespace in which the call acts, or `default` if it acts on the whole cluster."""
    if in_path := call.path.get("stack_name") or call.path.get(NAMESPACE.name):
        return in_path
    place = call.route.place
    if place is None:
        return call.query.text(NAMESPACE.name) or DEFAULT
    key = call.path[place.variable]
    if key in getattr(call.state, place.table):
        return find_namespace(call.state, place.table, key)
    return split(key)[0] or DEFAULT

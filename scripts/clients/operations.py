"""The operations that get a generated method in each client, with its name and parameters."""

import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct
from msgspec.inspect import Field

from api.http.responses import JSON
from api.resources.route import Route
from scripts.clients.catalog import is_spelled_out
from scripts.clients.names import LEFT_OUT, SPECS, go_name
from scripts.clients.published import published_methods
from scripts.clients.structs import info

BY_HAND: Mapping[str, str] = {
    "POST /auth/login": "the client keeps the token",
    "DELETE /volumes/{volume_name}": "POST /volumes/delete does the same",
    "POST /cicd/webhooks/{hook_id}": "only git servers call it",
}
"""And those that answer a stream, text, or a Struct that no client has as a type."""

TAKES_HOURS = frozenset({"POST /databases/{app_name}/restore", "POST /volumes/{volume_name}/undo"})
"""The operations whose methods wait for the answer beyond the client's time limit."""


_Signature = Callable[[Route[Any], str, tuple[str, ...]], str]


class Operation(Struct, frozen=True):
    """One method of a client.

    Attributes:
        noun: the module of the route.
        name: of the method.
        parameters: as source, in Python with defaults.
        variables: the names of the variables in the route's path.
        fields: the fields of the body by their names in JSON.
    """

    route: Route[Any]
    noun: str
    name: str
    parameters: tuple[str, ...]
    variables: tuple[str, ...]
    fields: Mapping[str, Field]

    @property
    def text(self) -> str:
        """A description that begins with a verb in the imperative."""
        return inspect.getdoc(self.route.handler) or ""

    @property
    def first_paragraph(self) -> str:
        return " ".join(self.text.split("\n\n")[0].split())


def go_operations(routes: Iterable[Route[Any]]) -> Iterator[Operation]:
    return _operations(routes, {route: known.go for route, known in published_methods().items()}, _go_signature)


def python_operations(routes: Iterable[Route[Any]]) -> Iterator[Operation]:
    return _operations(routes, {route: known.python for route, known in published_methods().items()}, _python_signature)


def _operations(
    routes: Iterable[Route[Any]], published: Mapping[str, str], signature_of: _Signature
) -> Iterator[Operation]:
    for route in routes:
        if not _answers_a_type(route) or route.name in BY_HAND:
            continue
        noun = route.handler.__module__.rpartition(".")[2]
        variables = tuple(re.findall(r"\{(\w+)\}", route.path))
        name, _, parameters = (published.get(route.name) or signature_of(route, noun, variables)).partition("(")
        fields = {} if route.body is None else {field.encode_name: field for field in info(route.body).fields}
        parts = tuple(filter(None, parameters.removesuffix(")").split(", ")))
        yield Operation(route, noun, name, parts, variables, fields)


def _answers_a_type(route: Route[Any]) -> bool:
    if route.streams or route.upload or route.media_type != JSON or not route.enveloped:
        return False
    if route.listing is not None:
        return True
    return route.answer is not None and not {route.body, route.answer} & set(LEFT_OUT)


def _python_signature(route: Route[Any], noun: str, variables: tuple[str, ...]) -> str:
    """For an operation that no release has: `create_quota(name, *, cpu=None)`."""
    required = [_variable(each, noun) for each in variables]
    optional = [f"{each.name}=None" for each in route.parameters if each.name not in COMMON]
    if route.body in SPECS:
        required.append(singular(noun))
    elif route.body is not None:
        fields = info(route.body).fields
        # A body may repeat the name in the path.
        required += [field.encode_name for field in fields if field.required and field.encode_name not in required]
        optional += [f"{field.encode_name}=None" for field in fields if not field.required]
    if route.listing is not None:
        optional = ["**query"]
    elif optional:
        optional.insert(0, "*")
    return f"{_method(route, noun)}({', '.join([*required, *optional])})"


def _go_signature(route: Route[Any], noun: str, variables: tuple[str, ...]) -> str:
    """For an operation that no release has: `CreateQuota(quota)`."""
    parameters = [_variable(each, noun) for each in variables]
    if route.body is not None and is_spelled_out(route.body):
        parameters += [field.encode_name for field in info(route.body).fields]
    elif route.body is not None:
        if any(field.encode_name == "name" and field.required for field in info(route.body).fields):
            parameters = []
        parameters.append(singular(noun))
    if route.listing is not None:
        parameters.append("query")
    camel = (each[0].lower() + go_name(each)[1:] if "_" in each else each for each in parameters)
    return f"{go_name(_method(route, noun))}({', '.join(camel)})"


COMMON = frozenset({"namespace"})
"""Query parameters that the client sets for all operations."""


def _variable(name: str, noun: str) -> str:
    return "name" if name.endswith("_name") else f"{singular(noun)}_id" if name == "id" else name


def _method(route: Route[Any], noun: str) -> str:
    """`list_quotas` → ``quotas``, `get_quota` → ``quota``, `create` of quotas → ``create_quota``."""
    verb, _, rest = route.handler.__name__.partition("_")
    if verb in ("list", "get"):
        return next((whole for whole in (noun, singular(noun)) if whole.endswith(rest)), rest)
    return f"{verb}_{rest or singular(noun)}"


def singular(noun: str) -> str:
    for plural, ending in (("ies", "y"), ("sses", "ss"), ("ss", "ss"), ("s", "")):
        if noun.endswith(plural):
            return noun.removesuffix(plural) + ending
    return noun

"""The paths for which the clients send a namespace, since the operations find or list rows by name.

hivemind/client/named_paths.py and api/clients/go/pkg/client/named_paths.go.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from api.http.parameter import NAMESPACE, Parameter
from api.resources.name_resolution import map_path_variable_tables
from api.resources.route import Route
from scripts.clients.go_types import HEADER as GO_HEADER
from scripts.clients.models import HEADER
from scripts.clients.structs import info

_NOUNS = "Paths of lists whose rows have names, which are unique in their namespace."
_OTHERS = "Other paths of operations that find or list rows by name. An ID means the same in all namespaces."


def python_named_paths(routes: Iterable[Route[Any]]) -> str:
    nouns, others = _named_paths(routes)
    return (
        f'{HEADER}"""Paths for which the client sends a namespace."""\n\n'
        f'NOUNS = {nouns!r}\n"""{_NOUNS}"""\nOTHERS = {others!r}\n"""{_OTHERS}"""\n'
    )


def go_named_paths(routes: Iterable[Route[Any]]) -> str:
    nouns, others = _named_paths(routes)
    return (
        f"{GO_HEADER}\npackage client\n\n"
        f"// {_NOUNS}\nconst nouns = `{'|'.join(nouns)}`\n\n// {_OTHERS}\nconst others = `{'|'.join(others)}`\n"
    )


def _named_paths(routes: Iterable[Route[Any]]) -> tuple[Sequence[str], Sequence[str]]:
    nouns, others, without = set(), set(), set()
    for route in routes:
        if map_path_variable_tables(route.path) or (
            "{" in route.path and NAMESPACE.name in map(_name, route.parameters)
        ):
            nouns.add(route.path.partition("/{")[0])
        elif "{" not in route.path and (route.takes_namespace_parameter or _lists_namespaces(route)):
            others.add(route.path)
        else:
            # Such as the creation of network policies, whose list has a filter.
            without.add(route.path)
    below = tuple(f"{noun}/" for noun in nouns)
    return tuple(sorted(nouns)), tuple(sorted(path for path in others - nouns - without if not path.startswith(below)))


def _name(parameter: Parameter) -> str:
    return parameter.name


def _lists_namespaces(route: Route[Any]) -> bool:
    """Whether the route lists rows of several namespaces, so that `namespace` is a filter."""
    listing = route.listing
    return listing is not None and any(field.encode_name == NAMESPACE.name for field in info(listing.item).fields)

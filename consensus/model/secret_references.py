"""References in the texts of a spec, which stand for secret values until a node starts or probes a container.

A reference such as ``$(HIVEMIND_SECRET_PASSWORD)`` names a variable that the container gets from a secret.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from consensus.model.expansion import get_allowance

PREFIX = "HIVEMIND_SECRET_"
REFERENCE = re.compile(rf"\$\(({PREFIX}\w+)\)")
VARIABLES_SECRET = "hivemind.variables"
"""The secret with the values for the references in a namespace's files, in the form of ``.env``."""
GROWTH = "secret variables"
SHORTEST = 4
"""A shorter value is in too many texts by chance. The logs of runs have the same limit."""
SHORTEST_NUMBER = 6
"""Numbers with fewer digits are ports, sizes and counts rather than passwords."""
EXPANDED_FIELDS = frozenset({
    "command", "args", "entrypoint", "env", "labels", "health_check", "startup_check", "readiness_check", "post_start",
    "pre_stop", "http", "path", "headers", "update_strategy", "hooks", "pre", "post", "rollback",
})  # fmt: skip
"""The fields in which nodes expand references, with the fields that lead to them."""


def list_references(variables: Iterable[tuple[str, str]]) -> Iterator[tuple[str, str, str]]:
    """Yield the name of the reference, the name and the value of each variable that is worth hiding.

    The first variable of a name gets the reference of that name.
    """
    taken: set[str] = set()
    for name, value in variables:
        if len(value) >= SHORTEST and "\0" not in value:
            first = PREFIX + re.sub(r"\W", "_", name, flags=re.ASCII)
            reference = first if first not in taken else f"{first}_{len(taken)}"
            taken.add(reference)
            yield reference, name, value


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Return `text` with the values of its references. Raises TooLarge.

    Unknown ones stay: the API refuses them, but apps that version 0.5.0 accepted must still start.
    """
    if PREFIX not in text:
        return text
    allowance = get_allowance(GROWTH)
    return REFERENCE.sub(lambda found: allowance.spend_text(variables.get(found[1], found[0])), text)


def list_variables(text: str) -> list[str]:
    """Return the names of the variables that `text` refers to, each once."""
    return [name.removeprefix(PREFIX) for name in dict.fromkeys(REFERENCE.findall(text))]


def fill(text: str, values: Mapping[str, str]) -> str:
    """Expand references as `expand` does, with `values` by the names of the variables. Raises TooLarge."""
    return expand(text, {PREFIX + name: values[name] for name in list_variables(text) if name in values})


def mask(message: str, values: Mapping[str, str]) -> str:
    """Return `message` with references in place of `values`, in any case, because parsers quote what they reject."""
    names = sorted((name for name in values if values[name]), key=lambda name: -len(values[name]))
    if not names:
        return message
    forms = (f"({re.escape(values[name])}|{re.escape(repr(values[name])[1:-1])})" for name in names)
    # A reference stays whole, although its name may contain a value.
    pattern = re.compile("|".join([*forms, rf"\$\({PREFIX}\w+\)"]), re.IGNORECASE)
    return pattern.sub(
        lambda found: f"$({PREFIX}{names[found.lastindex - 1]})" if found.lastindex else found[0], message
    )


def describe_shown(variable: str) -> str:
    """Return the warning for a field that gets the value of a secret variable."""
    return f"shows the secret variable {variable} to all who may see the stack"


def describe_build_argument(variable: str) -> str:
    """Return the warning for a build argument that gets the value of a secret variable."""
    return (
        f"the value of the secret variable {variable} stays in the image's history; a build secret (`build.secrets` in"
        " a compose file) avoids that"
    )

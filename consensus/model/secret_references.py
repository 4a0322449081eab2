"""Placeholders for secret values in the strings of a spec.

A reference such as ``$(HIVEMIND_SECRET_PASSWORD)`` names a variable that the container gets from a secret. A node
expands references only when it starts or probes the container.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from consensus.encoding.expansion_limits import get_expansion_budget

PREFIX = "HIVEMIND_SECRET_"
DECRYPTED_PREFIX = "DECRYPTED_"
"""Follows `PREFIX` in the references to values that were decrypted from a stack's files."""
REFERENCE = re.compile(rf"\$\(({PREFIX}\w+)\)")
VARIABLES_SECRET = "hivemind.variables"
"""The name of the secret, in ``.env`` format, that holds the values for the references in a namespace's files."""
EXPANSION_LIMIT_NAME = "secret variables"
MIN_SECRET_LENGTH = 4
"""Shorter values would occur in too many strings by chance. Masking in run logs uses the same limit."""
MIN_SECRET_DIGITS = 6
"""Numbers with fewer digits are ports, sizes and counts rather than passwords."""
EXPANDED_FIELDS = frozenset({
    "command", "args", "entrypoint", "env", "labels", "health_check", "startup_check", "readiness_check", "post_start",
    "pre_stop", "http", "path", "headers", "update_strategy", "hooks", "pre", "post", "rollback",
})  # fmt: skip
"""The fields in which nodes expand references, including their parent fields."""


def assign_reference_names(variables: Iterable[tuple[str, str]]) -> Iterator[tuple[str, str, str]]:
    """Assign a reference name to each secret variable, and yield (reference name, variable name, value).

    Variables with very short values are skipped, because such a value could occur in other text by chance.

    If several variables map to the same reference name, the first gets it and later ones get a numeric suffix.
    """
    taken: set[str] = set()
    for name, value in variables:
        if len(value) >= MIN_SECRET_LENGTH and "\0" not in value:
            first = PREFIX + re.sub(r"\W", "_", name, flags=re.ASCII)
            reference = first if first not in taken else f"{first}_{len(taken)}"
            taken.add(reference)
            yield reference, name, value


def expand_references(text: str, variables: Mapping[str, str]) -> str:
    """Replace the references in `text` with their values. Raises TooLarge.

    Unknown references are left unchanged: the API now refuses them, but apps that version 0.5.0 accepted must still
    start.
    """
    if PREFIX not in text:
        return text
    allowance = get_expansion_budget(EXPANSION_LIMIT_NAME)
    return REFERENCE.sub(lambda found: allowance.spend_text(variables.get(found[1], found[0])), text)


def list_variables(text: str) -> list[str]:
    """Return the distinct names of the variables that `text` refers to."""
    return [name.removeprefix(PREFIX) for name in dict.fromkeys(REFERENCE.findall(text))]


def fill_in_secret_values(text: str, values: Mapping[str, str]) -> str:
    """Replace the secret references in `text` with their values.

    `values` is keyed by variable name, without the reference prefix. Raises TooLarge.
    """
    return expand_references(text, {PREFIX + name: values[name] for name in list_variables(text) if name in values})


def mask_secret_values(message: str, values: Mapping[str, str]) -> str:
    """Replace secret values in an error message with their references, ignoring case.

    This is needed because parsers quote the input that they reject.
    """
    names = sorted((name for name in values if values[name]), key=lambda name: -len(values[name]))
    if not names:
        return message
    forms = (f"({re.escape(values[name])}|{re.escape(repr(values[name])[1:-1])})" for name in names)
    # Existing references are left intact, even if their names contain a secret value.
    pattern = re.compile("|".join([*forms, rf"\$\({PREFIX}\w+\)"]), re.IGNORECASE)
    return pattern.sub(
        lambda found: f"$({PREFIX}{names[found.lastindex - 1]})" if found.lastindex else found[0], message
    )


def format_secret_exposure_warning(variable: str) -> str:
    """Return the warning for a field that exposes the value of a secret variable."""
    return f"shows the secret variable {variable} to all who may see the stack"


def describe_build_arg_leak(variable: str) -> str:
    """Return the warning for a build argument that gets the value of a secret variable."""
    return (
        f"the value of the secret variable {variable} stays in the image's history; a build secret (`build.secrets` in"
        " a compose file) avoids that"
    )

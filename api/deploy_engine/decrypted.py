"""The values that a client has decrypted, which a deploy treats as secret variables. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from itertools import count
from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.secret_references import SHORTEST

NAME_PREFIX = "DECRYPTED_"
"""Keeps their names apart from those of a stack's other secret variables."""


class DecryptedValue(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A value from an encrypted file. It is stored as a secret, and specs get a reference in its place.

    Attributes:
        name: its variable, or its path in the values of a chart.
        file: its env file, relative to the compose file.
        keep_in_file: whether the stored env file keeps the value, because it is used where no reference works.
    """

    name: str
    value: str
    file: str = ".env"
    keep_in_file: bool = False


DecryptedValues = Annotated[list[DecryptedValue], Meta(max_length=5000)]


def name_variables(decrypted: Iterable[DecryptedValue], release: str = "") -> dict[str, str]:
    """Return the values that are worth hiding, each once, by the names of their secret variables.

    Names depend on the file or the Helm `release`, since several of those may define one name in a namespace.
    """
    variables: dict[str, str] = {}
    seen, numbers = {"true", "false"}, count(2)
    for each in decrypted:
        if len(each.value) >= SHORTEST and "\0" not in each.value and each.value not in seen:
            scope = release or each.file
            suffix = "" if scope == ".env" else f"_{hashlib.sha256(scope.encode()).hexdigest()[:6]}"
            name = first = NAME_PREFIX + re.sub(r"\W", "_", each.name[-100:], flags=re.ASCII) + suffix
            while name in variables:
                name = f"{first}_{next(numbers)}"
            variables[name] = each.value
            seen.add(each.value)
    return variables

"""Handles values that the client has decrypted from encrypted files. A deploy treats them as secret variables."""

import hashlib
import re
from collections.abc import Iterable
from itertools import count
from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.secret_references import DECRYPTED_PREFIX, MIN_SECRET_LENGTH

NAME_PREFIX = DECRYPTED_PREFIX
"""Prefix that keeps these variables' names distinct from a stack's other secret variables."""


class DecryptedValue(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A value decrypted from an encrypted file. It is stored as a secret, and specs get a reference to it instead.

    Attributes:
        name: the variable's name, or its path in a Helm chart's values.
        file: the env file that it comes from, relative to the compose file.
        keep_in_file: whether the stored env file keeps the value, because it is used where a reference does not work.
    """

    name: str
    value: str
    file: str = ".env"
    keep_in_file: bool = False


DecryptedValues = Annotated[list[DecryptedValue], Meta(max_length=5000)]


def assign_variable_names(decrypted: Iterable[DecryptedValue], release: str = "") -> dict[str, str]:
    """Assign a secret variable name to each distinct decrypted value, skipping booleans and very short values.

    The names depend on the file or the Helm `release`, because several of those may define the same name in one
    namespace.
    """
    variables: dict[str, str] = {}
    seen, numbers = {"true", "false"}, count(2)
    for each in decrypted:
        if len(each.value) >= MIN_SECRET_LENGTH and "\0" not in each.value and each.value not in seen:
            scope = release or each.file
            suffix = "" if scope == ".env" else f"_{hashlib.sha256(scope.encode()).hexdigest()[:6]}"
            name = first = NAME_PREFIX + re.sub(r"\W", "_", each.name[-100:], flags=re.ASCII) + suffix
            while name in variables:
                name = f"{first}_{next(numbers)}"
            variables[name] = each.value
            seen.add(each.value)
    return variables

"""Masks known secrets in texts and documents. The command line uses it too, so it imports nothing of the server."""

from __future__ import annotations

import base64
import re
from collections.abc import Collection
from typing import Any

from consensus.model.container import HIDDEN
from consensus.model.secret_references import SHORTEST, SHORTEST_NUMBER

SHORTEST_PART = 8
"""A shorter text may be part of another one by chance."""


def hide_in_text(text: str, secrets: Collection[str]) -> str:
    """Return `text` without `secrets`, also in base64. A short one is hidden only where it stands as a word."""
    spellings = {form for each in secrets for form in (each, base64.b64encode(each.encode()).decode())}
    patterns = [
        re.escape(each) if len(each) >= SHORTEST_PART else rf"(?<![\w.-]){re.escape(each)}(?![\w-])"
        for each in sorted(spellings, key=len, reverse=True)
        if len(each) >= SHORTEST
    ]
    return re.sub("|".join(patterns), HIDDEN, text) if patterns else text


def hide_everywhere(value: Any, secrets: Collection[str], *, whole: bool = False) -> Any:
    """Return a document without `secrets` in its texts. `whole` replaces all of such a text, for `restore_hidden`."""
    if isinstance(value, dict):
        return {key: hide_everywhere(item, secrets, whole=whole) for key, item in value.items()}
    if isinstance(value, list):
        return [hide_everywhere(item, secrets, whole=whole) for item in value]
    if type(value) in (int, float) and str(value) in secrets and len(str(value)) >= SHORTEST_NUMBER:
        return HIDDEN
    if not (secrets and isinstance(value, str)):
        return value
    hidden = hide_in_text(value, secrets)
    return HIDDEN if whole and hidden != value else hidden

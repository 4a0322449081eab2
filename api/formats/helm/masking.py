"""Masks known secret values in Helm output, both in strings and in documents.

The CLI uses this module too, so it must not import server code.
"""

import base64
import re
from collections.abc import Collection
from typing import Any

from consensus.model.image_and_env_validation import HIDDEN
from consensus.model.secret_references import MIN_SECRET_DIGITS, MIN_SECRET_LENGTH

MIN_SUBSTRING_LENGTH = 8
"""The minimum length for substring matches. A shorter string may occur inside another by chance."""


def mask_secrets_in_text(text: str, secrets: Collection[str]) -> str:
    """Mask `secrets` in `text`, including their base64 forms. A short secret is masked only as a whole word."""
    spellings = {form for each in secrets for form in (each, base64.b64encode(each.encode()).decode())}
    patterns = [
        re.escape(each) if len(each) >= MIN_SUBSTRING_LENGTH else rf"(?<![\w.-]){re.escape(each)}(?![\w-])"
        for each in sorted(spellings, key=len, reverse=True)
        if len(each) >= MIN_SECRET_LENGTH
    ]
    return re.sub("|".join(patterns), HIDDEN, text) if patterns else text


def mask_secrets_in_document(value: Any, secrets: Collection[str], *, whole: bool = False) -> Any:
    """Mask `secrets` in all strings of a document.

    With `whole`, a string that contains a secret is replaced entirely, so that `restore_redacted_values` can restore
    it.
    """
    if isinstance(value, dict):
        return {key: mask_secrets_in_document(item, secrets, whole=whole) for key, item in value.items()}
    if isinstance(value, list):
        return [mask_secrets_in_document(item, secrets, whole=whole) for item in value]
    if type(value) in (int, float) and str(value) in secrets and len(str(value)) >= MIN_SECRET_DIGITS:
        return HIDDEN
    if not (secrets and isinstance(value, str)):
        return value
    hidden = mask_secrets_in_text(value, secrets)
    return HIDDEN if whole and hidden != value else hidden

"""Recognises variables that probably hold credentials, by their names and values."""

import re

CREDENTIAL = re.compile(
    r"(^|\.)env\.[^=]*(pass|pwd|secret|token|key|auth|credential|salt)[^=]*=|://[^\s/@]*:[^\s/@]*@", re.IGNORECASE
)
"""Matches ``FIELD=VALUE`` strings that look like credentials, to keep them off screens and CI logs."""
PUBLIC = re.compile(r"^(VITE|NEXT_PUBLIC|REACT_APP|PUBLIC|NUXT_PUBLIC|GATSBY|VUE_APP)_")
"""Matches the names of variables that front-end bundlers expose to browsers, and that are therefore not secret."""


def is_probably_secret(name: str, value: str) -> bool:
    """Return whether a variable is probably a secret, by the same rule as the dashboard's `looksSecret`."""
    return not PUBLIC.match(name) and CREDENTIAL.search(f"env.{name}={value}") is not None

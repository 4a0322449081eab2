"""Operations that the server does not implement yet, by domain. Remove an operation once it conforms.

A listed operation must be absent (404 as for any unknown path) or conform; all others must conform.
"""

MISSING: dict[str, tuple[str, ...]] = {}

NAMES = frozenset(name for names in MISSING.values() for name in names)

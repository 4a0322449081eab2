"""The passwords in the mount options of network volumes. Source: mount.cifs(8), mount.ceph(8)."""

from __future__ import annotations

import re

from consensus.model.container import HIDDEN

# Two commas are a comma in a password of CIFS, which also takes ``username=USER%PASSWORD``.
_PASSWORD = re.compile(r"((?:^|[,\s])(?:(?:pass|password2?|secret)=|user(?:name)?=[^,%]*%))(?:[^,]|,,)+", re.IGNORECASE)


def hide_passwords(options: str) -> str:
    """`options` with `HIDDEN` in place of each password."""
    return _PASSWORD.sub(rf"\g<1>{HIDDEN}", options)

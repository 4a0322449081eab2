"""Redacts passwords in the mount options of network volumes. See mount.cifs(8) and mount.ceph(8)."""

import re

from consensus.model.image_and_env_validation import HIDDEN

# In a CIFS password, two commas stand for one. CIFS also accepts ``username=USER%PASSWORD``.
_PASSWORD = re.compile(r"((?:^|[,\s])(?:(?:pass|password2?|secret)=|user(?:name)?=[^,%]*%))(?:[^,]|,,)+", re.IGNORECASE)


def hide_passwords(options: str) -> str:
    """Return `options` with each password replaced by `HIDDEN`."""
    return _PASSWORD.sub(rf"\g<1>{HIDDEN}", options)

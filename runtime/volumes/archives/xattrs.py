"""Extended attributes of files, such as access control lists and file capabilities."""

import errno
import os
from collections.abc import Mapping

_MACHINE_SPECIFIC = ("security.selinux", "security.ima", "security.evm")
"""Labels and signatures from this machine's security policy. They are meaningless on other machines."""
HIVEMIND_XATTR_PREFIX = "trusted.hivemind."
"""The prefix of Hivemind's own attributes, which are not part of a volume's data."""
_UNSUPPORTED = (errno.ENOTSUP, errno.EPERM, errno.EACCES)


def attributes(path: str) -> dict[str, bytes]:
    """Return a file's extended attributes, without following symlinks. Unreadable attributes are omitted.

    Raises OSError.
    """
    found = {}
    for name in _names(path):
        try:
            found[name] = os.getxattr(path, name, follow_symlinks=False)
        except OSError as error:
            if error.errno not in (errno.ENODATA, *_UNSUPPORTED):
                raise
    return found


def _names(path: str) -> list[str]:
    if not hasattr(os, "listxattr"):
        return []  # The CLI packs folders on macOS, too.
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return []
    return [name for name in names if name not in _MACHINE_SPECIFIC and not name.startswith(HIVEMIND_XATTR_PREFIX)]


def set_attributes(path: str, given: Mapping[str, bytes]) -> None:
    """Set extended attributes, skipping any that are unsupported or not permitted. Raises OSError.

    Call this after setting the owner, since changing the owner clears the file's capabilities.
    """
    for name, value in given.items():
        try:
            os.setxattr(path, name, value, follow_symlinks=False)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise

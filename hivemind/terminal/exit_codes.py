"""The exit codes of commands."""

from __future__ import annotations

import enum


class Exit(enum.IntEnum):
    GENERAL = 1
    USAGE = 2
    CONNECTION = 3
    AUTHENTICATION = 4
    PERMISSION = 5
    NOT_FOUND = 6
    CONFLICT = 7
    INTERRUPTED = 130
    VULNERABLE = 8
    """Of `image scan`."""

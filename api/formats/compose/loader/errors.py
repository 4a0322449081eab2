"""The errors of this package."""

from __future__ import annotations


class ComposeError(Exception):
    """A compose file, or a file that it refers to, is invalid. The text names the place and what was expected."""


class MalformedVariable(ComposeError):
    """A text has a dollar sign that begins no variable. The message has the text."""

"""Exceptions that the compose loader raises."""


class ComposeError(Exception):
    """A compose file, or a file that it refers to, is invalid. The message gives the location and what was expected."""


class MalformedVariable(ComposeError):
    """A string has a dollar sign that does not start a valid variable reference. The message quotes the string."""

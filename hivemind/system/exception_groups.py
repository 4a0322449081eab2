"""Helpers for unwrapping exception groups."""


def first_error(error: BaseException) -> BaseException:
    """Return the first leaf exception of a possibly nested group, or `error` itself if it is not a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error

"""Turns bind(2) errors into startup errors that name the address and the setting to change."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager

from hivemind.lifecycle.errors import StartupError


@contextmanager
def convert_bind_errors(purpose: str, host: str, port: int) -> Iterator[None]:
    """Convert a failure to bind `host`:`port` inside the block into a `StartupError`.

    `purpose` names the listener and its setting in the message.
    """
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES):
            raise
        reason = os.strerror(error.errno).lower()
        raise StartupError(f"cannot listen on {host}:{port} ({purpose}): {reason}") from error

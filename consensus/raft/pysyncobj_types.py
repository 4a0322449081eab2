"""Types shared with the PySyncObj Raft library: node ids, messages, callbacks and Raft roles."""

import _socket
import socket
from collections.abc import Callable
from typing import Any

from pysyncobj import FAIL_REASON
from pysyncobj.node import Node as LibraryNode

# Undo a process-wide patch: importing PySyncObj installs a Windows version of this function (win_inet_pton.py, line
# 76).
socket.inet_ntop = _socket.inet_ntop

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2

Message = dict[str, Any]
Callback = Callable[[Any, int], None]
"""Called with the result of a command and one of `FAIL_REASON`."""

__all__ = ["CANDIDATE", "FAIL_REASON", "FOLLOWER", "LEADER", "Callback", "Message", "Node"]


class Node(str, LibraryNode):  # type: ignore[misc]
    """A PySyncObj node, represented as its id string for speed.

    Each write hashes and compares nodes about a hundred times, and `str` does that in C.
    """

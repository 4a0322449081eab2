"""Tells the kernel which processes to kill first when memory runs out: helpers of users, then tasks, last the daemon.

A score is added to a process's share of the memory, in thousandths. Children inherit it, which is right for HAProxy and
the other helpers that carry traffic. Every process may raise its score; lowering it below the inherited minimum takes
CAP_SYS_RESOURCE. Source: proc_pid_oom_score_adj(5).
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

DAEMON = -900
"""Below dockerd's -500, as kubelet's is. At -1000, a daemon that has taken all memory could not be killed."""
HELPER = 500
"""For builds and the other programs that work for a user's request, which can be repeated."""
_HIGHEST = 1000
_ABOVE_UNPROTECTED = 200
_SET_AND_RUN = '{ echo "$0" > /proc/self/oom_score_adj; } 2> /dev/null; exec "$@"'


def read_score(pid: int | str = "self") -> int:
    """The score of a process; 0 if the kernel does not show it."""
    try:
        return int(_file(pid).read_text())
    except (OSError, ValueError):
        return 0


def protect(pid: int | str = "self") -> int:
    """Lower the score of a process as far as allowed, and return it. A negative score stays: someone chose it."""
    for score in (DAEMON, 0):
        if read_score(pid) >= 0:
            with suppress(OSError):
                _file(pid).write_text(str(score))
    return read_score(pid)


def task_score() -> int:
    """The score for tasks of the process engine: that of containers, or above the daemon's if it has no protection."""
    own = read_score()
    return 0 if own < 0 else min(_HIGHEST, own + _ABOVE_UNPROTECTED)


def unprotected(
    command: Sequence[str], *, score: int | None = None, env: Mapping[str, str] | None = None, cwd: str = ""
) -> list[str]:
    """A command that runs `command` without the daemon's protection, by default with the score of helpers.

    A shell sets the score and then becomes the program. Setting it from outside would miss the program's first
    children. `env` and `cwd` are those that the command will get.

    Raises:
        FileNotFoundError: there is no such program.
    """
    program = os.path.join(cwd, command[0]) if "/" in command[0] else command[0]
    if not ("/" in program and os.path.exists(program)):
        folders = [os.path.join(cwd, folder) for folder in os.get_exec_path(env)]
        if shutil.which(program, mode=os.F_OK, path=os.pathsep.join(folders)) is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), command[0])
    return ["/bin/sh", "-c", _SET_AND_RUN, str(max(HELPER, task_score()) if score is None else score), *command]


def _file(pid: int | str) -> Path:
    return Path(f"/proc/{pid}/oom_score_adj")

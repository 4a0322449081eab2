"""Sets OOM killer priorities: helper processes such as builds are killed first, then tasks, and the daemon last.

A score is added to a process's share of memory, in thousandths. Child processes inherit it, which is right for HAProxy
and the other helpers that carry traffic. Any process may raise its score, but lowering it below the inherited minimum
requires CAP_SYS_RESOURCE. See proc_pid_oom_score_adj(5).
"""

import errno
import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

DAEMON = -900
"""The daemon's OOM score adjustment, which is below dockerd's -500, like kubelet's.

It is not -1000, because a daemon that used all memory could then not be killed.
"""
HELPER = 500
"""The score for builds and other programs that serve a user's request, which can be repeated."""
_HIGHEST = 1000
_ABOVE_UNPROTECTED = 200
_SET_AND_RUN = '{ echo "$0" > /proc/self/oom_score_adj; } 2> /dev/null; exec "$@"'


def read_score(pid: int | str = "self") -> int:
    """Return a process's OOM score adjustment, or 0 if it cannot be read."""
    try:
        return int(_get_score_path(pid).read_text())
    except OSError, ValueError:
        return 0


def protect(pid: int | str = "self") -> int:
    """Lower a process's score as far as permitted, and return it. A score that is already negative is kept."""
    for score in (DAEMON, 0):
        if read_score(pid) >= 0:
            with suppress(OSError):
                _get_score_path(pid).write_text(str(score))
    return read_score(pid)


def choose_task_process_oom_score() -> int:
    """Return the OOM score for tasks that run as plain processes.

    This is 0, as for containers, unless the daemon could not lower its own score. Then it is above the daemon's score.
    """
    own = read_score()
    return 0 if own < 0 else min(_HIGHEST, own + _ABOVE_UNPROTECTED)


def unprotected(
    command: Sequence[str], *, score: int | None = None, env: Mapping[str, str] | None = None, cwd: str = ""
) -> list[str]:
    """Wrap `command` so that it runs without the daemon's OOM protection, by default with the score of helpers.

    A shell sets the score and then execs the program. Setting it from outside would miss the program's first children.
    `env` and `cwd` must be the values that the command will be run with.

    Raises:
        FileNotFoundError: there is no such program.
    """
    program = os.path.join(cwd, command[0]) if "/" in command[0] else command[0]
    if not ("/" in program and os.path.exists(program)):
        folders = [os.path.join(cwd, folder) for folder in os.get_exec_path(env)]
        if shutil.which(program, mode=os.F_OK, path=os.pathsep.join(folders)) is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), command[0])
    return [
        "/bin/sh",
        "-c",
        _SET_AND_RUN,
        str(max(HELPER, choose_task_process_oom_score()) if score is None else score),
        *command,
    ]


def _get_score_path(pid: int | str) -> Path:
    return Path(f"/proc/{pid}/oom_score_adj")

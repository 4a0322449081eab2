"""The server of `forked`: it has imported Hivemind, and forks a process for each request.

Importing takes most of a program's start (over a second of CPU for a daemon), and a test run starts hundreds.
The server's standard input is a socket. A request is a JSON object `{argv, env, cwd}`, where `argv` is what follows
`python -m`. It comes with four descriptors: standard input, output and error of the new process, and a socket to which
the server writes the pid and later the exit status, each as a line of text. When the request socket is closed, the
server and all forked processes end.
"""

import atexit
import ctypes
import gc
import json
import os
import runpy
import selectors
import signal
import socket
import sys
import warnings
from importlib import import_module

_REQUEST_BYTES = 1 << 20
_DESCRIPTORS = 4
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)


class Server:
    """The server. `run` returns only in forked processes, with their `argv`."""

    def __init__(self) -> None:
        self._requests = socket.socket(fileno=0)
        self._watchers: dict[int, socket.socket] = {}
        self._ended, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        self._ready = selectors.DefaultSelector()
        self._ready.register(self._requests, selectors.EVENT_READ)
        self._ready.register(self._ended, selectors.EVENT_READ)

    def run(self) -> list[str]:
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        signal.set_wakeup_fd(self._wakeup.fileno(), warn_on_full_buffer=False)
        while True:
            for key, _ in self._ready.select():
                if key.fileobj is self._ended:
                    self._ended.recv(4096)
                    self._report_ended()
                elif (argv := self._take_request()) is not None:
                    return argv

    def _take_request(self) -> list[str] | None:
        """Fork a process for the next request. Returns its `argv` in the new process, and None in the server."""
        content, descriptors, _, _ = socket.recv_fds(self._requests, _REQUEST_BYTES, _DESCRIPTORS)
        if not content:
            sys.exit()
        watcher = socket.socket(fileno=descriptors.pop())
        if not (pid := os.fork()):
            os.setsid()
            # The pid is sent after setsid, because the receiver may use or signal the session at once.
            with watcher:
                watcher.sendall(b"%d\n" % os.getpid())
            self._close()
            return _set_up_child(json.loads(content), descriptors)
        for descriptor in descriptors:
            os.close(descriptor)
        self._watchers[pid] = watcher
        return None

    def _report_ended(self) -> None:
        for pid in list(self._watchers):
            done, status = os.waitpid(pid, os.WNOHANG)
            if done:
                with self._watchers.pop(pid) as watcher:
                    watcher.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))

    def _close(self) -> None:
        """Close the server's own descriptors in a forked process."""
        signal.set_wakeup_fd(-1)
        self._ready.close()
        for each in (self._requests, self._ended, self._wakeup, *self._watchers.values()):
            each.close()


def _set_up_child(request: dict[str, object], standard: list[int]) -> list[str]:
    """Set the standard descriptors, environment, folder and signals of a forked process, as an exec would."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for target, descriptor in enumerate(standard):
        os.dup2(descriptor, target)
    os.closerange(len(standard), max(standard) + 1)
    os.chdir(str(request["cwd"]))
    env, argv = request["env"], request["argv"]
    assert isinstance(env, dict)
    assert isinstance(argv, list)
    os.environ.clear()
    os.environ.update(env)
    return argv


def _run_module(argv: list[str]) -> None:
    """Run a module like `python -m`, but exit without the slow cleanup of all imported modules."""
    status = 1

    def leave() -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)

    # Registered first, so it runs last: after threads have ended and all later exit handlers have run.
    atexit.register(leave)
    sys.argv = argv
    try:
        runpy.run_module(argv[0], run_name="__main__", alter_sys=True)
        status = 0
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
        raise


_IMPORTED = (
    "hivemind.node.process",
    "hivemind.client.client",
    "hivemind.client.plain",
    "hivemind.cli.main",
    "hivemind.cli.commands.cluster.cluster",
    "hivemind.cli.commands.admin.daemon",
    # Daemons import these while they run.
    "anyio._backends._trio",
    "api.serve",
    "api.socket_app",
    "api.stacks.release_changes",
    "hivemind.node.components.stack_drivers",
    "httpcore2",
    "runtime.backups.repository.integrity_check",
    "cryptography.hazmat.backends.openssl.backend",
)


if __name__ == "__main__":
    for module in _IMPORTED:
        import_module(module)
    from api.app import build_url_matcher
    from api.catalog import get_route_table
    from hivemind.dashboard import load_static_files

    build_url_matcher(get_route_table())
    load_static_files()
    gc.collect()
    # The garbage collector of forked processes then ignores these objects, so their memory stays shared.
    gc.freeze()
    # Hypothesis asks the collector who refers to trio's random generator, and does not see frozen objects.
    warnings.filterwarnings("ignore", "It looks like `register_random`")
    _run_module(Server().run())

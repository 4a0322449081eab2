"""Sandbox the Git deploy worker, limiting it to the checkout, scratch space, its own code and the API.

Unsafe paths that the project's files name are already rejected by a separate check. This module adds defence in depth.
It guards against a symlink deep inside a mounted folder, and against code that opens a file without that check. It uses
an audit hook (PEP 578) and, if the kernel supports it, Landlock (landlock(7)), which also restricts C code and root.
"""

import ctypes
import errno
import os
import site
import struct
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from hivemind import package_import_priority
from hivemind.git_deploy_worker.checkout_confinement import ESCAPES_CHECKOUT_MESSAGE

_FILE_OPEN_EVENTS = frozenset({"open", "os.listdir", "os.scandir"})
_PROCESS_START_EVENTS = frozenset({"subprocess.Popen", "os.system", "os.exec", "os.posix_spawn", "os.fork"})
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT
_LIBRARIES = ("/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/local/lib", "/etc/ld.so.cache", "/nix/store")
"""Where the dynamic linker looks when an extension module is imported."""

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_PATH_BENEATH = 1
_NO_NEW_PRIVILEGES = 38
_EXECUTE, _READ_FILE, _READ_DIRECTORY = 1, 1 << 2, 1 << 3
_ALL_ACCESS = (1 << 13) - 1
"""All access rights of the first Landlock version, from Linux 5.13."""


def enter_sandbox(checkout: Path, scratch: Path | None, api: tuple[str, int] | None) -> None:
    """Sandbox this process irreversibly. Call this before starting any thread. Raises OSError.

    If `scratch` is None, nothing is writable. If `api` is None, no connection is allowed.
    """
    sys.dont_write_bytecode = True
    program = _list_program_folders()
    libraries = [Path(each) for each in (*_LIBRARIES, f"{sys.base_prefix}/lib")]
    restrict_by_kernel([checkout, *program, *libraries], scratch)
    restrict_by_hook(checkout, program, scratch, api)


def _list_program_folders() -> list[Path]:
    top = Path(package_import_priority.__file__).parents[1]
    own = [str(top / name) for name in ("hivemind", *package_import_priority.NAMES)]
    python = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib")]
    return [Path(os.path.realpath(each)) for each in (*own, *python, *site.getsitepackages())]


def restrict_by_hook(checkout: Path, program: list[Path], scratch: Path | None, api: tuple[str, int] | None) -> None:
    """Install an audit hook that raises PermissionError for other files, new processes and other servers."""

    def is_allowed(path: str, *, writes: bool) -> bool:
        real = Path(os.path.realpath(path))
        if scratch is not None and real.is_relative_to(scratch):
            return True
        # A symlink in the repository must stay inside it, and may not even point to Hivemind's own code.
        # The checkout's own files may be named in any way, such as through a descriptor in /proc.
        places = [checkout] if Path(os.getcwd(), path).is_relative_to(checkout) else [checkout, *program]
        return not writes and any(map(real.is_relative_to, places))

    def check(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _FILE_OPEN_EVENTS and not isinstance(arguments[0], int):
            path = os.fsdecode(arguments[0] or ".")
            if not is_allowed(path, writes=event == "open" and bool(arguments[2] & _WRITE_FLAGS)):
                raise PermissionError(errno.EACCES, ESCAPES_CHECKOUT_MESSAGE, path)
        elif event in _PROCESS_START_EVENTS:
            raise PermissionError(errno.EACCES, "a deploy from git starts no programs")
        elif event == "socket.connect" and tuple(arguments[1][:2]) != api:
            raise PermissionError(errno.EACCES, "a deploy from git connects only to its cluster")

    sys.addaudithook(check)


def restrict_by_kernel(readable: Iterable[Path], scratch: Path | None) -> bool:
    """Use Landlock to allow only reading `readable` and modifying `scratch`. Return False if it is unavailable.

    Raises OSError.
    """
    if sys.platform != "linux":
        return False
    libc = ctypes.CDLL(None, use_errno=True)

    def call(number: int, *arguments: int | bytes) -> int:
        words = [ctypes.c_long(each) if isinstance(each, int) else each for each in (number, *arguments)]
        result: int = libc.syscall(*words)
        if result < 0:
            raise OSError(ctypes.get_errno(), f"Landlock: {os.strerror(ctypes.get_errno())}")
        return result

    try:
        ruleset = call(_CREATE_RULESET, struct.pack("=Q", _ALL_ACCESS), 8, 0)
    except OSError as error:
        # The seccomp filters of containers return EPERM for system calls that they do not know.
        if error.errno in (errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM):
            return False
        raise
    rules = {path: _READ_FILE | _READ_DIRECTORY * path.is_dir() for path in readable if path.exists()}
    if scratch is not None:
        rules[scratch] = _ALL_ACCESS & ~_EXECUTE
    for path, access in rules.items():
        descriptor = os.open(path, os.O_PATH)
        call(_ADD_RULE, ruleset, _PATH_BENEATH, struct.pack("=Qi", access, descriptor), 0)
        os.close(descriptor)
    libc.prctl(_NO_NEW_PRIVILEGES, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    call(_RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)
    return True

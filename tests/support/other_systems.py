"""Runs the command line as on macOS or Windows, as far as Linux can pretend that.

python -m tests.support.other_systems win32 ps

The project's modules see another `sys.platform`, and a standard library without what typeshed says that the system
lacks. Libraries see the real one. Paths keep their slashes, and there is no console of Windows.
"""

import ast
import builtins
import os
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from importlib.resources import files
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

PACKAGES = ("hivemind", "api", "runtime", "consensus", "membership")
SYSTEMS = ("darwin", "win32")
_STUBS = Path(str(files("mypy"))) / "typeshed/stdlib"
_LINUX_ONLY = {"pyroute2"}
_UNIX_ONLY = {"fcntl", "grp", "posix", "pty", "pwd", "readline", "resource", "syslog", "termios", "tty"}


def evaluate(test: ast.expr, system: str) -> bool | None:
    """Return the value of a condition on `system`; None if it depends on more than the system and Python's version."""
    if isinstance(test, ast.BoolOp):
        values, deciding = {evaluate(each, system) for each in test.values}, isinstance(test.op, ast.Or)
        return deciding if deciding in values else None if None in values else not deciding
    if isinstance(test, ast.Compare) and ast.unparse(test.left) in ("sys.platform", "sys.version_info"):
        return bool(eval(ast.unparse(test), {"sys": SimpleNamespace(platform=system, version_info=sys.version_info)}))
    return None


def _list_names(statements: Iterable[ast.stmt], system: str) -> Iterator[str]:
    for node in statements:
        if isinstance(node, ast.If):
            value = evaluate(node.test, system)
            yield from _list_names(node.body * (value is not False) + node.orelse * (value is not True), system)
        elif isinstance(node, ast.FunctionDef | ast.ClassDef):
            yield node.name
        elif isinstance(node, ast.AnnAssign):
            yield ast.unparse(node.target)
        elif isinstance(node, ast.Assign):
            yield from map(ast.unparse, node.targets)
        elif isinstance(node, ast.ImportFrom):
            yield from (alias.asname for alias in node.names if alias.asname)


@cache
def list_absent_names(module: str, system: str) -> frozenset[str]:
    """Return the names that a module of the standard library has on Linux, but not on `system`."""
    stub = next(filter(Path.exists, (_STUBS / f"{module}.pyi", _STUBS / module / "__init__.pyi")), None)
    if stub is None or "sys.platform" not in (text := stub.read_text()):
        return frozenset()
    statements = ast.parse(text).body
    return frozenset(_list_names(statements, "linux")) - frozenset(_list_names(statements, system))


def is_absent(module: str, system: str) -> bool:
    return module.partition(".")[0] in _LINUX_ONLY | (_UNIX_ONLY if system == "win32" else set())


class _View(ModuleType):
    """A module without the names `absent`, and with those `given`."""

    def __init__(self, module: ModuleType, absent: frozenset[str], given: dict[str, Any]) -> None:
        super().__init__(module.__name__)
        vars(self).update(given, _module=module, _absent=absent)

    def __getattr__(self, name: str) -> Any:
        if name in self._absent:
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r} on this system")
        return getattr(self._module, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._module, name, value)


def _load_windows_library(name: str | None, **options: Any) -> Any:
    if name != "kernel32":
        raise TypeError(f"Windows has no library {name}")
    return SimpleNamespace(GetConsoleOutputCP=lambda: 0)  # as without a console


def _refuse_open_files(event: str, arguments: tuple[Any, ...]) -> None:
    """Windows neither renames nor deletes a file that is open."""
    if event in ("os.rename", "os.remove"):
        opened = {os.path.realpath(f"/proc/self/fd/{number}") for number in os.listdir("/proc/self/fd")}
        if os.path.abspath(arguments[0]) in opened:
            raise PermissionError(13, "the file is in use", arguments[0])


def emulate_system(system: str) -> None:
    """Change what the project's modules get by later imports, for the rest of this process."""
    given: dict[str, dict[str, Any]] = {"sys": {"platform": system}}
    if system == "win32":
        given["os"] = {"O_BINARY": 0}
        given["signal"] = {"SIGBREAK": 3}
        given["ctypes"] = {"CDLL": _load_windows_library, "WinDLL": _load_windows_library}
        sys.addaudithook(_refuse_open_files)
    real_import = builtins.__import__

    def import_(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> Any:
        if level or (globals or {}).get("__name__", "").partition(".")[0] not in PACKAGES:
            return real_import(name, globals, locals, fromlist, level)
        if is_absent(name, system):
            raise ModuleNotFoundError(f"No module named {name!r} on this system")
        if name == "msvcrt" and system == "win32":
            return ModuleType(name)
        module = real_import(name, globals, locals, fromlist, level)
        absent = list_absent_names(name, system) if name in sys.stdlib_module_names else frozenset()
        if lacking := absent.intersection(fromlist or ()):
            raise ImportError(f"cannot import {sorted(lacking)} from {name!r} on this system")
        return _View(module, absent, given.get(name, {})) if absent or name in given else module

    builtins.__import__ = import_


if __name__ == "__main__":
    emulate_system(sys.argv.pop(1))
    from hivemind.__main__ import main

    main()

"""Imports libraries without the modules that they import for features which this program seldom or never uses.

Such modules take a quarter of the time of a short command, and several MiB of a daemon. `sys.modules` is changed only
during a ``with`` block, before there are threads. Whoever imports a module afterwards gets the real one.
`hivemind.client` does none of this: it runs in other people's programs.
"""

from __future__ import annotations

import _datetime  # type: ignore[import-not-found]
import _thread
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from types import ModuleType
from typing import Any


class StandIn(ModuleType):
    """Stands for a module that is not a package, and imports it at the first use of a name that is not `given`."""

    def __init__(self, name: str, /, **given: object) -> None:
        super().__init__(name)
        self.__dict__.update(given)

    def __getattr__(self, attribute: str) -> Any:
        if attribute == "__path__":  # Every ``from … import`` asks for it.
            raise AttributeError(attribute)
        return getattr(self._load(), attribute)

    def _load(self) -> ModuleType:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        return import_module(self.__name__)


class PackageStandIn(StandIn):
    """Stands for a package. Only a plain ``import`` of its name does not import it."""

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._load(), attribute)


class _Unused:
    """A base class for those classes of a library that are never instantiated."""


def defer_calls(name: str, *functions: str) -> StandIn:
    """Make a stand-in whose `functions` can be imported by name, and import the module when they are called."""

    def defer(function: str) -> Callable[..., Any]:
        return lambda *args, **options: stand_in.__getattr__(function)(*args, **options)

    stand_in = StandIn(name, **{function: defer(function) for function in functions})
    return stand_in


@contextmanager
def replace_modules(*stand_ins: StandIn, hidden: tuple[str, ...] = ()) -> Iterator[None]:
    """Let imports in the block get `stand_ins`, and fail for the optional dependencies in `hidden`.

    Modules that are imported already stay as they are.
    """
    wanted: Mapping[str, Any] = {**{each.__name__: each for each in stand_ins}, **dict.fromkeys(hidden)}
    placed = {name: module for name, module in wanted.items() if name not in sys.modules}
    sys.modules.update(placed)
    try:
        yield
    finally:
        for name, module in placed.items():
            if name in sys.modules and sys.modules[name] is module:
                del sys.modules[name]


def clean_docstring(text: str) -> str:
    """Return `text` without the indentation of its source and without empty lines around it, as `inspect.cleandoc`."""
    first, *others = text.expandtabs().split("\n")
    indent = min((len(line) - len(line.lstrip(" ")) for line in others if line.strip(" ")), default=0)
    return "\n".join([first.lstrip(" "), *(line[indent:] for line in others)]).strip("\n")


def import_command_libraries() -> None:
    """Import the libraries of all commands."""
    with replace_modules(
        StandIn("inspect", cleandoc=clean_docstring),
        # Nobody translates the messages of click, and each would look for a catalogue on the disk.
        StandIn("gettext", gettext=lambda text: text, ngettext=lambda one, many, count: one if count == 1 else many),
        # Python 3.11 first defines all its classes in Python, and then replaces them by these.
        StandIn("datetime", **{name: value for name, value in vars(_datetime).items() if name[0] != "_"}),
        StandIn("threading", local=_thread._local),
        StandIn("platform", **({"system": lambda: "Linux"} if sys.platform == "linux" else {})),  # for uuid
        StandIn("ipaddress"),  # for urllib.parse
        StandIn("selectors"),  # for socket
        StandIn("msgspec.inspect"),
        defer_calls("msgspec._json_schema", "schema", "schema_components"),
        # msgspec takes three names from it, which `typing` has since Python 3.11.
        hidden=("typing_extensions",),
    ):
        for name in ("click", "msgspec", "socket", "urllib.parse"):
            import_module(name)


def import_daemon_libraries() -> None:
    """Import those libraries of the daemon that would bring modules which it does not use."""
    # Since Python 3.12, each record of the log would ask asyncio for its task.
    vars(import_module("logging"))["logAsyncioTasks"] = False
    # structlog has methods for asyncio and greenlet, and tracebacks in colours by rich. The log uses none of them.
    with replace_modules(PackageStandIn("asyncio"), hidden=("greenlet", "rich")):
        import_module("structlog")
    # werkzeug's package imports its own server and test client. The API uses only its errors and its router.
    with replace_modules(defer_calls("werkzeug.serving", "run_simple"), defer_calls("werkzeug.test", "Client")):
        import_module("werkzeug")
    # hypercorn can read the configuration of its log from a file. The daemon gives it none.
    with replace_modules(defer_calls("logging.config", "dictConfig", "fileConfig")):
        import_module("hypercorn.logging")
    # The API serves HTTP/1.1 in one process. hypercorn uses multiprocessing's event only in type annotations.
    with replace_modules(
        defer_calls("hypercorn.protocol.h2", "H2Protocol"), StandIn("multiprocessing.synchronize", Event=object)
    ):
        import_module("hypercorn.trio")
    # prometheus_client has an HTTP server of its own, which the daemon never starts.
    with replace_modules(
        StandIn("http.server", BaseHTTPRequestHandler=_Unused),
        StandIn("socketserver", ThreadingMixIn=_Unused),
        StandIn("wsgiref.simple_server", make_server=None, WSGIRequestHandler=object, WSGIServer=object),
    ):
        import_module("prometheus_client")
    # Only image builds use HTTP/2, and h2's connection loads large tables for header compression.
    with replace_modules(defer_calls("h2.connection", "H2Connection")):
        import_module("runtime.engine.docker.grpc_server")

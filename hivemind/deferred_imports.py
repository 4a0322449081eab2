"""Speeds up startup by deferring modules that libraries import for features Hivemind rarely or never uses.

Such modules account for a quarter of a short command's run time, and several MiB of a daemon's memory. `sys.modules` is
patched only inside a ``with`` block, before any threads start. Later imports get the real module. `hivemind.client`
does none of this, because it runs in other people's programs.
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


class LazyModule(ModuleType):
    """A lazy placeholder for a module that is not a package.

    The real module is imported on the first access to an attribute that is not in `given`.
    """

    def __init__(self, name: str, /, **given: object) -> None:
        super().__init__(name)
        self.__dict__.update(given)

    def __getattr__(self, attribute: str) -> Any:
        if attribute == "__path__":  # Every ``from … import`` looks this up.
            raise AttributeError(attribute)
        return getattr(self._import_real_module(), attribute)

    def _import_real_module(self) -> ModuleType:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        return import_module(self.__name__)


class LazyPackage(LazyModule):
    """A lazy placeholder for a package. Anything but a plain ``import`` of its name loads the real package."""

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._import_real_module(), attribute)


class _PlaceholderBase:
    """A placeholder base class for library classes that Hivemind never instantiates."""


def make_lazy_function_module(name: str, *functions: str) -> LazyModule:
    """Return a lazy module from which the given functions can be imported without loading the real module.

    The real module is imported when one of the functions is called.
    """

    def defer(function: str) -> Callable[..., Any]:
        return lambda *args, **options: stand_in.__getattr__(function)(*args, **options)

    stand_in = LazyModule(name, **{function: defer(function) for function in functions})
    return stand_in


@contextmanager
def temporarily_replace_modules(*stand_ins: LazyModule, hidden: tuple[str, ...] = ()) -> Iterator[None]:
    """Within the block, resolve imports to `stand_ins`, and make imports of the modules in `hidden` fail.

    Modules that are already imported are not affected.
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
    """Dedent `text` and strip its leading and trailing blank lines, like `inspect.cleandoc`."""
    first, *others = text.expandtabs().split("\n")
    indent = min((len(line) - len(line.lstrip(" ")) for line in others if line.strip(" ")), default=0)
    return "\n".join([first.lstrip(" "), *(line[indent:] for line in others)]).strip("\n")


def import_command_libraries() -> None:
    """Import the libraries that every CLI command needs, deferring their unused dependencies."""
    with temporarily_replace_modules(
        LazyModule("inspect", cleandoc=clean_docstring),
        # click's messages are never translated, and each one would search the disk for a message catalog.
        LazyModule("gettext", gettext=lambda text: text, ngettext=lambda one, many, count: one if count == 1 else many),
        # Python 3.11's datetime first defines all its classes in Python, and then replaces them with these C versions.
        LazyModule("datetime", **{name: value for name, value in vars(_datetime).items() if name[0] != "_"}),
        LazyModule("threading", local=_thread._local),
        LazyModule("platform", **({"system": lambda: "Linux"} if sys.platform == "linux" else {})),  # for uuid
        LazyModule("ipaddress"),  # for urllib.parse
        LazyModule("selectors"),  # for socket
        LazyModule("msgspec.inspect"),
        make_lazy_function_module("msgspec._json_schema", "schema", "schema_components"),
        # msgspec imports three names from this module, all of which `typing` has since Python 3.11.
        hidden=("typing_extensions",),
    ):
        for name in ("click", "msgspec", "socket", "urllib.parse"):
            import_module(name)


def import_daemon_libraries() -> None:
    """Import the daemon's libraries that have unused dependencies, deferring those dependencies."""
    # Since Python 3.12, every log record would otherwise query asyncio for the current task.
    vars(import_module("logging"))["logAsyncioTasks"] = False
    # structlog supports asyncio, greenlet, and coloured tracebacks through rich. Our logging uses none of these.
    with temporarily_replace_modules(LazyPackage("asyncio"), hidden=("greenlet", "rich")):
        import_module("structlog")
    # werkzeug's package imports its own server and test client. The API uses only its errors and its router.
    with temporarily_replace_modules(
        make_lazy_function_module("werkzeug.serving", "run_simple"),
        make_lazy_function_module("werkzeug.test", "Client"),
    ):
        import_module("werkzeug")
    # hypercorn can read its logging configuration from a file, but the daemon never passes one.
    with temporarily_replace_modules(make_lazy_function_module("logging.config", "dictConfig", "fileConfig")):
        import_module("hypercorn.logging")
    # The API serves HTTP/1.1 in one process. hypercorn uses multiprocessing's event only in type annotations.
    with temporarily_replace_modules(
        make_lazy_function_module("hypercorn.protocol.h2", "H2Protocol"),
        LazyModule("multiprocessing.synchronize", Event=object),
    ):
        import_module("hypercorn.trio")
    # prometheus_client has an HTTP server of its own, which the daemon never starts.
    with temporarily_replace_modules(
        LazyModule("http.server", BaseHTTPRequestHandler=_PlaceholderBase),
        LazyModule("socketserver", ThreadingMixIn=_PlaceholderBase),
        LazyModule("wsgiref.simple_server", make_server=None, WSGIRequestHandler=object, WSGIServer=object),
    ):
        import_module("prometheus_client")
    # Only image builds use HTTP/2, and h2's connection loads large tables for header compression.
    with temporarily_replace_modules(make_lazy_function_module("h2.connection", "H2Connection")):
        import_module("runtime.engine.docker.grpc_server")
    # Only gRPC probes are HTTP/2 clients. httpcore imports its HTTP/2 module again for the first such connection.
    with temporarily_replace_modules(hidden=("h2.connection",)):
        import_module("httpcore2")
    # Only the pages of the API reference and of the manual escape text, and `html` loads a table of 2,000 entities.
    with temporarily_replace_modules(make_lazy_function_module("html", "escape")):
        import_module("api.openapi.html_page")
        import_module("hivemind.manual.site")

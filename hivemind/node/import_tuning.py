"""Makes the daemon's imports faster and smaller. It imports little itself, because it runs before all the others."""

import gc
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType

from hivemind.package_import_priority import NAMES

_LIBRARIES = (
    *("anyio", "asyncio", "attr", "cryptography", "dns", "h11", "httpcore2", "httpx2", "hypercorn", "jwt", "nacl"),
    *("prometheus_client", "structlog", "trio", "werkzeug", "wsproto"),
)
"""The larger libraries of every daemon. None of them reads the annotations of its functions."""
_PACKAGES = tuple(f"{name}." for name in ("hivemind", *NAMES, *_LIBRARIES))
_YOUNG_OBJECTS, _NEVER = 2_000, 1_000_000


@contextmanager
def tune_imports() -> Iterator[None]:
    """Load modules without their function annotations, and structlog without rich."""
    finder = _Finder()
    sys.meta_path.insert(0, finder)
    try:
        _import_structlog_without_rich()
        yield
    finally:
        sys.meta_path.remove(finder)


@contextmanager
def freeze_imported_objects() -> Iterator[None]:
    """Collect only young objects during the imports, and then exclude the survivors from garbage collection.

    So the collector visits each object once, while that is still in the CPU's cache.
    """
    before = gc.get_threshold()
    gc.set_threshold(_YOUNG_OBJECTS, _NEVER, _NEVER)
    try:
        yield
    finally:
        gc.freeze()
        gc.set_threshold(*before)


def _import_structlog_without_rich() -> None:
    """Hide rich from structlog, which would import it for tracebacks that the daemon never prints. It takes 4 MiB."""
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]
    try:
        import_module("structlog")
    finally:
        del sys.modules["rich"]


class _Finder:
    """A meta path finder that gives the source modules of `_PACKAGES` to `_Loader`."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname, path, target) if fullname.startswith(_PACKAGES) else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(fullname, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    """A loader that drops the annotations of a module's functions and methods, after the module has run.

    Python keeps each function's annotations as a second function with its own code, and the daemon never calls one.
    Dropping them module by module lets the next module reuse the memory. Classes keep their annotations, because
    msgspec reads them.
    """

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for value in list(vars(module).values()):
            if type(value) is FunctionType and value.__module__ == module.__name__:
                _drop_annotations(value)
            elif issubclass(type(value), type) and value.__module__ == module.__name__:
                for member in vars(value).values():
                    _drop_annotations(member)


def _drop_annotations(member: object) -> None:
    if type(member) is FunctionType:
        member.__annotate__ = None
    elif type(member) is property:
        _drop_annotations(member.fget)
    elif type(member) is classmethod or type(member) is staticmethod:
        _drop_annotations(member.__func__)

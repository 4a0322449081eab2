"""Libraries work as before with stand-ins for the modules that they import."""

from __future__ import annotations

import inspect
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hivemind.deferred_imports import (
    LazyModule,
    LazyPackage,
    clean_docstring,
    make_lazy_function_module,
    temporarily_replace_modules,
)

LIBRARY = """
import slow_module
from slow_function import double
try:
    import slow_option
except ImportError:
    slow_option = None
"""
SLOW = {"slow_module", "slow_function", "slow_option"}


@pytest.fixture
def modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / "some_library.py").write_text(LIBRARY)
    for name in SLOW:
        (tmp_path / f"{name}.py").write_text("VALUE = 7\ndef double(number): return 2 * number\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield
    for name in (*SLOW, "some_library", "slow_package", "slow_package.part"):
        sys.modules.pop(name, None)


def test_modules_are_imported_at_their_first_use(modules) -> None:
    with temporarily_replace_modules(
        LazyModule("slow_module"), make_lazy_function_module("slow_function", "double"), hidden=("slow_option",)
    ):
        import some_library
    assert not SLOW & sys.modules.keys()
    assert (some_library.slow_module.VALUE, some_library.double(4), some_library.slow_option) == (7, 8, None)
    import slow_option

    assert slow_option.VALUE == 7


def test_a_library_that_needs_a_module_at_once_gets_it(modules) -> None:
    with temporarily_replace_modules(LazyModule("slow_function")):
        import some_library
    assert some_library.double is sys.modules["slow_function"].double


def test_a_module_of_a_package_imports_the_package(modules, tmp_path: Path) -> None:
    (tmp_path / "slow_package").mkdir()
    (tmp_path / "slow_package/__init__.py").write_text("VALUE = 7")
    (tmp_path / "slow_package/part.py").write_text("from . import VALUE")
    with temporarily_replace_modules(LazyPackage("slow_package")):
        import slow_package as first

        assert isinstance(first, LazyPackage)
        import slow_package.part
    assert first.VALUE == first.part.VALUE == slow_package.part.VALUE == 7


def test_imported_modules_stay() -> None:
    with temporarily_replace_modules(LazyModule("inspect"), hidden=("subprocess",)):
        assert (sys.modules["inspect"], sys.modules["subprocess"]) == (inspect, subprocess)
    assert (sys.modules["inspect"], sys.modules["subprocess"]) == (inspect, subprocess)


@pytest.mark.slow
@settings(max_examples=200, derandomize=True, deadline=None)
@given(st.lists(st.sampled_from(["a", "b c", " ", "    ", "\t", "\n", "\n", "\b"]), max_size=12).map("".join))
def test_docstrings_are_cleaned_as_by_inspect(text: str) -> None:
    assert clean_docstring(text) == inspect.cleandoc(text)


def test_the_libraries_of_commands_keep_their_features() -> None:
    program = """
from hivemind.deferred_imports import LazyModule, import_command_libraries
import_command_libraries()
import click, msgspec, socket, sys, urllib.parse, uuid
assert not any(module is None or isinstance(module, LazyModule) for module in sys.modules.values())
assert msgspec.json.schema(list[int]) == {"type": "array", "items": {"type": "integer"}}
assert msgspec.inspect.type_info(int) == msgspec.inspect.IntType()
assert urllib.parse.urlsplit("http://[::1]:80").hostname == "::1"
import datetime, decimal
values = (datetime.datetime.now(datetime.UTC), datetime.date.today(), decimal.Decimal(1), uuid.uuid4())
assert msgspec.json.decode(msgspec.json.encode(values), type=tuple[tuple(map(type, values))]) == values
with socket.socket() as unconnected, open(sys.executable, "rb") as file:
    try:
        unconnected.sendfile(file)  # makes a selector first
    except OSError:
        pass
click.Command("a", params=[click.Option(["--b"], default=lambda: 1, show_default=True)]).main(["--help"])
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert "[default: (dynamic)]" in ended.stdout


@pytest.mark.slow
def test_a_daemon_starts_without_the_libraries_of_features_that_it_may_never_use() -> None:
    program = """
import sys
from hivemind.__main__ import main
sys.argv[1:] = ["daemon", "--api-port", "none"]
try:
    main()
finally:
    print(*sys.modules)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)
    modules = set(ended.stdout.split())
    assert "hivemind.node.process" in modules, ended.stderr
    assert not modules & {
        *("asyncio", "botocore", "flask", "gotpl", "graphql", "jinja2", "jsonschema", "markdown_it", "pdb"),
        *("dns.resolver", "pygments", "quart", "rich", "werkzeug.serving", "werkzeug.test"),
        *(
            "greenlet",
            "logging.config",
            "sqlite3",
            "h2.connection",
            "http.server",
            "multiprocessing",
            "hivemind.cloud.aws",
        ),
    }


@pytest.mark.slow
def test_the_libraries_of_the_daemon_keep_their_features() -> None:
    program = """
import sys
from hivemind.deferred_imports import import_daemon_libraries
import_daemon_libraries()
import httpx2, trio
from api.openapi.html_page import escape
assert not {"h2.connection", "html"} & sys.modules.keys()
assert escape("<") == "&lt;"

async def receive_preface():
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with httpx2.AsyncClient(http1=False, http2=True, trust_env=False) as client, trio.open_nursery() as nursery:
        nursery.start_soon(client.get, f"http://127.0.0.1:{listener.socket.getsockname()[1]}/")
        stream = await listener.accept()
        print(await stream.receive_some())
        nursery.cancel_scope.cancel()

trio.run(receive_preface)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert "PRI * HTTP/2.0" in ended.stdout

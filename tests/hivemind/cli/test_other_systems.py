"""Tests that the CLI uses no API that is unavailable on macOS or Windows.

tests/integration/test_guide_laptop.py uses it on a cluster that way.
"""

import ast
import io
import ntpath
import re
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from api.formats.compose.loader import mount_syntax
from consensus.model.secret_and_config_mounts import SIGNALS
from hivemind.cli.commands.admin import linux
from hivemind.cli.commands.containers import cp, tar_stream
from hivemind.cli.main import cli
from runtime import portable_files
from tests.support.cluster import clean_environment
from tests.support.other_systems import PACKAGES, SYSTEMS, evaluate, is_absent, list_absent_names
from tests.tidy.sources import ROOT

OWN = ("hivemind/__main__.py", "hivemind/cli/**/*.py", "hivemind/client/**/*.py", "hivemind/terminal/**/*.py")
NOT_CALLED = {
    "consensus.clock": {"monotonic_s": "the daemon's clock"},
    "consensus.atomic_files": dict.fromkeys(
        ("_remove_abandoned", "_lock", "sync_directory"), "Windows has another way"
    ),
    "consensus.raft.storage": {"_lock": "opens a node's log"},
    "runtime.volumes.archives.tar_writer": {"_find_data": "`count_hole_bytes` finds none"},
    "hivemind.cli.commands.admin.daemon": {"_run": "follows `require_linux`"},
    "hivemind.cli.commands.admin.files": {"warn_of_failed_entries": "follows `require_linux`"},
    "hivemind.cli.commands.admin.restore": dict.fromkeys(
        ("_restore_file", "_restore_repository", "_show_stacks"), "follows `require_linux`"
    ),
    "hivemind.cli.commands.admin.wait_restored": {"_follow": "follows `require_linux`"},
    "hivemind.cli.commands.images.push": {"_open_registry": "the command ends before on Windows"},
    "hivemind.recovery.export.stacks": dict.fromkeys(
        ("extract", "_write_file"), "`create_new_directory_atomically` refuses first"
    ),
    "runtime.volumes.archives.tar_reader": dict.fromkeys(
        ("copy_contents", "_set_metadata"), "`create_new_directory_atomically` refuses first"
    ),
    "hivemind.config": {"has_identity": "the start of a daemon"},
    "runtime.backups.repository.restic.trees": {"describe_file": "only nodes make backups"},
    "runtime.pipelines.deploy_keys": {"_hold_in_memory": "the command line clones with the user's own keys"},
    "runtime.registry.http": {"_sending_file": "the bridge of `image push` has no files"},
    "runtime.volumes.archives.xattrs": dict.fromkeys(("attributes", "_names", "set_attributes"), "`_names` finds none"),
}
"""Module → its functions that may need Linux → why the command line does not get there on other systems."""
ONLY_IMPORTED = (
    "consensus.raft.journal",
    "consensus.raft.commit_index_file",
    "consensus.raft.durable_length_file",
    "consensus.raft.snapshot_store",
    "runtime.backups.repository.restic.restoring",
    "runtime.engine.volume_permissions",
)
"""Modules of nodes, by their beginning, which others import for their types. None of their functions is called."""
NODE_COMMANDS = (
    "daemon",
    "doctor",
    "admin backup --from . state.backup",
    "admin ca",
    "admin drop-row apps web --from .",
    "admin inspect .",
    "admin install-service --print",
    "admin recover --from .",
    "admin renew --from .",
    "admin readmit --from .",
    "admin reset-password",
    "admin restore state.backup --data-dir new",
    "admin skip-entry 1 --from .",
    "admin unfence --data-dir .",
    "admin uninstall-service",
    "admin wait-restored",
)


@cache
def find_file(module: str) -> Path | None:
    path = ROOT / module.replace(".", "/")
    is_own = module.partition(".")[0] in PACKAGES
    return next(filter(Path.exists, (path / "__init__.py", path.with_suffix(".py"))), None) if is_own else None


def exits_early_on(statements: list[ast.stmt], system: str) -> bool:
    """Return whether `system` does not get past one of the statements."""
    return any(
        isinstance(each, ast.Return | ast.Raise)
        or (isinstance(each, ast.Expr) and getattr(getattr(each.value, "func", None), "id", "") == "require_linux")
        or (isinstance(each, ast.If) and evaluate(each.test, system) is True and exits_early_on(each.body, system))
        for each in statements
    )


def walk_reachable_code(nodes: Iterable[ast.AST], system: str, skipped: Iterable[str] = ()) -> Iterator[ast.AST]:
    """Yield the code that may run on `system`, without annotations and the functions `skipped`."""
    for node in nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name in skipped:
            continue
        yield node
        if isinstance(node, ast.Name | ast.Constant):
            continue
        fields = {name: value for name, value in ast.iter_fields(node) if name not in ("annotation", "returns")}
        if isinstance(node, ast.If):
            value = evaluate(node.test, system)
            fields = {name: fields[name] for name in {None: fields, True: ["body"], False: ["orelse"]}[value]}
        for field in fields.values():
            inner = field if isinstance(field, list) else [field]
            yield from walk_reachable_code((each for each in inner if isinstance(each, ast.AST)), system, skipped)
        if isinstance(node, ast.stmt) and exits_early_on([node], system):
            return


def list_reachable_code(source: str, system: str, skipped: Iterable[str] = ()) -> list[ast.AST]:
    """Return a module's code that may run on `system`. A lazy import runs only if that code uses its name."""
    nodes = list(walk_reachable_code(ast.parse(source).body, system, skipped))
    used = {node.id for node in nodes if isinstance(node, ast.Name)}
    used |= {node.value for node in nodes if isinstance(node, ast.Constant)}  # by `__all__`
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy:
            node.names = [alias for alias in node.names if (alias.asname or alias.name).partition(".")[0] in used]
    return [node for node in nodes if not isinstance(node, ast.Import | ast.ImportFrom) or node.names]


def list_imports(node: ast.AST, package: str) -> list[str]:
    """Return the modules that a statement imports, and its names as if they were modules."""
    if isinstance(node, ast.ImportFrom):
        above = package.rsplit(".", node.level - 1)[0] if node.level else ""
        origin = ".".join(filter(None, (above, node.module)))
        return [origin, *(f"{origin}.{alias.name}" for alias in node.names)]
    return [alias.name for alias in node.names] if isinstance(node, ast.Import) else []


def find_unavailable_apis(node: ast.AST, system: str) -> list[str]:
    if not isinstance(node, ast.Import | ast.ImportFrom | ast.Attribute):
        return []
    names = list_imports(node, "")
    lacking = [name for name in names if is_absent(name, system)]
    if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
        names.append(f"{node.value.id}.{node.attr}")
        lacking += [names[-1]] * (system == "win32" and node.attr in ("st_blocks", "st_blksize", "st_rdev"))
    for module, _, name in (each.partition(".") for each in names):
        if module in sys.stdlib_module_names and name in list_absent_names(module, system):
            lacking.append(f"{module}.{name}")
    return lacking


@cache
def read_code(system: str) -> dict[str, list[ast.AST]]:
    """Return the code of each module that the command line may import on `system`, also within functions."""
    files = [file.relative_to(ROOT).with_suffix("") for pattern in OWN for file in sorted(ROOT.glob(pattern))]
    waiting = [".".join(file.parts).removesuffix(".__init__") for file in files]
    waiting = [module for module in waiting if system != "win32" or not module.endswith(".registry_bridge")]
    code: dict[str, list[ast.AST]] = {}
    for module in waiting:
        if module not in code and (file := find_file(module)) is not None:
            code[module] = list_reachable_code(file.read_text(), system, NOT_CALLED.get(module, ()))
            package = module if file.stem == "__init__" else module.rpartition(".")[0]
            waiting += [package, *(name for node in code[module] for name in list_imports(node, package))]
    return code


def run_subprocess(
    *arguments: str, folder: Path, stdin: bytes = b"", **variables: str
) -> subprocess.CompletedProcess[bytes]:
    environment = {**clean_environment(), "HOME": str(folder), "PYTHONPATH": str(ROOT), **variables}
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=environment, input=stdin, capture_output=True, timeout=120)


@pytest.mark.slow
@pytest.mark.parametrize("system", SYSTEMS)
def test_no_code_uses_apis_missing_on_other_operating_systems(system: str) -> None:
    code = read_code(system)
    assert {
        "hivemind.deploying.folder_sync",
        "runtime.volumes.archives.tar_writer",
        "consensus.atomic_files",
    } < code.keys()
    found = [
        f"{module}:{node.lineno}: {name}"
        for module, nodes in code.items()
        if not module.startswith(ONLY_IMPORTED)
        for node in nodes
        for name in find_unavailable_apis(node, system)
    ]
    assert not found, "\n".join(found)


def test_each_exempted_function_exists() -> None:
    for module, functions in NOT_CALLED.items():
        assert not [name for name in functions if f"def {name}(" not in find_file(module).read_text()], module


@pytest.mark.parametrize(
    ("code", "on_macos", "on_windows"),
    [
        ("import fcntl", [], ["fcntl"]),
        ("from signal import SIGWINCH", [], ["signal.SIGWINCH"]),
        ("def f(): socket.AF_UNIX; os.getxattr", ["os.getxattr"], ["socket.AF_UNIX", "os.getxattr"]),
        ("if sys.platform != 'win32' and os.getuid(): os.uname()", [], []),
        ("def f():\n if sys.platform == 'win32': return\n os.uname()", [], []),
        ("def f():\n if x: return\n os.uname()", [], ["os.uname"]),
        ("def f():\n require_linux()\n import pyroute2", [], []),
        ("lazy import fcntl\ndef f():\n require_linux()\n fcntl.flock()", [], []),
        ("lazy from signal import SIGWINCH\ndef f(): return SIGWINCH", [], ["signal.SIGWINCH"]),
    ],
)
def test_the_check_detects_unavailable_apis(code: str, on_macos: list[str], on_windows: list[str]) -> None:
    for system, expected in zip(SYSTEMS, (on_macos, on_windows), strict=True):
        assert [
            name for node in list_reachable_code(code, system) for name in find_unavailable_apis(node, system)
        ] == expected


@pytest.mark.slow
@pytest.mark.parametrize("system", SYSTEMS)
def test_each_module_and_the_help_of_each_command_load(system: str, tmp_path: Path) -> None:
    program = f"""
from tests.support.other_systems import emulate_system
emulate_system({system!r})
import click, importlib, sys
for module in sys.stdin.read().split():
    importlib.import_module(module)
def show(command):
    print(command.name, len(command.get_help(click.Context(command))))
    for inner in getattr(command, "commands", {{}}).values():
        show(inner)
show(sys.modules["hivemind.cli.main"].cli)
"""
    done = run_subprocess("-c", program, folder=tmp_path, stdin=" ".join(read_code(system)).encode())
    assert done.returncode == 0, done.stderr.decode()
    assert len(done.stdout.splitlines()) > 300


@pytest.mark.parametrize("command", NODE_COMMANDS)
def test_a_node_only_command_fails_with_one_line(command: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(linux, "sys", SimpleNamespace(platform="darwin", exit=sys.exit))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(cli, command.split(), prog_name="hivemind")
    assert (done.exit_code, done.stdout) == (1, "")
    assert re.fullmatch(rf"hivemind: `hivemind {command.split()[0]}.*` must run on a node's machine, .*\n", done.stderr)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_a_pipe_on_windows_gets_utf_8(tmp_path: Path) -> None:
    arguments = ("-m", "tests.support.other_systems", "win32", "help", "laptop")
    done = run_subprocess(*arguments, folder=tmp_path, PYTHONIOENCODING="cp1252")
    assert "…" in done.stdout.decode(), done.stderr


@pytest.mark.slow
def test_text_files_are_read_with_a_named_encoding() -> None:
    """The default of Windows is not UTF-8."""
    found = [
        f"{module}:{node.lineno}"
        for module, nodes in read_code("win32").items()
        if module.startswith(
            ("hivemind.cli", "hivemind.deploying", "hivemind.progress", "hivemind.installation", "api.")
        )
        for node in nodes
        if isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("read_text", "write_text")
        if ast.unparse(node.func) != "formatter.write_text"
        if len(node.args) < 1 + (node.func.attr == "write_text") and "encoding" not in ast.unparse(node)
    ]
    assert not found


def test_container_signals_use_linux_numbers() -> None:
    assert set(signal.Signals.__members__) == SIGNALS


@pytest.fixture
def windows_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (cp, mount_syntax, portable_files):
        monkeypatch.setattr(module, "os", SimpleNamespace(path=ntpath, sep="\\"))


@pytest.mark.usefixtures("windows_paths")
def test_windows_paths_get_slashes_and_container_paths_are_unchanged() -> None:
    assert cp._parse_path_argument(r"C:\site\.") == "C:/site/."
    assert cp._parse_path_argument("web-1:/data") == ("web-1", "/data")
    assert mount_syntax.expand_short_mount(r"C:\shop\conf:/etc/nginx/:ro", "web", Path())["target"] == "/etc/nginx"
    shop = PureWindowsPath(r"C:\shop")
    assert portable_files.make_relative(shop / "conf/a.conf", shop) == "conf/a.conf"
    assert portable_files.make_relative(PureWindowsPath(r"D:\data"), shop) == "D:/data"


@pytest.mark.parametrize("name", [r"top/a\..\..\..\b", "top/C:b"])
def test_cp_refuses_names_that_are_paths_on_windows(name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(tar_stream, "sys", SimpleNamespace(platform="win32"))
    top = tarfile.TarInfo("top")
    top.type = tarfile.DIRTYPE
    data = top.tobuf() + tarfile.TarInfo(name).tobuf() + bytes(1024)
    with tarfile.open(fileobj=io.BytesIO(data), mode="r|") as archive, pytest.raises(tar_stream.Unsafe):
        tar_stream.unpack(archive, archive.next(), "top", tmp_path)

"""Generates the clients from the API's route table, and parts of the manual: `.venv/bin/python -m scripts.clients`.

structs            the Structs that the routes take and answer
names              the names of these Structs in the clients, where the name in the API does not give them
catalog            a client's types: Structs of one name together, with the fields of all
published          what released clients have, which stays as it is
docs               comments and docstrings from the docstrings of the Structs
go_types           api/clients/go/pkg/api/types
models             hivemind/client/models
operations         the operations that get a generated method, with its name and parameters
go_operations      api/clients/go/pkg/client
python_operations  hivemind/client/_async, from which scripts/sync_client.py makes _sync
named_paths        the paths for which both clients send a namespace
cli_nouns          hivemind/cli/generated_nouns.py
dashboard          the resource types in the dashboard's role editor
manual             parts of hivemind/docs
"""

import ast
from collections.abc import Mapping
from pathlib import Path

from scripts import sync_client

COMMAND = ".venv/bin/python -m scripts.clients"
_ROOT = Path(__file__).parents[2]
_ROLE_EDITOR = "hivemind/dashboard/static/pages/users"


def generated() -> dict[Path, str]:
    """The text of each generated file; Python is not formatted yet."""
    from api.catalog import all_routes
    from scripts.clients.cli_nouns import cli_files
    from scripts.clients.dashboard import permission_files
    from scripts.clients.go_operations import go_operation_files
    from scripts.clients.go_types import go_type_files
    from scripts.clients.manual import manual_files
    from scripts.clients.models import model_files
    from scripts.clients.named_paths import go_named_paths, python_named_paths
    from scripts.clients.python_operations import python_operation_files

    routes = all_routes()
    folders = {
        "api/clients/go/pkg/api/types": go_type_files(routes),
        "api/clients/go/pkg/client": {**go_operation_files(routes), "named_paths.go": go_named_paths(routes)},
        "hivemind/client/models": model_files(routes),
        "hivemind/client": {"named_paths.py": python_named_paths(routes)},
        "hivemind/client/_async": python_operation_files(routes),
        "hivemind/cli": cli_files(),
        _ROLE_EDITOR: permission_files(_ROOT / _ROLE_EDITOR),
        "hivemind/docs/reference": manual_files(_ROOT / "hivemind/docs/reference"),
        ".": manual_files(_ROOT),
    }
    return {_ROOT / folder / name: text for folder, files in folders.items() for name, text in files.items()}


def outdated(files: Mapping[Path, str]) -> list[Path]:
    """The paths whose content is not that of `files`, and generated ones that `files` no longer has."""
    changed = [path for path, text in files.items() if not path.exists() or not _same(path, text)]
    folders = {path.parent for path in files}
    return changed + [
        path for folder in folders for path in folder.iterdir() if path not in files and _is_generated(path)
    ]


def _same(path: Path, text: str) -> bool:
    """Python may be formatted in another way, as releases of ruff do."""
    if path.suffix == ".py":
        return ast.dump(ast.parse(path.read_text())) == ast.dump(ast.parse(text))
    return path.read_text() == text


def write() -> None:
    from scripts.clients.cli_nouns import cli_files

    # The command reference is generated from the CLI, which must have its new commands before it is imported.
    _write_files({_ROOT / "hivemind/cli" / name: text for name, text in cli_files().items()})
    _write_files(generated())
    sync_client.main()


def _write_files(files: Mapping[Path, str]) -> None:
    for path in outdated(files):
        if path not in files:
            path.unlink()
        elif path.suffix == ".py":
            path.write_text(sync_client.formatted(files[path], path))
        else:
            path.write_text(files[path])


def _is_generated(path: Path) -> bool:
    return path.suffix in (".go", ".py") and "enerated by `python -m scripts.clients`" in path.read_text()[:200]

"""Code that lists a folder and then uses its entries expects that an entry has just vanished.

It passes the listing to `read_entries` of runtime/directory_listing.py, or catches the error for each entry. A handler
around the whole loop does not count: it loses the other entries.
"""

import ast
import re
from collections.abc import Iterator

import pytest

from tests.tidy.handlers import walk_with_handlers
from tests.tidy.sources import PACKAGES, sources

LISTING = frozenset({"iterdir", "glob", "iglob", "listdir", "scandir", "walk", "fwalk", "list_folder", "rglob"})
GUARDS = frozenset({"FileNotFoundError", "OSError", "Exception"})
PASSING = frozenset({"sorted", "list", "set", "frozenset", "filter", "islice", "difference", "Path", "str", "join"})
"""Functions whose result has the entries that they are given."""
HARMLESS = PASSING | {
    *("exists", "is_dir", "is_file", "is_symlink", "ismount", "resolve", "remove_tree", "read_entries"),
    *("startswith", "endswith", "isdecimal", "relative_to", "fullmatch", "match", "append", "int", "len", "any"),
    *LISTING - {"iterdir", "listdir", "scandir"},
}
"""Functions that look only at names, or accept a path that does not exist."""
TOLERANT = frozenset({"missing_ok", "ignore_errors"})
EXCEPTIONS = {
    "api/formats/detection/formats.py:list_manifests": "`Folder` reads a missing file as an empty one",
    "api/formats/detection/recipe_choice.py:list_project_folders": "it looks only at names",
    "api/formats/detection/nodejs_install.py:read_members": "`Folder` reads a missing file as an empty one",
    "api/formats/detection/dockerfile.py:_warn_about_entrypoint": "`Folder` reads a missing file as an empty one",
    "api/formats/detection/nodejs_recipe.py:_warn_about_unstarted_server": (
        "`Folder` reads a missing file as an empty one"
    ),
    "api/formats/detection/python_recipe.py:_find_streamlit": "`Folder` reads a missing file as an empty one",
    "api/formats/detection/recipe_choice.py:_warn_about_other_projects": "it looks only at names",
    "api/formats/detection/php_recipe.py:_refuse_ignored_access_rules": "`Folder` reads a missing file as an empty one",
    "api/formats/detection/php_hidden_files.py:_list_files": "it hands on only names",
    "api/formats/detection/php_hidden_files.py:compute_file_digests": "a missing access rule must stop the deploy",
    "api/formats/detection/server_code.py:list_site_files": "`os.access` is false for a path that is gone",
    "api/formats/detection/static_site.py:_list_pages": "it looks only at names",
    "api/formats/detection/static_site.py:is_collection_of_pages": "it looks only at names",
    "runtime/volumes/host_paths/content_swap.py:_move_in": "it lists a private folder, which nothing else changes",
    "api/formats/helm/charts/folder.py:_walk": "a chart that lacked a file would delete its objects",
    "consensus/raft/offline_tools.py:copy_to": "no daemon runs, and a copy that lacks a file must fail",
    "hivemind/certificates/lego/executable.py:_chown_to_lego_user": "the folder is new, and lego has not started yet",
    "api/stacks/catalog/template_files.py:_list_files": "a source with only some of its templates would be wrong",
    "api/stacks/catalog/template_files.py:read_templates": "the same",
    "hivemind/deploying/build_context.py:list_files": "it hands on only names",
    "runtime/adoption/volume_copy.py:_update_file_index": "it lists a new copy, which nothing else changes",
    "runtime/volumes/kept/missing_file_merge.py:add_missing": "it lists a private folder, which nothing else changes",
    "runtime/volumes/sharing/folder_merge.py:__init__": "only `lstat` and `open` use the disk, and both are guarded",
    "hivemind/deploying/manifests.py:read_documents": "applying only some of the manifests would be wrong",
    "hivemind/deploying/folder_upload.py:index_folder": "only the mounted paths themselves must stay",
    "hivemind/dashboard/__init__.py:_read": "files of the program",
    "hivemind/installation/unpack.py:_write": "files of the program",
    "hivemind/installation/interpreter.py:download": "it lists a private folder, which nothing else changes",
    "hivemind/installation/interpreter.py:_collect_licences": "it lists a private folder, which nothing else changes",
    "hivemind/installation/interpreter.py:_keep_used_files": "it lists a private folder, which nothing else changes",
    "hivemind/cloud/user_data.py:_strip_docstrings": "it walks a syntax tree",
    "hivemind/manual/site.py:site": "files of the program",
    "hivemind/system/advertise_address.py:_is_physical_interface": (
        "it hands links to itself, and only asks whether they exist"
    ),
    "runtime/addresses/connection_forwarding.py:_has_socket": "the kernel's tables stay",
    "runtime/databases/workbench.py:clear": "`remove_tree` accepts a path that is gone",
    "runtime/engine/docker/json_file_logs.py:json_files": "it sorts by names, and readers expect rotation",
    "runtime/engine/process/engine.py:log_files": "readers expect rotation",
    "runtime/logs/retained_logs.py:_convert": "files vanish only when another reader has converted all of them",
    "runtime/network/nft/bridge_filter.py:ensure_configured": "its callees pass over ports that have gone",
    "runtime/volumes/copying/directory_replacement.py:remove_left_over": "`_remove` accepts a path that is gone",
    "runtime/volumes/sync/open_files.py:has_writer": "`_is_fd_open_for_writing` passes over closed descriptors",
    "runtime/volumes/pool/damage.py:_walk_and_read_files": "`_record_damage` passes over vanished files",
    "runtime/volumes/copying/tree_copy.py:_update_folder": "`_skip_if_source_replaced` passes over vanished files",
}
"""Functions whose entries cannot vanish, or whose callers deal with it, each with the reason."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def get_name(call: ast.Call) -> str:
    return call.func.attr if isinstance(call.func, ast.Attribute) else getattr(call.func, "id", "")


def has_entries(node: ast.AST, names: set[str]) -> bool:
    """Return whether the expression has a listing, or one of the variables `names`, that was not read with care."""
    parts = list(ast.iter_child_nodes(node))
    match node:
        case ast.Name(id=name):
            return name in names
        case ast.Call(func=ast.Name(id="walk")) | ast.Attribute(attr="name" | "stem" | "suffix"):
            return False
        case ast.Call() if get_name(node) not in PASSING:
            return get_name(node) in LISTING
        case ast.ListComp(elt=item) | ast.SetComp(elt=item) | ast.GeneratorExp(elt=item):
            parts = [item]
        case ast.IfExp(body=one, orelse=other):
            parts = [one, other]
    return any(has_entries(part, names) for part in parts)


def find_variables(function: Function) -> set[str]:
    """Return the variables that hold a listing, an entry, or something that is made of them."""
    bindings: list[tuple[ast.AST, ast.AST]] = []
    for node in ast.walk(function):
        match node:
            case ast.For(target=target, iter=value) | ast.comprehension(target=target, iter=value):
                bindings.append((target, value))
            case ast.Assign(targets=[target], value=value) | ast.AugAssign(target=target, value=value):
                bindings += [(target, value)] if not isinstance(target, ast.Subscript | ast.Attribute) else []
            case ast.withitem(optional_vars=ast.Name() as target, context_expr=value):
                bindings.append((target, value))
            case ast.Call(keywords=keywords, args=[value, *_]):
                keys = [each.value for each in keywords if isinstance(each.value, ast.Lambda)]
                bindings += [(ast.Name(key.args.args[0].arg), value) for key in keys if key.args.args]
    names: set[str] = set()
    for _ in bindings:
        for bound, source in bindings:
            if has_entries(source, names):
                names.update(node.id for node in ast.walk(bound) if isinstance(node, ast.Name))
    return names


def list_unguarded(function: Function) -> Iterator[int]:
    """Yield the lines of the calls that get an entry of a listing, and fail for all entries if it has vanished."""
    names = find_variables(function)
    loops = (loop for loop in ast.walk(function) if isinstance(loop, ast.For | ast.While))
    guarded = {
        node
        for loop in loops
        for node, caught in walk_with_handlers(loop)
        if not GUARDS.isdisjoint(caught) and (isinstance(loop, ast.While) or has_entries(loop.iter, names))
    }
    for call in (node for node in ast.walk(function) if isinstance(node, ast.Call)):
        is_tolerant = get_name(call) in HARMLESS or any(each.arg in TOLERANT for each in call.keywords)
        uses_entry = any(has_entries(part, names) for part in (call.func, *call.args))
        if uses_entry and not is_tolerant and call not in guarded:
            yield call.lineno


def find_functions(code: str) -> Iterator[Function]:
    return (node for node in ast.walk(ast.parse(code)) if isinstance(node, Function))


@pytest.mark.slow
def test_no_listing_fails_because_an_entry_has_vanished() -> None:
    pattern = re.compile(rf"\b({'|'.join(LISTING)})\(")
    found = {
        f"{each.name}:{function.name}": lines
        for each in sources(*PACKAGES)
        if pattern.search(each.text)
        for function in find_functions(each.text)
        if (lines := sorted(set(list_unguarded(function))))
    }
    unguarded = {place: lines for place, lines in found.items() if place not in EXCEPTIONS}
    assert not unguarded, f"use `read_entries`, or catch FileNotFoundError for each entry: {unguarded}"
    assert EXCEPTIONS.keys() - found.keys() == set(), "remove these from EXCEPTIONS"


@pytest.mark.parametrize(
    ("code", "is_found"),
    [
        ("return [path.stat() for path in folder.iterdir()]", True),
        ("paths = sorted(folder.glob('*')); return [load(path) for path in paths]", True),
        ("return sorted(folder.iterdir(), key=lambda path: path.stat())", True),
        ("for name in os.listdir(folder): open(folder / name)", True),
        ("with suppress(OSError):\n  for path in folder.iterdir(): path.unlink()", True),
        ("return [path.stat() for path in folder.rglob('*')]", True),
        ("for path in folder.iterdir():\n  with suppress(FileNotFoundError): path.unlink()", False),
        ("for path in folder.iterdir(): path.unlink(missing_ok=True)", False),
        ("return [size(status) for _, status in read_entries(folder.iterdir(), Path.stat)]", False),
        ("return [path.name for path in folder.iterdir() if path.is_dir()]", False),
    ],
)
def test_unguarded_uses_are_found(code: str, is_found: bool) -> None:
    (function,) = find_functions(f"def f():\n {code}")
    assert any(list_unguarded(function)) is is_found

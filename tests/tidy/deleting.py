"""Finds the places in the source that delete or overwrite something, by the syntax tree."""

import ast
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

_KINDS = {ast.Attribute, ast.Name, ast.Await, ast.List, ast.Call, ast.ImportFrom}
_FUNCTIONS = {
    "os": {"remove", "removedirs", "rename", "renames", "replace", "O_TRUNC"},
    "shutil": {"move", "copy", "copy2", "copyfile", "copytree", "unpack_archive"},
}
"""By module. Their names alone would also find methods of strings and lists."""
_METHODS = re.compile(
    r"unlink|rmtree|rename|f?truncate|write_text|write_bytes|extract|extractall|renameat2"
    r"|(remove|delete|prune)_(volume|image|object|build)s?|put_object|(abort|complete)_multipart_upload"
    r"|terminate_instances|put_archive"
)
"""Of paths, archives, engines, S3 and clouds."""
_VERBS = re.compile(r"(remove|delete|prune|purge|discard|wipe|erase)(_all)?")
"""Lists and maps have such methods, too, so these count only if they are awaited or run in a thread."""
_RUNNERS = {"run_sync", "start_soon", "partial"}
_COMMAND = re.compile(r"(Delete|Remove|Forget|Discard|Drop|Prune|Purge)[A-Z]\w*")
_ROWS_WITH_DATA = re.compile(r"Volume|Copy|Secret$|Config|ClusterImage|Certificate|DataKey|^version_type$")
_PROGRAMS = re.compile(r"rm|mv|shred|rsync|dd")
_DECLARATIONS = {"add_request", "Route", "route", "_route", "_make_route", "_make_tenant_route"}
"""These declare the commands and routes by which people order a deletion."""
_HANDLER = re.compile(r"_?(delete|remove|revoke)(_\w+)?")


def places(name: str, text: str, helpers: Collection[str] = ()) -> dict[str, set[str]]:
    """What the functions of the file `name` call that deletes or overwrites, by function, such as `Draft.delete`.

    Inner functions count as part of the outer one. `helpers`: further functions that delete or overwrite, by their bare
    names, or as `module.function`.
    """
    bodies = [(function, _nodes(body)) for function, body in _functions(ast.parse(text, name), "")]
    imported = {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for _, nodes in bodies
        for node in nodes
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
    }
    module = name.removesuffix(".py").replace("/", ".")
    imported |= {function: f"{module}.{function}" for function, _ in bodies}
    found = defaultdict(set)
    for function, nodes in bodies:
        # A route that deletes carries out its request.
        is_handler = name.startswith("api/routes/") and _HANDLER.fullmatch(function) is not None
        for node in nodes:
            if what := _deletion(node, imported, helpers) or ("" if is_handler else _order(node, imported)):
                found[function].add(what)
    return dict(found)


def is_known(method: str) -> bool:
    """Whether the search finds the calls of a method of this name by itself."""
    return bool(_VERBS.fullmatch(method) or _METHODS.fullmatch(method))


def _nodes(body: ast.AST) -> list[ast.AST]:
    """The nodes in `body` that may matter. `ast.walk` takes seconds for the whole project."""
    nodes = [body]
    for node in nodes:
        for value in vars(node).values():
            if isinstance(value, list):
                nodes += [each for each in value if isinstance(each, ast.AST)]
            elif isinstance(value, ast.AST) and value._fields:
                nodes.append(value)
    return [node for node in nodes if type(node) in _KINDS]


def _functions(node: ast.Module | ast.ClassDef, prefix: str) -> Iterator[tuple[str, ast.AST]]:
    for statement in node.body:
        if isinstance(statement, ast.ClassDef):
            yield from _functions(statement, f"{prefix}{statement.name}.")
        elif isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            yield f"{prefix}{statement.name}", statement
        else:
            yield f"{prefix}<top>", statement


def _deletion(node: ast.AST, imported: dict[str, str], helpers: Collection[str]) -> str:
    """What `node` does to files, or to the objects of an engine, a store or a cloud; "" if nothing."""
    match node:
        # Also without a call, as in `run_sync(path.unlink)`.
        case ast.Attribute(value=ast.Name(id=owner), attr=name) if (
            name in _FUNCTIONS.get(owner, ()) or f"{owner}.{name}" in helpers
        ):
            return f"{owner}.{name}"
        case ast.Attribute(attr=name, ctx=ast.Load()) if _METHODS.fullmatch(name) or name in helpers:
            return name
        case ast.Name(id=bare, ctx=ast.Load()):
            module, _, name = imported.get(bare, bare).rpartition(".")
            is_helper = name in helpers or f"{module.rpartition('.')[2]}.{name}" in helpers
            if is_helper or name in _FUNCTIONS.get(module, ()) or (module in _FUNCTIONS and _METHODS.fullmatch(name)):
                return name
        case ast.Await(value=ast.Call(func=ast.Attribute(attr=name))) if _VERBS.fullmatch(name):
            return name
        case ast.List(elts=[ast.Constant(value=str(program)), _, *_]) if _PROGRAMS.fullmatch(program):
            return program
        case ast.Call():
            return _of_call(node)
    return ""


def _of_call(call: ast.Call) -> str:
    name = _last_name(call.func)
    texts = _list_texts((*call.args, *(keyword.value for keyword in call.keywords)))
    if name in ("open", "open_file") and any(re.fullmatch(r"[bt]?(w|r\+|rb\+)[bt+]*(:\w*)?", text) for text in texts):
        # An archive that is written to an open file replaces nothing.
        return "" if any(keyword.arg == "fileobj" for keyword in call.keywords) else "open for writing"
    if name == "replace" and isinstance(call.func, ast.Attribute) and len(call.args) == 1 and not call.keywords:
        return "replace"  # That of strings has two arguments.
    if name in _RUNNERS and call.args and isinstance(call.args[0], ast.Attribute):
        return call.args[0].attr if _VERBS.fullmatch(call.args[0].attr) else ""
    return ""


def _order(node: ast.AST, imported: dict[str, str]) -> str:
    """The command, request or change of the state by which `node` has something deleted; "" if there is none."""
    match node:
        case ast.Call(func=ast.Attribute(value=ast.Name(id="draft"), attr="delete"), args=[ast.Name(id=row), *_]):
            return f"rows of {row}" if _ROWS_WITH_DATA.search(row) else ""
        case ast.Call(func=ast.Name(id="DiscardedCopy")):
            return "DiscardedCopy"  # The row that makes a node remove a volume's data.
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(value=ast.Name(), attr=name) as function) if (
            _COMMAND.fullmatch(name)
        ):
            first = ast.unparse(function).partition(".")[0]
            return name if imported.get(first, "").startswith("consensus.commands") else ""
        case ast.Call(func=ast.Attribute(value=ast.Name(id="client"), attr="delete")):
            return "DELETE"
        case ast.Call(func=function, args=arguments) if _last_name(function) not in _DECLARATIONS:
            texts = _list_texts(arguments)
            return next((text for text in texts if re.fullmatch(r"DELETE|Terminate\w+|/\w+/delete", text)), "")
    return ""


def _last_name(function: ast.expr) -> str:
    return function.attr if isinstance(function, ast.Attribute) else getattr(function, "id", "")


def _list_texts(nodes: Iterable[ast.expr]) -> list[str]:
    return [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]

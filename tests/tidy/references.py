"""Finds the paths and symbols in a text that the repository does not have.

A path starts at the root of the repository, or in a folder on the way to the text's file or to another path in the
same section. A symbol in backticks is checked in these forms:

    `State` in `consensus/store/state.py`   that file defines it; also with "of", a list of symbols, or a folder
    `consensus.store.state.State`           likewise
    `State.apps`                            a class of that name has the attribute, or inherits it
    `secret_versions`, `AppSpec`            a name of several words occurs in code, and not only in prose
"""

import ast
import gc
import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.tidy.sources import PACKAGES

FOLDERS = (*PACKAGES, "scripts", "tests", ".ci", ".github")
_TOP = "|".join(map(re.escape, FOLDERS))
_PATH = re.compile(
    r"(?<![\w./*<>{}$~:@-])(?!/)(?:\./)?"
    rf"((?:{_TOP})/[\w./-]*\w|[\w./-]*\w\.(?:py|js))"
    r"(?![./-]*[\w*<{])"
)
"""A relative path without wildcards, which starts in one of `FOLDERS` or names a source file."""
_QUOTED = re.compile(r"`+([^`\n]+)`+")
_SYMBOL = re.compile(r"([A-Za-z_][\w.]*\w)(?:\(.*\))?")
_PLACED = re.compile(r"((?:`+[\w.]+(?:\([^`]*\))?`+(?:,|,?\s+(?:and|or))?\s+)+)(?:of|in|from)\s+`*([\w./-]*\w)")
_STARTED = re.compile(rf"-m ((?:{_TOP})\.[\w.]*\w)")
_SEVERAL_WORDS = re.compile(r"[a-zA-Z0-9]_[a-zA-Z]|^_?[A-Z][a-z0-9]+[A-Z]")
_WORD = re.compile(r"\w+")
_EXPORT = re.compile(r"^export (?:async )?(?:function|const|let|class) (\w+)", re.MULTILINE)
_CODE = (".go", ".js", ".lua", ".sh", ".toml", ".yaml", ".yml", "")


@dataclass
class Repository:
    """An index of the files, their definitions and their docstrings."""

    paths: set[str] = field(default_factory=set)
    """Files and folders, relative to the root."""
    definitions: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """The names that each file defines. For a script of the dashboard, its exports."""
    imports: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    attributes: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    """By the name of a class."""
    bases: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    words: set[str] = field(default_factory=set)
    """The words of all code, without docstrings and comments."""
    docstrings: list[tuple[str, int, str]] = field(default_factory=list)
    """Each with its file and line."""

    def add(self, file: str, text: str) -> None:
        self.paths |= {file, *list_parents(file)}
        self.words.update(_WORD.findall(file))
        if file.endswith(".py"):
            lines = text.split("\n")
            self._add_statements(file, lines, ast.parse(text, file).body, None)
            text = "\n".join(line for line in lines if not line.lstrip().startswith("#"))
        elif file.endswith(".js"):
            self.definitions[file] = set(_EXPORT.findall(text))
        else:
            self.definitions[file] = set(_WORD.findall(text))
        self.words.update(_WORD.findall(text))

    def _add_statements(self, file: str, lines: list[str], body: Iterable[ast.AST], owner: str | None) -> None:
        """Index a block within the class `owner`, and blank its docstrings in `lines`."""
        for node in body:
            names = []
            match node:
                case ast.Expr(value=ast.Constant(value=str(text)), lineno=first, end_lineno=int(last)):
                    self.docstrings.append((file, first, text))
                    lines[first - 1 : last] = [""] * (last - first + 1)
                case ast.Import(names=aliases) | ast.ImportFrom(names=aliases):
                    self.imports[file].update(each.asname or each.name for each in aliases)
                case ast.ClassDef(name=name):
                    names = [name]
                    self.bases[name].update(ast.unparse(each).partition("[")[0] for each in node.bases)
                case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                    names = [name]
                case ast.AnnAssign(target=target) | ast.Assign(targets=[target, *_]) | ast.TypeAlias(name=target):
                    targets = target.elts if isinstance(target, ast.Tuple) else [target]
                    names = [getattr(each, "id", "") or getattr(each, "attr", "") for each in targets]
            self.definitions[file].update(names)
            if owner:
                self.attributes[owner].update(names)
            for block in ("body", "orelse", "finalbody", "handlers", "cases"):
                inner = node.name if isinstance(node, ast.ClassDef) else owner
                self._add_statements(file, lines, getattr(node, block, ()), inner)

    def defines(self, path: str, name: str) -> bool:
        """Return whether the file, or a file in the folder, defines `name`."""
        if path in self.definitions:
            return name in self.definitions[path]
        return any(name in names for file, names in self.definitions.items() if file.startswith(f"{path}/"))

    def has_word(self, name: str) -> bool:
        """Return whether code has the name, also as an environment variable or as a pattern for `pytest -k`."""
        if name in self.words or f"HIVEMIND_{name}" in self.words:
            return True
        return any(name in word for word in self.words if word.startswith("test_"))

    def has_attribute(self, kind: str, name: str) -> bool:
        todo, seen = [kind], set()
        while todo:
            seen.add(kind := todo.pop())
            if name in self.attributes.get(kind, ()):
                return True
            todo += self.bases.get(kind, set()) - seen
        return False


def read_repository(root: Path, without: Path) -> Repository:
    """Index `FOLDERS`. The file `without` counts as empty, so that its examples make no name known."""
    repository = Repository(paths={path.name for path in root.iterdir()})
    # No node is garbage yet, and looking for garbage would take most of the time.
    gc.disable()
    try:
        for top in FOLDERS:
            for folder, subfolders, names in os.walk(root / top):
                subfolders[:] = set(subfolders) - {"__pycache__", "node_modules"}
                for path in (Path(folder, name) for name in names):
                    is_code = path != without and path.suffix in (".py", *(() if top == "tests" else _CODE))
                    repository.add(path.relative_to(root).as_posix(), path.read_text() if is_code else "")
    finally:
        gc.enable()
    return repository


def list_parents(path: str) -> Iterator[str]:
    """Yield the folders around `path`, from the nearest to the root, which is ""."""
    while path:
        path = posixpath.dirname(path)
        yield path


def list_sections(page: str) -> list[str]:
    """Split a Markdown page, and put the names in its code blocks and tables of folders into the checked forms."""

    def quote_imports(match: re.Match[str]) -> str:
        return " ".join(f"`{name}`" for name in _WORD.findall(match[1])) + f" of `{match[2]}`"

    def quote_names(match: re.Match[str]) -> str:
        return " ".join(f"`{name}`" for name in _WORD.findall(re.sub(r"def \w+", "", match[1])))

    def prefix_folders(match: re.Match[str]) -> str:
        return re.sub(r"(?m)^\|[^|]*", lambda cell: _QUOTED.sub(rf"`{match[1]}\1`", cell[0]), match[2])

    page = re.sub(r'import \{(.*)\} from "\.\./(.*)"', quote_imports, page)
    page = re.sub(r"(?s)```python(.*?)```", quote_names, page)
    page = re.sub(r"(?m)^\| `([\w/]+/)` \|.*\n((?:\|.*\n)+)", prefix_folders, page)
    return re.split(r"(?m)^#+ ", page)


def list_unresolved(repository: Repository, file: str, text: str) -> Iterator[tuple[str, str]]:
    """Yield each reference in `text` that does not resolve, with the reason. `text` is a section of `file`."""
    folders = set(list_parents(file))

    def find(path: str) -> set[str]:
        candidates = (posixpath.normpath(posixpath.join(each, path)) for each in folders)
        return {each + suffix for each in candidates for suffix in ("", ".py")} & repository.paths

    quoted = [each.rstrip("/") for each in _QUOTED.findall(text) if re.fullmatch(r"\w[\w./-]*", each)]
    paths = _PATH.findall(text)
    for path in (*quoted, *paths):
        for each in find(path) if "/" in path else {path} & repository.paths:
            folders |= {each, *list_parents(each)}
    paths += [each for each in quoted if "/" in each and find(each.partition("/")[0]) - repository.definitions.keys()]
    for path in dict.fromkeys(paths):
        if not find(path):
            yield path, "no such file or folder"
    for symbols, path in _PLACED.findall(text):
        if ("/" in path or "." in path) and (places := find(path)):
            for symbol in _list_symbols(symbols):
                names = symbol.split(".")
                if not find(symbol) and not any(repository.defines(each, names[-1]) for each in places):
                    yield symbol, f"not defined in {path}"
    for symbol in (*_list_symbols(text), *_STARTED.findall(text)):
        if not _PATH.fullmatch(symbol) and (reason := _explain_unknown(repository, symbol)):
            yield symbol, reason


def _list_symbols(text: str) -> list[str]:
    return [match[1] for each in _QUOTED.findall(text) if (match := _SYMBOL.fullmatch(each))]


def _explain_unknown(repository: Repository, symbol: str) -> str | None:
    first, *rest = symbol.split(".")
    if first in FOLDERS and rest:
        path = first
        while rest and (found := {f"{path}/{rest[0]}", f"{path}/{rest[0]}.py"} & repository.paths):
            path, rest = max(found), rest[1:]
        file = path if path.endswith(".py") else f"{path}/__init__.py"
        if rest and not repository.defines(file, rest[0]) and rest[0] not in repository.imports[f"{path}/__init__.py"]:
            return f"not defined in {path}"
    elif first in repository.bases and rest:
        if not repository.has_attribute(first, rest[0]):
            return f"the class {first} has no such attribute"
    elif any(_SEVERAL_WORDS.search(each) and not repository.has_word(each) for each in (first, *rest)):
        return "no code has this name"
    return None

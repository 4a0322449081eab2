"""Bundle the dashboard's JavaScript modules into one, so that a first visit does not need 90 requests.

Only the syntax that the dashboard uses is supported: `import { a, b as c } from "./x.js";`, and `export` before a
declaration, both at the start of a line. Vendored libraries stay separate imports.
"""

import posixpath
import re
from collections.abc import Callable, Mapping

_IMPORT = re.compile(
    r'^import (?:\* as (?P<whole>\w+)|(?P<default>\w+)|\{(?P<names>[^}]*)\}) from "(?P<path>[^"]+)";$', re.M
)
_EXPORT = re.compile(r"^export (?=(?:async )?(?:function|const|class) (\w+))", re.M)
_LIBRARIES = "/vendor/"


def bundle_modules(scripts: Mapping[str, str], entry: str) -> str:
    """Bundle `entry` and everything that it imports into one module, to be served at the path of `entry`.

    Each module becomes a function that returns its exports. The functions run in import order, as modules do in a
    browser.

    Args:
        scripts: maps module paths to their source code.

    Raises:
        ValueError: there is a circular import.
    """
    names: dict[str, str] = {}
    libraries: list[str] = []
    functions: list[str] = []

    def name_of(path: str, importers: tuple[str, ...]) -> str:
        if path in importers:
            raise ValueError(f"circular import: {' → '.join((*importers, path))}")
        if path not in names:
            if path.startswith(_LIBRARIES):
                name = f"$library{len(libraries)}"
                libraries.append(f'import * as {name} from "{_make_relative_import(path, entry)}";\n')
            else:
                function = _wrap_module(path, scripts[path], lambda one: name_of(one, (*importers, path)))
                name = f"$module{len(functions)}"
                functions.append(f"// {path}\nconst {name} = {function};\n")
            names[path] = name
        return names[path]

    name_of(entry, ())
    return "".join((*libraries, *functions))


def _make_relative_import(path: str, to: str) -> str:
    return f"./{posixpath.relpath(path, posixpath.dirname(to))}"


def _wrap_module(path: str, text: str, name_of: Callable[[str], str]) -> str:
    """Wrap a module in an immediately invoked function that returns its exports.

    `name_of` returns the name of the constant that holds another module's exports.
    """

    def constants(found: re.Match[str]) -> str:
        module = name_of(posixpath.normpath(posixpath.join(posixpath.dirname(path), found["path"])))
        if found["whole"]:
            return f"const {found['whole']} = {module};"
        if found["default"]:
            return f"const {found['default']} = {module}.default;"
        return f"const {{{found['names'].replace(' as ', ': ')}}} = {module};"

    exports = ", ".join(_EXPORT.findall(text))
    return f"(() => {{\n{_EXPORT.sub('', _IMPORT.sub(constants, text))}return {{ {exports} }};\n}})()"

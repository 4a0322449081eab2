"""Lists the public names of the Hivemind on the import path. make.py runs this file with the code of a release.

`xzless` shows a recorded list. tests/hivemind/client/test_released_names.py covers the Python client and `membership`.
"""

import lzma
import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click

import api
from api.catalog import all_routes
from api.graphql.schema import schema as build_graphql_schema
from api.openapi.document import build_openapi_document
from consensus.model.setting import get_setting_definitions
from hivemind.cli.main import cli
from hivemind.settings import SETTINGS

FILE = "public-names.txt.xz"


def list_rest_names() -> Iterator[str]:
    document = build_openapi_document(all_routes(), version="0")
    components = document["components"]["schemas"]

    def list_fields(schema: dict[str, Any], path: str, parents: tuple[str, ...] = ()) -> Iterator[str]:
        """Fields are named by their paths, because the names of the structs are in no request or response."""
        if (reference := schema.get("$ref")) and reference not in parents:
            yield from list_fields(components[reference.rpartition("/")[2]], path, (*parents, reference))
        yield from (f"{path}={value}" for value in schema.get("enum", ()))
        for name, field in schema.get("properties", {}).items():
            yield f"{path}.{name}"
            yield from list_fields(field, f"{path}.{name}", parents)
        for inner in (*schema.get("anyOf", ()), schema.get("items"), schema.get("additionalProperties")):
            if isinstance(inner, dict):
                yield from list_fields(inner, path, parents)

    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            yield (route := f"{method.upper()} {re.sub(r'{.*?}', '{}', path)}")
            yield from (
                f"{route} {each['in']} {each['name']}" for each in operation["parameters"] if each["in"] != "path"
            )
            for part, body in {"request": operation.get("requestBody", {}), **operation["responses"]}.items():
                for content in body.get("content", {}).values():
                    yield from list_fields(content.get("schema", {}), f"{route} {part}")


def list_openapi_names() -> Iterator[str]:
    """Yield the names that client generators turn into modules, functions and classes."""
    document = build_openapi_document(all_routes(), version="0")
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"{method.upper()} {re.sub(r'{.*?}', '{}', path)}"
            yield f"{route} operation {operation['operationId']} tag {operation['tags'][0]}"
    schemas = document["components"]["schemas"]
    titles = Counter(schema.get("title") for schema in schemas.values())
    for name, schema in schemas.items():
        yield f"schema {name}"
        # With its fields, a name cannot pass to an unrelated class.
        yield from (f"schema {name} field {field}" for field in schema.get("properties", ()))
        for each in (schema, *schema.get("oneOf", ())):
            # Version 0.5.0 has duplicate titles, from which no class could be generated.
            if "title" in each and titles[each["title"]] <= 1:
                yield f"schema {name} title {each['title']}"


def list_graphql_names() -> Iterator[str]:
    for name, kind in build_graphql_schema().type_map.items():
        if not name.startswith("__"):
            for field_name, field in getattr(kind, "fields", {}).items():
                yield f"{name}.{field_name}"
                yield from (f"{name}.{field_name}({argument})" for argument in getattr(field, "args", ()))


def list_cli_names(command: click.Command = cli, words: str = "hivemind") -> Iterator[str]:
    yield words
    for option in command.params:
        if isinstance(option, click.Option):
            yield from (f"{words} {flag}" for flag in (*option.opts, *option.secondary_opts))
    if isinstance(command, click.Group):
        for name in list(command.commands):
            yield from list_cli_names(command.commands[name], f"{words} {name}")


def list_setting_names() -> Iterator[str]:
    yield from (f"cluster {key}" for key in get_setting_definitions())
    yield from (f"daemon {name}" for setting in SETTINGS for name in (setting.name, setting.env_name))


def list_go_names() -> Iterator[str]:
    """With signatures and field types: the client is generated, so a new field of a request could change a method."""
    for path in (Path(api.__file__).parent / "clients/go/pkg").rglob("*.go"):
        if path.name.endswith("_test.go"):
            continue
        text = path.read_text()
        names = re.findall(r"^func (?:\(\w+ \*?[A-Z][^)]*\) )?[A-Z].*?(?= \{\s)", text, re.MULTILINE | re.DOTALL)
        names += re.findall(r"^(?:type|const|var) [A-Z]\w*", text, re.MULTILINE)
        blocks = r"^(const|var|type [A-Z]\w*)[^\n=]*[{(]\n(.*?)^[})]"
        for owner, body in re.findall(blocks, text, re.MULTILINE | re.DOTALL):
            names += (f"{owner} {member}" for member in re.findall(r"^\t([A-Z][^`=/\n]*)", body, re.MULTILINE))
        yield from (" ".join((path.parent.name, *name.split())) for name in names)


INTERFACES = {
    "rest": list_rest_names,
    "openapi": list_openapi_names,
    "graphql": list_graphql_names,
    "cli": list_cli_names,
    "setting": list_setting_names,
    "go": list_go_names,
}


def read_names(release: Path, interface: str) -> set[str]:
    lines = lzma.decompress((release / FILE).read_bytes()).decode().splitlines()
    return {line.partition(" ")[2] for line in lines if line.startswith(f"{interface} ")}


def record(release: Path) -> None:
    lines = {f"{interface} {name}\n" for interface, list_names in INTERFACES.items() for name in list_names()}
    (release / FILE).write_bytes(lzma.compress("".join(sorted(lines)).encode()))


if __name__ == "__main__":
    record(Path(sys.argv[1]))

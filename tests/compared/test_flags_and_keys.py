"""No flag of the real `docker compose` and no key of its schema is dropped in silence."""

import json
import os
import re
import subprocess
from pathlib import Path

import click
import msgspec
import pytest

from api.formats.compose.files import ComposeFiles
from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from api.formats.compose.server_side_parsing import read_project
from api.http.errors import InvalidRequest
from hivemind.cli.compat.compose import REDUNDANT_FLAGS, translate_compose
from hivemind.cli.main import cli

pytestmark = pytest.mark.soak


def read_help(*words):
    command = [os.environ["HIVEMIND_TEST_COMPOSE"], *words, "--help"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def list_flags(text):
    """Return each flag with a value if it takes one."""
    found = re.findall(r"^ +(?:(-\w), )?(--[\w-]+)( \w+)?  ", text, re.MULTILINE)
    return [[flag, *(["1"] if value else [])] for *flags, value in found for flag in flags if flag]


def find_option(words, flag):
    command, left = cli, list(words)
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(cli), left.pop(0))
    return next((each for each in command.params if flag in (*each.opts, *each.secondary_opts)), None)


def test_each_flag_works_or_warns_or_is_rejected():
    verbs, silent, count = re.findall(r"^  ([a-z]+) +[A-Z]", read_help(), re.MULTILINE), [], 0
    for verb in verbs:
        plain = translate_compose(["compose", verb], on_terminal=True)
        cases = [(flag, [*flag, verb]) for flag in list_flags(read_help())]
        for (flag, *value), words in [*cases, *((flag, [verb, *flag]) for flag in list_flags(read_help(verb)))]:
            count += 1
            meaning = translate_compose(["compose", *words], on_terminal=True)
            if (
                meaning is None
                or meaning.answer
                or flag in REDUNDANT_FLAGS
                or any(flag in each for each in meaning.warnings)
            ):
                continue
            option = find_option(meaning.words, flag) if flag in meaning.words else None
            is_misread = option is not None and (option.is_flag == bool(value) or option.name == "namespace")
            is_for_all = verb in ("images", "ls", "version") and words[-1] == verb
            if is_misread or (meaning == plain and not is_for_all):
                silent.append(" ".join(words))
    assert (count > 300, silent) == (True, [])


def read_schema():
    """Return the JSON schema of compose files, which is part of the program."""
    program = Path(os.environ["HIVEMIND_TEST_COMPOSE"]).read_bytes()
    start = program.rindex(b"{", 0, program.index(b'"$id": "compose_spec.json"'))
    return json.JSONDecoder().raw_decode(program[start : start + 500_000].decode(errors="replace"))[0]


def list_forms(schema, node):
    """Return the alternatives of a node of the schema, each with one type."""
    if "$ref" in node:
        return list_forms(schema, schema["$defs"][node["$ref"].rpartition("/")[2]])
    if others := node.get("oneOf") or node.get("anyOf"):
        return [form for each in others for form in list_forms(schema, each)]
    kinds = node.get("type", "object")
    return [{**node, "type": kind} for kind in ([kinds] if isinstance(kinds, str) else kinds)]


def list_samples(schema, node, path=()):
    """Yield the path of each key with values for it. In paths, 0 is an item of a list, and "a" any name."""
    for form in list_forms(schema, node):
        match form["type"]:
            case "object":
                for key, inner in form.get("properties", {}).items():
                    yield from list_samples(schema, inner, (*path, key))
                patterns = form.get("patternProperties", {})
                for inner in (each for pattern, each in patterns.items() if pattern != "^x-"):
                    yield from list_samples(schema, inner, (*path, "a"))
            case "array":
                yield from list_samples(schema, form.get("items", {"type": "string"}), (*path, 0))
            case "boolean":
                yield from ((path, each) for each in (True, False))
            case "integer" | "number":
                yield path, 7
            case "string":
                yield from ((path, each) for each in form.get("enum", ["b", "7", "7s", "rshared"]))


BASE = {
    "services": {
        "a": {"image": "a", "networks": {"a": {}}, "volumes": [{"type": "volume", "source": "a", "target": "/a"}]}
    },
    "networks": {"a": {}},
    "volumes": {"a": {}},
}
MOUNT = "services", "a", "volumes", 0
CONTEXTS = {
    ("services", "a", "ports"): (("services", "a", "ports", 0), {"target": 80, "published": "81"}),
    ("services", "a", "healthcheck"): (("services", "a", "healthcheck"), {"test": ["CMD", "a"]}),
    (*MOUNT, "bind"): (MOUNT, {"type": "bind", "source": "/a", "target": "/a"}),
    (*MOUNT, "tmpfs"): (MOUNT, {"type": "tmpfs", "target": "/a"}),
    ("configs",): (("services", "a", "configs"), ["a"]),
    ("secrets",): (("services", "a", "secrets"), ["a"]),
}
"""What keys need elsewhere in the file to have an effect: a place and a value."""
NO_EFFECT = {
    "name": "the name of the stack, which the caller gives here",
    "version": "obsolete",
    "networks.a.attachable": "any app can join a network",
    "volumes.a.name": "applied with the cluster's state, by resolve_cluster_volume_names",
    "services.a.environment.0": "a name without a value, which the shell does not have",
    "services.a.ports.0.name": "only describes the port",
    "services.a.ports.0.app_protocol": "likewise",
    "services.a.use_api_socket": "false is the default, and true is refused",
    "services.a.volumes.0.bind.create_host_path": "paths of nodes are never made; those of the project get a warning",
    "secrets.a.external": "true is all that a secret without contents can be",
    "services.a.volumes.0.consistency": "only for Docker Desktop",
    **dict.fromkeys(
        (f"models.a.{key}" for key in ("context_size", "model", "name", "runtime_flags.0")),
        "a service that uses a model is refused",
    ),
}


def put(document, path, value):
    key, *rest = path
    inner = document[key] if isinstance(document, list) and document else None
    inner = document.get(key) if isinstance(document, dict) else inner
    changed = put(inner, rest, value) if rest else value
    return [changed] if key == 0 else {**(document if isinstance(document, dict) else {}), key: changed}


def deploy(document):
    """Return all that a deploy does and says; None if it refuses."""
    try:
        answer = read_project("shop", ComposeFiles(file=json.dumps(document)))
        wanted = translate_project(msgspec.convert(answer.compose, ComposeProject, strict=False), "shop")
    except InvalidRequest, msgspec.ValidationError:
        return None
    return None if wanted.refusals else (wanted, answer.warnings)


def test_each_key_works_or_warns_or_is_rejected():
    schema, silent, heard = read_schema(), set(), set()
    for path, value in list_samples(schema, schema):
        base = BASE
        for start, context in CONTEXTS.items():
            base = put(base, *context) if path[: len(start)] == start else base
        outcome, name = deploy(put(base, path, value)), ".".join(map(str, path))
        if outcome is not None:
            (silent if outcome == deploy(base) else heard).add(name)
    assert len(heard) > 150
    assert silent - heard == NO_EFFECT.keys(), " ".join(sorted(silent - heard ^ NO_EFFECT.keys()))

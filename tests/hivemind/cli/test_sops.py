"""Files that SOPS has encrypted. `sops_files` was written by sops 3.13.1; the soak runs the program itself."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import click
import pyrage
import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from api.formats import go_yaml
from hivemind.deploying.charts import load_values
from hivemind.deploying.project_files import read_project
from hivemind.deploying.sops import Keyring

FILES = Path(__file__).with_name("sops_files")
KEY = {"SOPS_AGE_KEY_FILE": str(FILES / "key.txt")}
COMPOSE = """
services: {web: {image: a, env_file: app.env, environment: {TWICE: "$A$A"}, secrets: [password]}}
secrets: {password: {file: password.txt}}
"""


@pytest.fixture
def project(tmp_path):
    for name, source in ((".env", "app.env"), ("app.env", "app.env"), ("password.txt", "password.txt")):
        (tmp_path / name).write_bytes((FILES / source).read_bytes())
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    return tmp_path


def read(folder, environment=KEY):
    return read_project("shop", [folder / "compose.yaml"], (), (), environment=environment)[0].document


@pytest.mark.parametrize("newline", [b"\n", b"\r\n"])
def test_a_project_gets_the_values(project, newline):
    for name in (".env", "app.env", "password.txt"):
        (project / name).write_bytes((project / name).read_bytes().replace(b"\n", newline))
    document = read(project)
    expected = {"A": "b c", "Q": "x y", "E": "", "N_unencrypted": "1", "M": "a\\nb", "TWICE": "b cb c"}
    assert document["services"]["web"]["environment"] == expected
    assert document["secrets"]["password"]["content"] == "pw\n"


def test_a_chart_gets_the_values_and_the_log_hears_of_them():
    hidden = []
    values = load_values(str(FILES / "values.yaml"), Keyring((FILES / "key.txt").read_text, "", hidden.append))
    assert values == {"a": {"b": 1, "l": ["x", 1.5, True], "n": None, "d": "2020-01-02T00:00:00Z", "e": ""}}
    assert hidden == ["x"]


@pytest.mark.parametrize(
    ("environment", "reason"),
    [
        ({}, "needs the key of age1.*set SOPS_AGE_KEY_FILE"),
        ({"SOPS_AGE_KEY": str(pyrage.x25519.Identity.generate())}, "no key fits age1"),
        ({"SOPS_AGE_KEY": "age1public"}, "expected lines AGE-SECRET-KEY-1"),
        ({"SOPS_AGE_KEY_FILE": "/nonexistent"}, "SOPS_AGE_KEY_FILE: /nonexistent: No such file"),
    ],
)
@pytest.mark.parametrize("name", [".env", "app.env", "password.txt"])
def test_no_file_is_deployed_without_its_key(project, name, environment, reason):
    for other in {".env", "app.env", "password.txt"} - {name}:
        (project / other).write_text("A=1")
    with pytest.raises(click.UsageError, match=reason):
        read(project, environment)


@pytest.mark.parametrize("name", ["app.env", "values.yaml", "password.txt", "settings.ini"])
def test_a_damaged_file_is_refused_or_gives_the_same(name):
    """Each line in turn is dropped, doubled or cut. Without its checksum, a file is no longer one of SOPS.

    That checksum does not cover empty values, so their lines are left alone.
    """
    keyring, lines = Keyring.from_environment(KEY), (FILES / name).read_bytes().splitlines(keepends=True)
    results = set()
    for i, line in enumerate(lines):
        if line.rstrip(b",\n").endswith((b"=", b'""', b"null")):
            continue
        for changed in (b"", line * 2, line[: len(line) // 2] + b"\n", line):
            data = b"".join([*lines[:i], changed, *lines[i + 1 :]])
            try:
                opened = keyring.open(Path(name), data)
            except click.UsageError:
                continue
            results |= {opened} - {data}
    assert len(results) == (0 if name.endswith(".ini") else 1)


_TEXT = st.text(st.characters(codec="utf-8", exclude_categories=("Cc", "Zl", "Zp", "Cn", "Cf")) | st.just("\n"))
_KEY = st.from_regex(r"[a-z]{1,3}(_unencrypted)?", fullmatch=True)
_TREE = st.recursive(
    _TEXT | st.booleans() | st.none() | st.integers(-(2**52), 2**52) | st.floats(-1e9, 1e9).filter(lambda x: x % 1),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_KEY, inner, max_size=3),
)
_FILES = st.one_of(
    st.tuples(st.just("json"), st.dictionaries(_KEY, _TREE, min_size=1).map(lambda each: json.dumps(each).encode())),
    st.tuples(st.just("yaml"), st.dictionaries(_KEY, _TREE, min_size=1).map(lambda each: yaml.dump(each).encode())),
    st.tuples(st.just("bin"), st.binary(min_size=1)),
    st.dictionaries(_KEY, _TEXT, min_size=1).map(
        lambda each: ("env", "".join(f"{key}={text!r}\n" for key, text in each.items()).encode())
    ),
)


@pytest.mark.soak
@settings(max_examples=600, deadline=None)
@given(_FILES, st.sampled_from([(), ("--mac-only-encrypted",), ("--encrypted-regex", "a")]))
def test_generated_files_are_read_as_sops_reads_them(tmp_path_factory, file, flags):
    (kind, plain), keyring = file, Keyring.from_environment(KEY)
    path = tmp_path_factory.getbasetemp() / f"file.{kind}"

    def run(*words):
        return subprocess.run(
            [os.environ["HIVEMIND_TEST_SOPS"], *words, path], env=KEY, capture_output=True, check=True
        )

    path.write_bytes(plain)
    recipient = pyrage.x25519.Identity.from_str((FILES / "key.txt").read_text().splitlines()[-1]).to_public()
    path.write_bytes(run(*flags, "--age", str(recipient), "--encrypt").stdout)
    parse = {"json": json.loads, "yaml": go_yaml.load}.get(kind, bytes)
    assert parse(keyring.open(path, path.read_bytes())) == parse(run("decrypt").stdout)

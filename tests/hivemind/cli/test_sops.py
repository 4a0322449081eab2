"""Tests reading SOPS-encrypted files. `sops_files` was written by sops 3.13.1; tests marked `sops` run that program."""

import json
import string
import subprocess
from pathlib import Path

import pyrage
import pytest
import yaml
from hypothesis import given, reject, settings
from hypothesis import strategies as st

from api.deploy_engine.model.decrypted import DecryptedValue, assign_variable_names
from api.formats import go_yaml
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.helm_charts import load_values
from hivemind.deploying.project_files import read_project
from hivemind.deploying.sops import SopsKeyring
from hivemind.progress.events import print_event
from tests.support.sops import FILES, KEY, encrypt, run_sops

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


def load_project(folder, environment=KEY):
    return read_project("shop", [folder / "compose.yaml"], (), (), report=print_event, environment=environment)[
        0
    ].document


@pytest.mark.parametrize("newline", [b"\n", b"\r\n"])
def test_a_project_gets_the_decrypted_values(project, newline):
    for name in (".env", "app.env", "password.txt"):
        (project / name).write_bytes((project / name).read_bytes().replace(b"\n", newline))
    document = load_project(project)
    expected = {"A": "b c", "Q": "x y", "E": "", "N_unencrypted": "1", "M": "a\\nb", "TWICE": "b cb c"}
    assert document["services"]["web"]["environment"] == expected
    assert document["secrets"]["password"]["content"] == "pw\n"


def test_a_chart_gets_the_decrypted_values_and_they_are_registered_for_redaction():
    hidden = []
    values = load_values(str(FILES / "values.yaml"), SopsKeyring((FILES / "key.txt").read_text, "", hidden.append))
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
    with pytest.raises(InvalidInput, match=reason):
        load_project(project, environment)


@pytest.mark.parametrize("name", ["app.env", "values.yaml", "password.txt", "settings.ini"])
def test_a_damaged_file_is_rejected_or_decrypts_unchanged(name):
    """Each line in turn is dropped, doubled or cut. Without its checksum, a file is no longer one of SOPS.

    That checksum does not cover empty values, so their lines are left alone.
    """
    keyring, lines = SopsKeyring.from_environment(KEY), (FILES / name).read_bytes().splitlines(keepends=True)
    results = set()
    for i, line in enumerate(lines):
        if line.rstrip(b",\n").endswith((b"=", b'""', b"null")):
            continue
        for changed in (b"", line * 2, line[: len(line) // 2] + b"\n", line):
            data = b"".join([*lines[:i], changed, *lines[i + 1 :]])
            try:
                opened = keyring.open(Path(name), data)
            except InvalidInput:
                continue
            results |= {opened} - {data}
    assert len(results) == (0 if name.endswith(".ini") else 1)


_WORDS = ("yes", "N", "null", "~", "1e3", "0o17", "1_000", "22:22", "2020-01-02", "=", "a: b", "# c", " x ", "a\n\n")
_TEXT = st.text(string.printable + "é\x85\xa0\u2028\ufeff\U0001f600") | st.sampled_from(_WORDS)
_KEY = st.tuples(st.text("abnyz", min_size=1, max_size=3), st.sampled_from(("", "_check_encryption"))).map("".join)
_SCALAR = _TEXT | st.booleans() | st.none() | st.integers(-(2**63), 2**63 - 1)


def _make_documents(scalars):
    keys = _KEY | st.sampled_from(("on", "1", "a b", "a:b", "é", "data"))
    tree = st.recursive(scalars, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(keys, inner, max_size=3))
    return st.dictionaries(keys, tree, min_size=1)


_FILES = st.one_of(
    _make_documents(_SCALAR | st.floats(allow_nan=False, allow_infinity=False)).map(
        lambda each: ("json", json.dumps(each).encode())
    ),
    st.lists(_make_documents(_SCALAR | st.floats() | st.dates() | st.datetimes()), min_size=1, max_size=3).map(
        lambda each: ("yaml", yaml.safe_dump_all(each, sort_keys=False).encode())
    ),
    st.tuples(st.just("bin"), st.binary(min_size=1)),
    st.dictionaries(_KEY, _TEXT, min_size=1).map(
        lambda each: ("env", "".join(f"{key}={text!r}\n" for key, text in each.items()).encode())
    ),
)
_FLAGS = [(), ("--mac-only-encrypted",), ("--encrypted-regex", "a"), ("--encrypted-regex", "none")]
_SAMPLES = {
    "json": rb'{"port": 5432, "f": [1.0, 1.5, 1e21, 1e-7, 9007199254740993],'
    rb' "z": "<\u00e9>", "z": {}, "b": [true, null]}',
    "yaml": b"""# comment
z: &defaults {x: 1, on: yes, 'y': 'true'}
b: {<<: *defaults, x: 2}
many: {<<: [*defaults, {w: 1}]}
times: [2020-01-02, 2020-01-02T03:04:05.5+02:00, '2020-01-02']
numbers:
  # in a list
  - [1.0, 1e6, 1e-5, .inf, -.inf, .nan, 0x10, 0o17, 0755, '0755', 1_000]
bytes: !!binary /w==
texts: ["\\x85\\n", "\\u2028", "\\0", "\\n", "  a\\nb ", "\\U0001F600"]
key: |+
  kept

---
{}
---
zz: |
  private
  key
""",
}


def _parse_yaml(data):
    """Return the values with their types and order, for readers of two YAML dialects."""
    return repr(list(go_yaml.load_all(data))), repr(list(yaml.load_all(data, _Yaml11)))


class _Yaml11(yaml.CSafeLoader):
    """Reads ``=`` as text, which SOPS writes without quotes."""


_Yaml11.add_constructor("tag:yaml.org,2002:value", _Yaml11.construct_yaml_str)


def compare(path, expected):
    parse = _parse_yaml if path.suffix == ".yaml" else bytes
    assert parse(SopsKeyring.from_environment(KEY).open(path, path.read_bytes())) == parse(expected)


@pytest.mark.sops
@pytest.mark.parametrize("flags", _FLAGS)
@pytest.mark.parametrize("kind", _SAMPLES)
def test_values_types_order_and_documents_match_sops(tmp_path, kind, flags):
    path = encrypt(tmp_path / f"file.{kind}", _SAMPLES[kind], *flags)
    compare(path, run_sops("decrypt", str(path)))


@pytest.mark.sops
@pytest.mark.parametrize("examples", [15, pytest.param(600, marks=pytest.mark.soak)])
def test_generated_files_are_read_as_sops_reads_them(tmp_path, examples):
    @settings(max_examples=examples, deadline=None)
    @given(_FILES, st.sampled_from(_FLAGS))
    def check(file, flags):
        try:
            path = encrypt(tmp_path / f"file.{file[0]}", file[1], *flags)
            expected = run_sops("decrypt", str(path))
        except subprocess.CalledProcessError:
            # SOPS cannot read all that it writes, such as an unencrypted -0.0.
            reject()
        compare(path, expected)

    check()


@pytest.mark.sops
def test_values_that_cannot_be_kept_secret_get_a_warning(tmp_path, capsys):
    encrypt(tmp_path / ".env", b"TOKEN=for-a-build\nFLAGS=--requirepass in-a-command\n")
    compose = b"services: {web: {build: {args: [TOKEN]}, command: redis $FLAGS, environment: {A: inline}}}"
    file = encrypt(tmp_path / "compose.yaml", compose, "--encrypted-regex", "environment")
    project, _ = read_project("shop", [file], (), (), report=print_event, environment=KEY)
    warnings = capsys.readouterr().err
    assert "TOKEN is part of a build" in warnings
    assert "compose.yaml: its decrypted values are not kept secret" in warnings
    assert "in-a-command" in {each["value"] for each in project.decrypted}
    assert all(each["keep_in_file"] for each in project.decrypted)


def test_one_name_in_several_files_or_releases_is_several_variables():
    """Otherwise the deploy of one would change the password of another."""
    scopes = [(".env", ""), ("a.env", ""), ("b.env", ""), (".env", "a-b"), (".env", "a.b")]
    names = [
        assign_variable_names([DecryptedValue(name="KEY", value="secret", file=file)], release)
        for file, release in scopes
    ]
    assert len({name for each in names for name in each}) == len(scopes)

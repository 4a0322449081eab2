"""Tests reading spec files in various encodings and with short syntax."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import msgspec
import pytest

from api.routes.resource_types import MODULES
from hivemind.cli.inputs.spec_file import _FIELDS_ACCEPTING_OFF, read_body
from hivemind.cli.specs.route_syntax import apply_domain_flags
from hivemind.cli.specs.short_syntax import expand_short_forms

NUMBERS = """\
name: web
env:
  PORT: 8080
  MODE: 0755
  PAIR: 22:22
  RELEASE: 1.10
  FLAG: yes
  DAY: 2026-12-18
  EMPTY:
  ACCENT: Grüße 😀
resources: {cpu: 0.5}
replicas: 2
"""
ENV = {
    "PORT": "8080",
    "MODE": "0755",
    "PAIR": "22:22",
    "RELEASE": "1.10",
    "FLAG": "yes",
    "DAY": "2026-12-18",
    "EMPTY": "",
    "ACCENT": "Grüße 😀",
}
SPEC = {"name": "web", "env": ENV, "resources": {"cpu": 0.5}, "replicas": 2}


def read_spec_file(folder: Path, content: str | bytes) -> dict[str, Any]:
    file = folder / "spec.yaml"
    file.write_bytes(content if isinstance(content, bytes) else content.encode())
    return expand_short_forms(read_body(file))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_the_environment_keeps_its_text_in_all_encodings(tmp_path: Path, encoding: str, line_end: str) -> None:
    assert read_spec_file(tmp_path, NUMBERS.replace("\n", line_end).encode(encoding)) == SPEC


def test_json_may_have_tabs_escaped_pairs_and_numbers(tmp_path: Path) -> None:
    content = '{\n\t"name": "web",\n\t"env": {"A": "\\ud83d\\ude00", "B": 1.10, "C": true, "D": 8080, "E": null},'
    content += '\n\t"resources": {"cpu": 5e-2}, "replicas": 2}'
    expected = {"A": "😀", "B": "1.10", "C": "true", "D": "8080", "E": ""}
    assert read_spec_file(tmp_path, content) == {
        "name": "web",
        "env": expected,
        "resources": {"cpu": 0.05},
        "replicas": 2,
    }


def test_short_syntax_is_parsed_like_docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FROM_HERE", "x=y")
    monkeypatch.delenv("NOT_HERE", raising=False)
    content = """
ports: ["18088:80", 443, 53:53/udp, 22:22, "127.0.0.1:80:81", "[::1]:80:82/tcp", {container_port: 9}]
routes: [Shop.example, "https://shop.example/a=b=8080", "http://www.example/=9", api.example=http, {domain: b.ch}]
volumes: ["data:/data", "conf:/etc/conf:ro", "/srv/www:/www:ro"]
scratch: ["/tmp:size=64m,rw", "/run", {mount_path: /var/cache}]
secrets: [password, "token:/etc/token", TOKEN=token, {name: key}]
configs: [app.yaml]
env: ["A=1", "B=two words", "C=a=b", "D=", FROM_HERE, NOT_HERE]
labels: [tier=front]
restart: unless-stopped
"""
    assert read_spec_file(tmp_path, content) == {
        "ports": [
            {"container_port": 80, "host_port": 18088},
            {"container_port": 443},
            {"container_port": 53, "host_port": 53, "protocol": "udp"},
            {"container_port": 22, "host_port": 22},
            {"container_port": 81, "host_port": 80, "host_address": "127.0.0.1"},
            {"container_port": 82, "host_port": 80, "host_address": "::1", "protocol": "tcp"},
            {"container_port": 9},
            {"container_port": 8080},
        ],
        "routes": [
            {"domain": "shop.example"},
            {"domain": "shop.example", "path": "/a=b", "port": 8080, "tls": "auto"},
            {"domain": "www.example", "path": "/", "port": 9, "tls": "off"},
            {"domain": "api.example", "port": "http"},
            {"domain": "b.ch"},
        ],
        "volumes": [
            {"name": "data", "mount_path": "/data"},
            {"name": "conf", "mount_path": "/etc/conf", "read_only": True},
        ],
        "binds": [{"host_path": "/srv/www", "mount_path": "/www", "read_only": True}],
        "scratch": [
            {"mount_path": "/tmp", "memory": True, "size": "64m"},
            {"mount_path": "/run", "memory": True},
            {"mount_path": "/var/cache"},
        ],
        "secrets": [
            {"name": "password"},
            {"name": "token", "target": "/etc/token"},
            {"name": "token", "env": "TOKEN"},
            {"name": "key"},
        ],
        "configs": [{"name": "app.yaml"}],
        "env": {"A": "1", "B": "two words", "C": "a=b", "D": "", "FROM_HERE": "x=y"},
        "labels": {"tier": "front"},
        "restart": {"policy": "always"},
    }


@pytest.mark.parametrize("time", ["2027-06-30", "2027-06-30T18:00:00Z"])
def test_timestamps_stay_strings(tmp_path: Path, time: str) -> None:
    file = tmp_path / "silence.yaml"
    file.write_text(f"name: work\nuntil: {time}\n")
    assert read_body(file) == {"name": "work", "until": time}


def test_anchors_and_merges_work(tmp_path: Path) -> None:
    content = "x: &common {A: 1, B: 2}\nenv:\n  <<: *common\n  B: 03\n"
    assert read_spec_file(tmp_path, content)["env"] == {"A": "1", "B": "03"}


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("ports: [web]", "ports[0]: expected [[ADDRESS:]HOST:]CONTAINER[/tcp|/udp], got 'web'"),
        ("ports: ['127.0.0.1::80']", "ports[0]: expected [[ADDRESS:]HOST:]CONTAINER[/tcp|/udp], got '127.0.0.1::80'"),
        ("ports: ['localhost:80:80']", "ports[0]: expected [[ADDRESS:]HOST:]CONTAINER"),
        ("routes: [a b]", "routes[0]: expected [http://]DOMAIN[/PATH][=PORT], got 'a b'"),
        ("volumes: [data]", "volumes[0]: expected [NAME:|/HOST/PATH:]PATH[:ro|:shared], got 'data'"),
        ("volumes: [./www:/www]", "volumes[0]: expected an absolute path of the nodes, got './www'"),
        ("secrets: ['token:']", "secrets[0]: expected NAME[:PATH]|VARIABLE=NAME, got 'token:'"),
        ("scratch: ['/tmp:fast']", "scratch[0]: expected PATH[:"),
        ("restart: sometimes", "restart: expected always, on-failure or no, optionally with :MAX, got 'sometimes'"),
        ("env:\n  A: 1\n  B: 2\n  A: 3\n", "line 4: duplicate key 'A'"),
        ('{"env": {"A": "1", "A": "2"}}', "duplicate key 'A'"),
        ('{"name":\tweb]', "(char 9)"),
        ("Grüße: 1".encode("latin-1"), "byte 3 is not UTF-8 text"),
        ("name: web".encode("utf-16-le"), "byte 2 is not UTF-8 text"),
    ],
)
def test_an_error_names_the_malformed_part(tmp_path: Path, content: str | bytes, message: str) -> None:
    with pytest.raises(click.UsageError) as refused:
        read_spec_file(tmp_path, content)
    assert message in refused.value.message


def test_a_domain_keeps_the_other_settings_of_its_route() -> None:
    body = {
        "routes": [{"domain": "a.example", "sticky": True}, {"domain": "b.example"}],
        "ports": [{"container_port": 80}],
    }
    apply_domain_flags(body, ["https://a.example=8080"])
    assert body == {
        "routes": [{"domain": "a.example", "sticky": True, "port": 8080, "tls": "auto"}],
        "ports": [{"container_port": 80}, {"container_port": 8080}],
    }


def test_enum_values_stay_strings(tmp_path: Path) -> None:
    assert read_spec_file(
        tmp_path, "{tls: off, restart: no, depends_on: [{restart: no}], labels: {on: 1, 0755: 2}}"
    ) == {
        "labels": {"on": "1", "0755": "2"},
        "tls": "off",
        "restart": {"policy": "no"},
        "depends_on": [{"restart": False}],
    }


def test_all_enum_fields_are_known() -> None:
    """Those of the API whose values YAML reads as false."""
    bodies = {route.body for module in MODULES for route in module.ROUTES if route.body is not None}
    _, types = msgspec.json.schema_components(bodies, ref_template="{name}")

    def words(schema: Any) -> Iterator[str]:
        """The values that a field may have."""
        if isinstance(schema, dict):
            yield from map(str, schema.get("enum", ()))
            yield from words(types.get(schema.get("$ref")))
            for choice in schema.get("anyOf", ()):
                yield from words(choice)

    fields = [field for each in types.values() for field in each.get("properties", {}).items()]
    # A route's `probe` is a path or the word, so its schema lists no values.
    assert {"probe", *(name for name, schema in fields if {"off", "no"} & set(words(schema)))} == set(
        _FIELDS_ACCEPTING_OFF
    )

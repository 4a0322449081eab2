"""Tests the parsing of Coolify and Dokploy templates, template discovery in folders, and the merging of updates."""

import base64
import contextlib
import re
from pathlib import Path
from typing import Any

import jwt
import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from api.compose_syntax.env_file import parse_env_variables
from api.formats.compose.server_side_parsing import read_project
from api.http.errors import InvalidRequest
from api.stacks.catalog.project_draft import BrokenTemplate
from api.stacks.catalog.template_files import read_templates
from api.stacks.catalog.templates import parse_templates
from api.stacks.catalog.three_way_merge import merge_texts
from api.stacks.catalog.values import TemplateValues
from api.stacks.source.stored_variables import format_env_file
from tests.support.templates import make_coolify, make_dokploy, save

NOW_S = 1_700_000_000


def read(files: dict[str, str], **given: str) -> tuple[dict[str, Any], TemplateValues]:
    """Return the project of a template as a deploy gets it, with the values of its secrets."""
    values = TemplateValues("app", "app.test", NOW_S, given=given)
    [template] = parse_templates("team", files)
    compose = read_project("app", template.build_project(values).write(), is_whole=True).compose
    return yaml.safe_load(
        values.expand_secret_references(yaml.safe_dump(compose, default_style='"', width=1 << 20))
    ), values


def make_coolify_template(*environment: str, header: str = "", **others: Any) -> dict[str, str]:
    services = {"web": {"image": "web", "environment": list(environment)}, **others}
    return {"app.yaml": header + yaml.safe_dump({"services": services}, sort_keys=False)}


def make_dokploy_template(text: str, **web: Any) -> dict[str, str]:
    compose = {"services": {"web": {"image": "web", "env_file": ".env", **web}}}
    return {"app/template.toml": text, "app/docker-compose.yml": yaml.safe_dump(compose)}


def list_routes(project: dict[str, Any]) -> list[tuple[Any, ...]]:
    services = project["services"].items()
    routes = [(name, each) for name, one in services for each in one.get("x-hivemind", {}).get("routes", ())]
    return [(name, *(value for key, value in each.items() if key != "timeout")) for name, each in routes]


@pytest.mark.parametrize(
    ("name", "form"),
    [
        ("PASSWORD_DB", "[A-Za-z0-9]{32}"),
        ("PASSWORD_64_DB", "[A-Za-z0-9]{64}"),
        ("PASSWORDWITHSYMBOLS_DB", r"(?=.*\W)\S{32}"),
        ("BASE64_128_KEY", "[A-Za-z0-9]{128}"),
        ("REALBASE64_32_KEY", "[A-Za-z0-9+/]{43}="),
        ("HEX_64_KEY", "[0-9a-f]{64}"),
        ("USER_DB", "[a-z][a-z0-9]{15}"),
        ("NAME_WEB", "web"),
    ],
)
def test_coolify_generates_values_from_variable_names(name: str, form: str) -> None:
    project, _ = read(make_coolify_template(f"A=$SERVICE_{name}", f"B=${{SERVICE_{name}}}"))
    environment = project["services"]["web"]["environment"]
    assert re.fullmatch(form, environment["A"])
    assert environment["A"] == environment["B"]


def test_coolify_signs_the_keys_of_supabase_with_its_secret() -> None:
    environment = read(make_coolify_template("A=$SERVICE_SUPABASEANON_KEY", "B=$SERVICE_PASSWORD_JWT"))[0]["services"][
        "web"
    ]["environment"]
    assert jwt.decode(environment["A"], jwt.Key.from_secret(environment["B"]))["role"] == "anon"


def test_a_coolify_default_applies_everywhere_and_a_required_variable_is_prompted_for() -> None:
    uses = "A=$DB", "B=${DB:-app}", "C=${OTHER:-$DB}", "D=${KEY:?}", "E=${SIZE:?10}", "F=$$DB", "G=${WHO:?name one}"
    project, values = read(make_coolify_template(*uses), WHO="it's $me")
    found = project["services"]["web"]["environment"]
    assert [found[name] for name in "ABCEFG"] == ["app", "app", "app", "10", "$DB", "it's $me"]
    assert [each.name for each in values.missing] == ["KEY"]


def test_coolify_domains_become_routes() -> None:
    others = {
        "worker": {"image": "x", "environment": ["SERVICE_URL_APP"]},
        "api": {"image": "x", "environment": {"SERVICE_URL_APP_81": "/api", "SERVICE_FQDN_FILES_9000": None}},
    }
    project, _ = read(
        make_coolify_template("SERVICE_URL_APP_80", "A=$SERVICE_FQDN_FILES", header="# port: 80\n", **others)
    )
    assert list_routes(project) == [
        ("api", "app.test", "/api", "81", "true"),
        ("api", "files.app.test", "9000"),
        ("web", "app.test", "80"),
    ]
    assert project["services"]["worker"]["environment"]["SERVICE_URL_APP"] == "https://app.test"
    assert project["services"]["web"]["environment"]["A"] == "files.app.test"


def test_coolify_mounts_are_translated() -> None:
    file = {"type": "bind", "source": "/etc/a.conf", "target": "/a.conf", "content": "a = $SERVICE_PASSWORD_A"}
    job = {"image": "blog", "exclude_from_hc": True, "volumes": ["posts/:/posts", file, "./conf.d:/conf.d"]}
    project, values = read(make_coolify_template(job=job))
    service = project["services"]["job"]
    assert (service["restart"], project["services"]["web"]["restart"]) == ("unless-stopped", "unless-stopped")
    assert [(each["type"], each["target"]) for each in service["volumes"]] == [
        ("volume", "/posts"),
        ("volume", "/conf.d"),
    ]
    assert [each["content"] for each in project["configs"].values()] == [file["content"]]
    assert not values.secret


def test_dokploy_helpers_generate_values() -> None:
    text = """
[variables]
url = "postgres://${user}:${password}@db"
user = "${username}"
password = "${password:20}"
key = "${base64:48}"
claims = '{"role": "anon", "exp": ${timestamps:2100-01-01T00:00:00Z}}'
[config.env]
URL = "${url}"
AGAIN = "${password}"
KEY = "${key}"
TWO = "${hash:6}-${hash}"
TOKEN = "${jwt:key:claims}"
HEX = "${jwt:4}"
ID = "${uuid}"
MAIL = "${email}"
QUOTED = '"a b"'
EARLIER = "${QUOTED}!"
DEBUG = false
"""
    found = read(make_dokploy_template(text))[0]["services"]["web"]["environment"]
    assert re.fullmatch(f"postgres://[a-z0-9]+:{found['AGAIN']}@db", found["URL"])
    assert (len(found["AGAIN"]), len(base64.b64decode(found["KEY"])), len(found["HEX"]), len(found["ID"])) == (
        20,
        48,
        8,
        36,
    )
    assert re.fullmatch("[0-9a-f]{6}-[0-9a-f]{8}", found["TWO"])
    claims = jwt.decode(found["TOKEN"], jwt.Key.from_secret(found["KEY"]))
    assert (claims["role"], claims["exp"]) == ("anon", 4102444800)
    assert [found[name] for name in ("MAIL", "QUOTED", "EARLIER", "DEBUG")] == [
        "admin@app.test",
        "a b",
        "a b!",
        "false",
    ]


def test_dokploy_domains_and_files_are_translated() -> None:
    text = """
variables = {s3_domain = "${domain}", main_domain = "${domain}"}
[config]
env = ["HOST=${main_domain}", "# a comment", "S3=http://${s3_domain}/a", "INNER=http://${main_domain}:81"]
domains = [
  {serviceName = "web", port = 9000, host = "${s3_domain}"},
  {serviceName = "web", port = 80, host = "${main_domain}"},
  {serviceName = "gone", port = 1},
]
mounts = [{filePath = "conf/a.conf", content = "host = ${main_domain} \\${HOME}"}]
"""
    web = {"environment": ["URL=http://${HOST}"], "ports": [80, "25:25"], "volumes": ["../files/conf:/conf"]}
    project, _ = read(make_dokploy_template(text, **web))
    service = project["services"]["web"]
    assert list_routes(project) == [("web", "app.test", "80"), ("web", "s3.app.test", "9000")]
    urls = [service["environment"][name] for name in ("URL", "S3", "INNER")]
    assert urls == ["https://app.test", "https://s3.app.test/a", "http://app.test:81"]
    assert [int(each["target"]) for each in service["ports"]] == [25]
    assert [each["target"] for each in (*service["volumes"], *service["configs"])] == ["/conf", "/conf/a.conf"]
    assert [each["content"] for each in project["configs"].values()] == ["host = app.test \\${HOME}"]


@pytest.mark.parametrize(
    "keys",
    [
        {"env_file": "/etc/passwd"},
        {"env_file": "../../../../etc/passwd"},
        {"extends": {"file": "/etc/hostname", "service": "a"}},
        {"label_file": "/etc/passwd"},
        {"image": None, "build": "/etc"},
    ],
)
def test_a_template_cannot_read_files_on_the_node(keys: dict[str, Any]) -> None:
    with pytest.raises(
        (BrokenTemplate, InvalidRequest), match=r"does not have this file|no such file|builds no images"
    ):
        read(make_dokploy_template("", **keys))


@pytest.mark.parametrize(
    "variables",
    [
        'a = "${password:999999999}"',
        "\n".join([*(f'{"a" * n} = "{f"${{{chr(97) * (n + 1)}}}" * 9}"' for n in range(1, 14)), f'{"a" * 14} = "x"']),
        "\n".join(f'{"a" * n} = "${{{"a" * (n + 1)}}}"' for n in range(1, 900)),
    ],
    ids=["long", "wide", "deep"],
)
def test_variable_expansion_is_bounded(variables: str) -> None:
    with pytest.raises(BrokenTemplate):
        read(make_dokploy_template(f'config.env.A = "${{a}}"\n[variables]\n{variables}'))


_PIECES = ["", "[]", "{}", "null", "[[]]", "{a: {}}", "1", "${", "$", "../..", "!reset a", "[{}]", "[null]", ":", "\0"]


@pytest.mark.slow
@given(st.sampled_from([make_coolify(), make_dokploy()]), st.data())
@settings(max_examples=300)
def test_a_damaged_template_is_read_or_refused(files: dict[str, str], data: st.DataObject) -> None:
    name = data.draw(st.sampled_from(sorted(files)))
    lines = files[name].split("\n")
    at = data.draw(st.integers(0, len(lines) - 1))
    head = re.match(r"[ -]*(?:[\w.]+ ?[:=] ?)?", lines[at])[0]
    deeper = re.compile(" " * (len(lines[at]) - len(lines[at].lstrip()) + 1))
    end = next((i for i in range(at + 1, len(lines)) if not deeper.match(lines[i])), len(lines))
    lines[at:end] = [head + data.draw(st.sampled_from(_PIECES))]
    with contextlib.suppress(BrokenTemplate, InvalidRequest):
        assert "services" in read({**files, name: "\n".join(lines)})[0]


@pytest.mark.slow
@given(st.dictionaries(st.from_regex(r"[A-Z]{1,3}", fullmatch=True), st.text("a $'\"\\\n\r#{}=é0")))
def test_variables_are_read_as_they_were_written(variables: dict[str, str]) -> None:
    assert parse_env_variables(format_env_file(variables)) == variables


@pytest.mark.parametrize("place", ["", "templates/compose", "blueprints"])
def test_templates_are_found_in_common_folder_layouts(tmp_path: Path, place: str) -> None:
    folder = save(make_dokploy("two") | {"empty/README.md": ""}, tmp_path / "source" / place)
    text = make_coolify()["book.yaml"]
    (folder / "one.yml").write_bytes(text.replace("\n", "\r\n").encode("utf-16"))
    (folder / "latin.yaml").write_bytes("# slogan: é".encode("latin-1"))
    (folder / "link.yaml").symlink_to(save({"private": text}, tmp_path) / "private")
    (folder / "linked").symlink_to(folder / "two")
    found = {each.item.name: each for each in parse_templates("team", read_templates(tmp_path / "source"))}
    assert sorted(found) == ["latin", "one", "two"]
    assert "save the file as UTF-8" in found["latin"].item.problem
    assert found["one"].files == {"one.yaml": text}
    assert read_templates(folder / "two") == make_dokploy("two")


_BASE = "services:\n  web:\n    image: a:1\n    user: x\nvolumes:\n"


@pytest.mark.parametrize(
    ("own", "new", "merged", "lost"),
    [
        (("a:1\n", "a:1\n    init: true\n"), ("a:1", "a:2"), ("a:1\n", "a:2\n    init: true\n"), 0),
        (("user: x", "user: y"), ("a:1", "a:2"), ("a:1\n    user: x", "a:2\n    user: y"), 0),
        (("a:1", "mine"), ("a:1\n    user: x", "a:2\n    user: y"), ("a:1\n    user: x", "mine\n    user: y"), 1),
        (("x\n", "x\n  db: {}\n"), ("x\n", "x\n    init: true\n"), ("x\n", "x\n    init: true\n  db: {}\n"), 0),
        (("\n", "\r\n"), ("a:1", "a:2"), ("a:1", "a:2"), 0),
    ],
)
def test_a_merge_keeps_both_the_template_update_and_the_users_edits(own: Any, new: Any, merged: Any, lost: int) -> None:
    text, left_out = merge_texts(_BASE, _BASE.replace(*own), _BASE.replace(*new))
    assert (text, len(left_out)) == (_BASE.replace(*merged), lost)


_LINES = st.lists(st.sampled_from(["a: 1\n", "a: 2\n", "  b: 1\n", "c\n", "d=1\n", "d=2\n"]), max_size=8).map("".join)


@pytest.mark.slow
@given(_LINES, _LINES, _LINES)
def test_no_line_of_the_user_is_lost_in_a_merge(base: str, own: str, new: str) -> None:
    assert merge_texts(base, base, new) == (new, [])
    assert merge_texts(base, own, base) == merge_texts(base, own, own) == (own, [])
    assert set(own.splitlines()) - set(base.splitlines()) <= set(merge_texts(base, own, new)[0].splitlines())

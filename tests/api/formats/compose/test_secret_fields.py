"""Tests that a secret variable in any field of a compose file gives the same container as a plain variable."""

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from api.compose_syntax.errors import ComposeError
from api.deploy_engine.check.missing_secrets import find_unresolved_secret_references
from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.compose.loader.loading import Project, load
from api.formats.compose.loader.local_files import embed_local_files
from api.formats.compose.loader.secret_references import FieldPath, format_field_path
from api.formats.compose.model import ComposeService
from api.formats.compose.translation import translate_stack
from api.http.errors import UnresolvedReference
from consensus.store.state import State
from tests.consensus.making import CLUSTER

FOLDER = Path("/nonexistent/shop")
REFERENCE = "$(HIVEMIND_SECRET_V)"
EVERYTHING = Path(__file__).parent / "projects/everything"
OTHER_FIELDS = """
services:
  more:
    image: example:1.0
    container_name: other-name
    links: [peer:friend]
    networks: [front]
    ports: ["8090:80/tcp", {target: 81, published: 8091, name: admin, app_protocol: http}]
    expose: [9000]
    volumes: ["/mnt/media:/media:ro", {type: bind, source: /mnt/more, target: /more, read_only: true}, "kept:/kept"]
    environment: {KEY: value}
    scale: 2
    cpus: 0.5
    cpuset: 0-1
    mem_limit: 256m
    mem_reservation: 64m
    memswap_limit: 512m
    pids_limit: 100
    oom_score_adj: 100
    group_add: [audio]
    privileged: true
    cap_drop: [MKNOD]
    security_opt: [no-new-privileges]
    gpus: all
    stdin_open: true
    tty: false
    dns_search: [example.test]
    dns_opt: [use-vc]
    pid: host
    ipc: host
    pull_policy: always
    stop_grace_period: 20s
    post_start: [{command: [touch, /started]}]
    pre_stop: [{command: [touch, /stopped]}]
    x-hivemind: {routes: [{domain: shop.example.test, port: 80}]}
  peer:
    image: example
    labels:
      - traefik.enable=true
      - traefik.http.routers.peer.rule=Host(`peer.example.test`)
      - traefik.http.routers.peer.middlewares=login
      - traefik.http.middlewares.login.basicauth.users=ann:hash,bob:hash
      - traefik.http.services.peer.loadbalancer.server.port=8080
  alone: {image: example, network_mode: host}
networks: {front: {name: shared-front, external: true}}
volumes:
  kept: {name: kept-data, driver_opts: {type: nfs, o: addr=files.example.test, device: ":/export"}}
"""


def load_project(text: str, variables: Mapping[str, str], secret_values: Mapping[str, str] = {}) -> Project:
    files = {FOLDER / "compose.yaml": text.encode(), FOLDER / "web.env": b"FROM_FILE=1"}

    def read_file(path: Path) -> bytes:
        if path not in files:
            raise FileNotFoundError(2, "no such file")
        return files[path]

    environment = {"TAG": "1.27", "PASSWORD": "password"}
    return load(
        [FOLDER / "compose.yaml"],
        read=read_file,
        environment=environment,
        name="shop",
        stack_variables=variables,
        secret_values=secret_values,
    )


def translate(text: str, value: str, *, is_secret: bool) -> DesiredObjects:
    project = embed_local_files(load_project(text, {"V": REFERENCE if is_secret else value}), FOLDER)
    document = json.loads(json.dumps(project.document_for_deploy))
    return translate_stack(State(cluster=CLUSTER), document, "shop", secret_values={"V": value} if is_secret else {})


def describe_resolved_objects(wanted: DesiredObjects, value: str) -> Any:
    """Return the objects as containers get them."""
    text = msgspec.json.encode([wanted.apps, wanted.jobs, wanted.volumes, wanted.secrets, wanted.configs]).decode()
    return json.loads(text.replace(REFERENCE, json.dumps(value)[1:-1])), sorted(wanted.external), wanted.refusals


def list_variants(value: Any, path: FieldPath = ()) -> Iterator[tuple[FieldPath, Any, str]]:
    """Yield the document with a variable for each text and for each part of it, with the path and the value."""
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            for inner, changed, text in list_variants(item, (*path, key)):
                copy = value.copy()
                copy[key] = changed
                yield inner, copy, text
    elif value and "$" not in value:
        spans = {(0, len(value)), *(part.span() for part in re.finditer(r"[^:=`]+", value))}
        for start, end in sorted(spans):
            yield path, f"{value[:start]}${{V}}{value[end:]}", value[start:end]


def needs_plain_value(path: FieldPath, text: str, value: str) -> bool:
    """Return whether the variable names a file of the project or a service, or is a whole NAME=VALUE."""
    return (
        bool({"env_file", "profiles"} & set(path))
        or path[-1] == "environment"
        or (path[2:3] == ("volumes",) and (value.startswith("./") or path[-1] == "type"))
        or (text.startswith("./") and text.endswith("${V}"))
        or (path[2:3] == ("links",) and text.startswith("${V}"))
        or (path[-2] in ("environment", "labels") and isinstance(path[-1], int) and text == "${V}")
    )


def look_up(document: Any, path: FieldPath) -> Any:
    return look_up(document[path[0]], path[1:]) if path else document


def parse(text: str) -> dict[str, Any]:
    """Return a file with only texts as scalars, and with its merge keys applied."""
    document = json.loads(json.dumps(yaml.safe_load(text)), parse_int=str, parse_float=str)
    document = json.loads(re.sub(r": (true|false)\b", r': "\1"', json.dumps(document)))
    return {key: value for key, value in document.items() if key not in ("name", "x-common")}


SAMPLES = {"everything": (EVERYTHING / "compose.yaml").read_text(), "other fields": OTHER_FIELDS}


def test_the_sample_files_cover_every_field() -> None:
    keys = {key for text in SAMPLES.values() for service in parse(text)["services"].values() for key in service}
    assert set(ComposeService.__struct_encode_fields__) - keys == {"x-directories"}


@pytest.mark.slow
@pytest.mark.parametrize("sample", SAMPLES)
def test_a_secret_variable_gives_the_same_objects_as_a_plain_one(sample: str) -> None:
    document, failures, compared = parse(SAMPLES[sample]), [], 0
    plain = translate(json.dumps(document), "", is_secret=False)
    assert plain.apps
    assert not plain.refusals
    for path, changed, value in list_variants(document):
        text, place = look_up(changed, path), f"{format_field_path(path)} ({value})"
        # A reference in a command line is one word.
        if path[-1] == "command" and " " in value:
            continue
        try:
            secret = translate(json.dumps(changed), value, is_secret=True)
            problems = [str(note) for note in secret.refusals]
        except ComposeError as error:
            problems = [str(error)]
        if needs_plain_value(path, text, value):
            if not any("set it with --no-secret" in each for each in problems):
                failures.append(f"{place}: {problems}")
        elif problems or describe_resolved_objects(secret, value) != describe_resolved_objects(plain, value):
            failures.append(f"{place}: {problems or 'differs'}")
        elif left := [each for each in find_unresolved_secret_references(secret) if not each.is_expandable]:
            failures.append(f"{place}: {left}")
        else:
            compared += 1
    assert failures == []
    assert compared > 70


def make_compose_text(**fields: Any) -> str:
    return json.dumps({"services": {"web": {"image": "example", **fields}}})


def test_a_warning_names_the_variable_and_the_field_but_not_the_value() -> None:
    text = make_compose_text(image="example:${V}", ports=["${V}:80"], environment={"A": "${V}"}, command="run ${V}")
    wanted = translate(text, "18080", is_secret=True)
    shows = "shows the secret variable V to all who may see the stack"
    assert list(map(str, wanted.notes)) == [f"services.web.image: {shows}", f"services.web.ports[0]: {shows}"]
    assert (wanted.apps["web"].env, wanted.apps["web"].args) == ({"A": REFERENCE}, ["run", REFERENCE])


def test_labels_and_ignored_fields_keep_the_reference() -> None:
    labels = {"traefik.http.routers.web.rule": "Host(`${V}`)", "note": "${V}"}
    text = make_compose_text(
        labels=labels, expose=["80"], logging={"driver": "splunk", "options": {"splunk-token": "${V}"}}
    )
    wanted = translate(text, "shop.example.test", is_secret=True)
    assert wanted.apps["web"].domains
    assert "shop.example.test" not in str(wanted.apps["web"].labels)
    shown = [note.place for note in wanted.notes if "shows" in note.message]
    assert shown == ["services.web.labels.traefik.http.routers.web.rule"]


@pytest.mark.parametrize(
    "fields",
    [{"ports": ["${V}:80"]}, {"mem_limit": "${V}"}, {"restart": "${V}"}, {"x-hivemind": {"routes": ["${V}"]}}],
    ids=str,
)
def test_a_refusal_does_not_quote_the_value(fields: dict[str, Any]) -> None:
    refusals = translate(make_compose_text(**fields), "Hunter 2!", is_secret=True).refusals
    assert refusals
    assert "hunter" not in str(refusals).lower()


def test_a_reference_without_a_value_is_reported() -> None:
    document = load_project(make_compose_text(ports=["${V}:80"]), {"V": REFERENCE}).document
    with pytest.raises(UnresolvedReference, match=r"\$\(HIVEMIND_SECRET_V\) in services.web.ports\[0\]"):
        translate_stack(State(cluster=CLUSTER), document, "shop")


@pytest.mark.parametrize(
    ("fields", "value"),
    [
        ({"volumes": ["${V}:/data"]}, "./data"),
        ({"env_file": "${V}"}, "./web.env"),
        ({"command": "run ${V}"}, "--one --two"),
        ({"image": "example:${V}", "build": {"context": "${V}", "args": ["V", "W=${V}"]}}, "v1.2"),
    ],
    ids=str,
)
def test_a_deploy_from_git_fills_the_fields_that_it_interprets(fields: dict[str, Any], value: str) -> None:
    secret = load_project(make_compose_text(**fields), {"V": REFERENCE}, {"V": value})
    assert secret.document == load_project(make_compose_text(**fields), {"V": value}).document
    assert secret.warnings
    assert all("secret variable V" in each and value not in each for each in secret.warnings)

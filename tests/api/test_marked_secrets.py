"""Tests that marker values planted in secret fields do not leak through any GET route or GraphQL field.

Each text field of a request has a case here, or is listed in public_fields.txt.
"""

import base64
import re
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import msgspec
import pytest
from graphql import get_named_type, is_object_type, is_required_argument

from api.catalog import all_routes
from api.graphql.schema import schema
from api.routes.resource_types import RESOURCE_TYPES
from consensus.log.struct_fields import find_struct_types
from consensus.model.mount_passwords import hide_passwords
from consensus.queries.security import encrypted_values
from tests.api.conftest import NOW_S, Client, World
from tests.api.test_host_fields import find_nested_structs
from tests.api.test_scopes import STREAMS
from tests.hivemind.certificates import making

VARIABLE, SECRET = "MARKED-variable", "MARKED-secret"
"""Users who may change an object see its variables. Nobody sees a secret."""
NAMED = "marked"
"""The name of a secret with the value `SECRET`, for fields that name one."""
ENV = {"TOKEN": VARIABLE}
SIDE = {"name": "side", "image": "x", "env": ENV}
HOOKED = {"type": "rolling-update", "hooks": {"pre": {"command": "x", "env": ENV}}}
CIFS = {"type": "network", "filesystem": "cifs", "server": "10.0.0.9", "path": "/films"}
S3 = {"type": "s3", "bucket": "store", "access_key_id": "id", "secret_access_key": SECRET}
SCHEDULE = {"name": "it", "volume": "data", "schedule": "@daily", "target": S3, "passphrase": SECRET}
PIPELINE = {
    "name": "it",
    "repository_url": "https://example.com/ann/web",
    "build_config": {"docker_image": "x", "build_args": ENV},
    "steps": [{"name": "test", "command": "true", "env": ENV}],
    "deployment_config": {},
    "repository_secret": NAMED,
    "webhook_secret": NAMED,
    "webhook_url": "https://chat.test",
    "status_config": {"type": "github", "secret": NAMED},
}
LOGIN_PROVIDER = {
    "name": "it",
    "issuer": "https://id.test",
    "client_id": "id",
    "secret": NAMED,
    "dashboard_url": "https://hive.test",
}
SOURCE = {name: value for name, value in PIPELINE.items() if name not in ("name", "deployment_config")}
VARIABLES = {"variables": ENV, "variables_secret": NAMED, "secret_variables": {"KEY": NAMED}}
PREVIEWS = {"previews": {"domain": "preview.test", "variables": ENV, "variables_secret": NAMED}}
PROVIDER = {"name": "it", "provider_type": "hetzner", "region": "fsn1", "secret": NAMED}
RECEIVERS = {
    "webhook": {"url": "https://chat.test", "secret": NAMED},
    "slack": {"secret": NAMED},
    "email": {"to": ["ops@mail.test"], "from": "me@mail.test", "server": "mail.test", "secret": NAMED},
    "alertmanager": {"url": "https://alerts.test", "secret": NAMED},
    "discord": {"secret": NAMED},
    "telegram": {"secret": NAMED, "chat_id": "-1"},
    "ntfy": {"topic": "ops", "secret": NAMED},
    "heartbeat": {"secret": NAMED},
}
STACK = {
    "compose": {"services": {"web": {"image": "x", "environment": ENV}}, "secrets": {"key": {"content": SECRET}}},
    "source": {
        "file": f"services: {{web: {{image: x, environment: {{TOKEN: {VARIABLE}}}}}}}",
        "variables": f"TOKEN={VARIABLE}",
        "environment": ENV,
        "files": {"web.env": {"content": f"TOKEN={VARIABLE}"}},
    },
}
SETTINGS = {**ENV, "KEY": {"value": SECRET, "secret": True}}
EDITED = {"name": "web", "image": "x", "env": ENV}
EDIT = {"before": EDITED, "after": {**EDITED, "init_containers": [{**SIDE, "name": "first"}]}}
MANIFEST = {"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "applied"}, "stringData": {"key": SECRET}}
CHART = {"chart": "nginx", "repo": "https://charts.test", "username": "ann", "password": SECRET}
PEM = making.make_certificate("own", None, "it.test", now_s=NOW_S, days=60)
CERTIFICATE = {"certificate": PEM.pem, "key": PEM.key_pem()}
GOSSIP_KEY = base64.b64encode(SECRET.encode().ljust(32)).decode()
SECRETS = (SECRET, "random-1", PEM.key_pem().splitlines()[2], GOSSIP_KEY)
PLANTED: list[tuple[str, Any]] = [
    ("POST /security/secrets/create", {"name": NAMED, "value": f"ann:{SECRET}"}),
    ("POST /security/secrets/create", {"name": "it", "value": SECRET}),
    ("PUT /security/secrets/it", {"value": f"{SECRET}-2"}),
    ("POST /deploy", {"name": "it", "image": "x", "env": ENV, "sidecars": [SIDE], "update_strategy": HOOKED}),
    (
        "POST /deploy",
        {
            "name": "site",
            "image": "x",
            "ports": [{"container_port": 80}],
            "routes": [{"domain": "it.test", "basic_auth": NAMED}],
        },
    ),
    ("POST /deployments", {"app_name": "it", "environment": {"OTHER": VARIABLE}}),
    ("POST /jobs", {"name": "job", "image": "x", "env": ENV, "init_containers": [SIDE]}),
    ("PUT /stacks/stack", STACK),
    ("PATCH /stacks/tuned/settings", {"variables": SETTINGS, "services": {"web": {"variables": SETTINGS}}}),
    ("PUT /stacks/tuned", {**STACK, "variables": ENV}),
    ("PUT /stacks/patched", STACK),
    ("PATCH /stacks/patched/settings", {"services": {"web": {"patch": {"sidecars": [SIDE]}}}}),
    ("PATCH /stacks/patched/settings", {"services": {"web": {"edit": EDIT}}}),
    (
        "PUT /stacks/encrypted",
        {
            "compose": {"services": {"cache": {"image": "x", "command": ["serve", SECRET]}}},
            "decrypted": [{"name": "PASSWORD", "value": SECRET}],
        },
    ),
    (
        "POST /stacks/once/prepare-run",
        {
            "compose": {"services": {"task": {"image": "x", "command": ["import", SECRET]}}},
            "service": "task",
            "decrypted": [{"name": "PASSWORD", "value": SECRET}],
        },
    ),
    ("POST /manifests", {"objects": [MANIFEST]}),
    ("POST /manifests/delete", {"objects": [{**MANIFEST, "metadata": {"name": "gone"}}]}),
    ("POST /cicd/pipelines", PIPELINE),
    ("POST /cicd/pipelines/it/trigger", {}),
    ("POST /security/secrets/create", {"name": NAMED, "namespace": "git", "value": SECRET}),
    ("PUT /stacks/git/source", {**SOURCE, "stack_config": VARIABLES}),
    ("POST /security/secrets/create", {"name": NAMED, "namespace": "copied", "value": SECRET}),
    ("PUT /stacks/copied/source", {"repository_url": "https://example.com/ann/web", "stack_config": PREVIEWS}),
    ("POST /volumes/create", {"name": "it", **CIFS, "mount_options": f"username=ann,password={SECRET}"}),
    ("POST /volumes/create", {"name": "data"}),
    ("POST /backup-schedules", SCHEDULE),
    (
        "POST /catalog/install",
        {
            "template_files": {"book.yaml": "services: {web: {image: x, environment: [DB_PASSWORD=$PASSWORD]}}"},
            "values": {"PASSWORD": SECRET},
            "backups": {"target": S3, "passphrase": SECRET},
        },
    ),
    ("POST /helm/repositories", {"name": "it", "url": "https://charts.test", "username": "ann", "password": SECRET}),
    ("POST /helm/releases", {"name": "chart", "chart": "it/nginx", "values": {"password": "random-1"}}),
    ("POST /helm/releases", {"name": "direct", **CHART, "namespace": "direct"}),
    ("POST /helm/templates", {"name": "chart", "chart": "it/nginx", "values": {"unused": SECRET}}),
    *(("POST /alert-receivers", {"name": kind, kind: target}) for kind, target in RECEIVERS.items()),
    ("POST /cloud/providers", PROVIDER),
    ("PUT /cloud/providers/it", PROVIDER),
    ("POST /login-providers", LOGIN_PROVIDER),
    ("POST /observability/tracing/configure", {"endpoint": "https://traces.test", "secret": NAMED}),
    ("POST /observability/logging/configure", {"endpoint": "https://logs.test", "secret": NAMED}),
    ("POST /certificates", {"name": "it", **CERTIFICATE}),
    ("PUT /certificates/it", CERTIFICATE),
    ("POST /cluster/keys", {"key": GOSSIP_KEY}),
    ("POST /users", {"username": "it", "password": SECRET}),
    ("POST /auth/login", {"username": "it", "password": SECRET}),
    ("PUT /users/it/password", {"password": f"{SECRET}-2", "current_password": SECRET}),
    ("POST /tenants", {"id": "team", "name": "team", "namespaces": ["team"]}),
    ("POST /tenants/team/members", {"username": "member", "password": SECRET}),
    ("POST /auth/api-keys", {"name": "it"}),
    (
        "POST /batch",
        {
            "operations": [
                {"method": "POST", "path": "/security/secrets/create", "body": {"name": "b", "value": SECRET}}
            ]
        },
    ),
]
URL = f"https://ann:{SECRET}@server.test/a/b"
CARELESS: list[tuple[str, Any]] = [
    *(("POST /alert-receivers", {"name": "new", kind: {"url": URL}}) for kind in ("webhook", "alertmanager")),
    *(
        ("POST /alert-receivers", {"name": "new", kind: {**RECEIVERS[kind], "url": URL}})
        for kind in ("telegram", "ntfy")
    ),
    (
        "POST /alert-receivers",
        {"name": "new", "email": {**RECEIVERS["email"], "oauth2": {"token_url": URL, "client_id": "id"}}},
    ),
    ("POST /cloud/providers", {**PROVIDER, "name": "new", "endpoint": URL}),
    ("PUT /cloud/providers/it", {**PROVIDER, "endpoint": URL}),
    *((f"POST /observability/{kind}/configure", {"endpoint": URL}) for kind in ("tracing", "logging")),
    ("PUT /config/domains.dns_hook", {"value": URL}),
    *(
        ("POST /login-providers", {**LOGIN_PROVIDER, "name": "new", "issuer": "https://new.test", name: URL})
        for name in ("issuer", "dashboard_url")
    ),
    ("POST /backup-schedules", {**SCHEDULE, "name": "new", "target": {**S3, "endpoint": URL}}),
    ("PUT /backups/policy", {"target": {**S3, "endpoint": URL}, "passphrase": SECRET}),
    ("POST /backups/passphrase", {"passphrase": SECRET}),
    ("POST /stacks/it/restores", {"repository": {"target": {**S3, "endpoint": URL}, "passphrase": SECRET}}),
    *(
        ("POST /cicd/pipelines", {**PIPELINE, "name": name.replace("_", "-"), name: URL})
        for name in ("repository_url", "webhook_url")
    ),
    *(("PUT /stacks/git/source", {**SOURCE, name: URL}) for name in ("repository_url", "webhook_url")),
    (
        "POST /cicd/pipelines",
        {**PIPELINE, "name": "new", "status_config": {"type": "github", "secret": NAMED, "api_url": URL}},
    ),
    ("POST /stacks/git/inspect", {"repository_url": URL, "repository_secret": NAMED}),
    ("POST /variables/parse", {"text": f'KEY="{SECRET}'}),
    ("PUT /catalog/sources/new", {"url": URL, "repository_secret": NAMED}),
    ("POST /helm/repositories", {"name": "new", "url": URL}),
    ("POST /helm/releases", {"name": "by-repo", "chart": "nginx", "repo": URL, "namespace": "by-repo"}),
    ("POST /helm/releases", {"name": "by-url", "chart": f"{URL}.tgz", "namespace": "by-url"}),
    ("POST /helm/releases", {"name": "by-oci", "chart": URL.replace("https", "oci"), "namespace": "by-oci"}),
    ("POST /certificates", {"name": "swapped", "certificate": PEM.key_pem(), "key": PEM.pem}),
    ("POST /certificates", {"name": "joined", **CERTIFICATE, "certificate": PEM.pem + PEM.key_pem()}),
    ("POST /images/check-login", {"host": "registry.test", "username": "ann", "password": SECRET}),
    ("POST /cluster/keys", {"key": SECRET}),
    ("POST /auth/route-logins", {"ticket": SECRET}),
    ("POST /auth/sso/finish", {"provider": "it", "flow": SECRET, "code": SECRET, "state": "state"}),
    ("POST /auth/login", {"username": "it", "password": f"{SECRET}-wrong", "code": SECRET}),
    ("POST /auth/totp", {"password": SECRET}),
    ("POST /auth/totp/confirm", {"code": SECRET}),
    ("POST /auth/totp/disable", {"password": SECRET, "code": SECRET}),
    ("POST /graphql", {"query": "{ __typename }", "variables": {"unused": SECRET}, "extensions": {"a": SECRET}}),
]
"""Secrets in requests that may be refused, mostly because they are in the wrong place."""


@pytest.fixture
async def planted(world: World) -> dict[str, str]:
    """Request → its answer, for all cases."""
    client, headers, answers = world.app.test_client(), await world.login(), {}
    for number, (request, body) in enumerate([*PLANTED, *CARELESS]):
        method, path = request.split()
        response = await client.open(f"/api{path}", method=method, json=body, headers=headers)
        status, answer = response.status_code, str(await response.get_data(as_text=True))
        assert status < 300 or (number >= len(PLANTED) and status in (400, 401, 403, 409)), (request, answer)
        answers[f"{request} ({number})"] = answer
    await world.app.journal.flush()
    return answers


def name_field(kind: type, name: str) -> str:
    """``Class.field``, with the class that declares the field."""
    owner = next(each for each in reversed(kind.__mro__) if name in get_annotations(each, format=Format.FORWARDREF))
    return f"{owner.__name__}.{name}"


def has_text(annotation: Any) -> bool:
    is_choice = get_origin(annotation) is Literal
    return annotation in (str, bytes, Any) or (not is_choice and any(map(has_text, get_args(annotation))))


def list_marked_fields(value: Any) -> Iterator[str]:
    if isinstance(value, msgspec.Struct):
        for field in msgspec.structs.fields(value):
            inner = getattr(value, field.name)
            names_secret = inner == NAMED and field.name != "name"
            if has_text(field.type) and (names_secret or find_leaking_requests({"": str(inner)}, VARIABLE, *SECRETS)):
                yield name_field(type(value), field.name)
            yield from list_marked_fields(inner)
    elif isinstance(value, list | tuple | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from list_marked_fields(item)


def test_every_text_field_of_a_request_is_tested_or_listed_as_public() -> None:
    routes = [route for route in all_routes() if route.body is not None]
    marked = set()
    for request, body in (*PLANTED, *CARELESS):
        for route in routes:
            if re.fullmatch(re.sub(r"\{\w+\}", "[^/]+", route.name), request):
                marked |= set(list_marked_fields(msgspec.convert(body, route.body)))
    kinds = find_nested_structs(*(kind for route in routes for kind in find_struct_types(route.body)))
    fields = {name_field(kind, f.name) for kind in kinds for f in msgspec.structs.fields(kind) if has_text(f.type)}
    public = set(re.sub("#.*", "", Path(__file__).with_name("public_fields.txt").read_text()).split())
    undecided = {field for field in fields - marked - public if field.partition(".")[2] not in public}
    assert not undecided, "add a case to PLANTED, or list the field in public_fields.txt if it bears no secret"
    assert not public & (marked | {field.partition(".")[2] for field in marked}), "these bear secrets"


def list_selections(field: Any, depth: int) -> Iterator[str]:
    """Selections that together have all scalars below `field`: one for each object, since queries are limited."""
    kind: Any = get_named_type(field.type)
    if not is_object_type(kind):
        yield ""
        return
    limit = "(limit: 10)" if "limit" in field.args else ""
    objects = {name: inner for name, inner in kind.fields.items() if is_object_type(get_named_type(inner.type))}
    yield f"{limit} {{ __typename {' '.join(name for name in kind.fields if name not in objects)} }}"
    for name, inner in objects.items() if depth > 1 else ():
        # A noun has a query of its own, which goes deeper.
        below = 1 if get_named_type(inner.type).name in {noun.name for noun in RESOURCE_TYPES} else depth - 1
        yield from (f"{limit} {{ {name} {selection} }}" for selection in list_selections(inner, below))


async def read_everything(world: World, name: str) -> dict[str, str]:
    """Request → its answer to the user, for every GET route with each key that the state has, and all of GraphQL."""
    client, headers, state = world.app.test_client(), await world.login(name), world.fsm.state
    ids = {"it", "job", "chart", "stack", "git", "team", "it.test", NAMED, *RECEIVERS, *state.tasks, *state.deployments}
    runs = {*state.runs, *state.pipeline_runs}
    ids |= {"copied", "book"}
    paths = {
        re.sub(r"\{\w+\}", each, route.path.replace("{run_id}", run))
        for route in all_routes()
        if route.reads and route.name not in STREAMS and route.media_type == "application/json"
        for each in ids
        for run in runs
    } - {"/openapi.json"}
    for release in ("direct", "by-repo", "by-url", "by-oci"):
        paths |= {
            f"{path.replace('/chart', f'/{release}')}?namespace={release}" for path in paths if "releases/chart" in path
        }
    answers = {path: await client.get(f"/api{path}", headers=headers) for path in sorted(paths)}
    for name, field in schema().query_type.fields.items():  # type: ignore[union-attr]
        if any(is_required_argument(argument) for argument in field.args.values()):
            continue
        for selection in list_selections(field, depth=3):
            query = f"{{ {name} {selection} }}"
            answers[query] = await client.post("/api/graphql", json={"query": query}, headers=headers)
            assert answers[query].status_code == 200, await answers[query].get_data()
    return {request: str(await answer.get_data(as_text=True)) for request, answer in answers.items()}


def find_leaking_requests(answers: dict[str, str], *marks: str) -> set[str]:
    spellings = [spelling for mark in marks for spelling in (mark, base64.b64encode(mark.encode()).decode())]
    return {request for request, text in answers.items() if any(spelling in text for spelling in spellings)}


@pytest.mark.slow
async def test_viewers_read_no_variables_and_nobody_reads_secrets(world: World, planted: dict[str, str]) -> None:
    of_admin, of_viewer = await read_everything(world, "admin"), await read_everything(world, "vera")
    assert find_leaking_requests(of_admin, VARIABLE) >= {"/apps/it", "/jobs/job", "/cicd/pipelines/it"}
    assert {query.split()[1] for query in find_leaking_requests(of_admin, VARIABLE) if query[0] == "{"} >= {
        "apps",
        "pipelines",
    }
    assert find_leaking_requests(of_admin, "username=ann") >= {"/volumes", "/volumes/it"}
    assert find_leaking_requests(of_admin, f'"{NAMED}"') >= {"/alert-receivers/slack", "/cloud/providers/it"}
    assert find_leaking_requests(of_admin, "it.test") >= {"/certificates/it"}
    assert find_leaking_requests(of_admin | planted, *SECRETS) == set()
    assert find_leaking_requests(of_viewer, *SECRETS, VARIABLE) == set()


@pytest.mark.slow
async def test_a_mount_password_is_stored_encrypted_and_not_quoted_in_refusals(
    world: World, planted: dict[str, str]
) -> None:
    volume = next(volume for volume in world.fsm.state.volumes.values() if volume.type == "network")
    assert volume.mount_options == "username=ann,password=<hidden>"
    # The key of these tests seals nothing.
    assert list(encrypted_values.list_encrypted_values(volume)) == [f"username=ann,password={SECRET}".encode()]
    assert volume in encrypted_values.list_rows_with_encryption(world.fsm.state)
    olga = Client(world, await world.login("olga"))
    for password, expected in ((f"{SECRET} x", 400), ("<hidden>", 400), (f"{SECRET},,bind", 403)):
        body = {"name": "other", **CIFS, "mount_options": f"password={password}"}
        status, error = await olga.send("POST", "/volumes/create", body)
        assert (status, SECRET in error["message"]) == (expected, False)


@pytest.mark.slow
async def test_hidden_values_of_a_release_can_be_sent_back(admin: Client, planted: dict[str, str]) -> None:
    values = (await admin.get("/helm/releases/chart"))["values"]
    assert values == {"password": "<hidden>"}
    body = {"chart": "it/nginx", "values": values}
    assert (await admin.send("PUT", "/helm/releases/chart", body))[0] == 200
    status, rendered = await admin.send("POST", "/helm/templates", {"name": "chart", **body})
    assert (status, "random-1" in str(rendered)) == (200, False)
    status, error = await admin.send("POST", "/helm/releases", {"name": "other", **body})
    assert (status, error["message"].partition(":")[0]) == (400, "values.password")


async def test_credentials_in_a_repository_url_are_used_but_not_shown(world: World, admin: Client) -> None:
    await admin.send("POST", "/helm/repositories", {"name": "it", "url": "https://ann:a%2Fb@charts.test/x"})
    await admin.send("POST", "/helm/charts/fetch", {"chart": "it/nginx"})
    ((repository, _, _),) = world.charts.asked
    assert (repository.url, repository.username, repository.password) == ("https://charts.test/x", "ann", "a/b")
    as_stored_earlier = {"labels": {"hivemind.helm": "repository", "url": URL}}
    assert (await admin.send("PUT", "/security/secrets/helm-repository.it", as_stored_earlier))[0] == 200
    assert not find_leaking_requests(
        {path: str(await admin.get(path)) for path in ("/helm/repositories", "/security/secrets")}, SECRET
    )


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ("password=a,,b,vers=3", "password=<hidden>,vers=3"),
        ("user=ann%a b,PASS=c", "user=ann%<hidden>,PASS=<hidden>"),
        ("name=ann,secret=AQ==", "name=ann,secret=<hidden>"),
        ("username=ann,sec=ntlmssp", "username=ann,sec=ntlmssp"),
    ],
)
def test_every_spelling_of_a_mount_password_is_hidden(options: str, shown: str) -> None:
    assert hide_passwords(options) == shown

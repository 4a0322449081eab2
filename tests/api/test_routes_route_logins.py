"""Tests login-protected app routes, and the API's part of such a login."""

import base64

import msgspec
import pytest

from api.http.errors import PermissionDenied
from consensus.commands import ChangeSettings, DeployApp
from consensus.log.feature_levels import compute_required_feature_level
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import HttpRoute
from consensus.model.route_login import RouteLogin
from runtime.proxy.login_rules import collect_logins
from runtime.proxy.login_tokens import compute_route_id, derive_login_signing_key, make_session_subject, sign
from tests.api.conftest import NOW_S, Client, World
from tests.api.test_delegation import make_key

PATH = "/auth/route-logins"
ROUTE = {"domain": "*.wiki.test", "path": "/admin", "login": {"groups": ["staff", "ops"]}}


def make_app(**changes):
    return {"name": "wiki", "image": "web", "ports": [{"container_port": 80}], "routes": [{**ROUTE, **changes}]}


@pytest.fixture
async def world():
    made = World()
    await made.found()
    await Client(made, await made.login()).send("PUT", "/config/domains.api", {"value": "hive.test"})
    return made


@pytest.fixture
async def vera(world, admin):
    assert (await admin.send("POST", "/groups", {"name": "staff", "members": ["vera"]}))[0] == 201
    assert (await admin.send("POST", "/deploy", make_app()))[0] == 201
    return Client(world, await world.login("vera"))


def make_ticket(world, url="https://www.wiki.test/admin?a=1", *, left_s=60, path="/admin", kind="ticket"):
    route_id = compute_route_id(HttpRoute(domain="*.wiki.test", path=path))
    fields = (
        f"{int(NOW_S + left_s)}.{'A' * 64}.{route_id}.{base64.urlsafe_b64encode(url.encode()).decode().rstrip('=')}"
    )
    return {"ticket": sign(derive_login_signing_key(world.deps.token_key()), kind, "", fields)}


async def test_a_member_gets_a_login_code_without_the_token(world, vera):
    status, answer = await vera.send("POST", PATH, make_ticket(world))
    assert status == 200, answer
    assert answer["url"].startswith(f"https://www.wiki.test/admin?a=1&hivemind_code={int(NOW_S) + 60}.{'A' * 64}.")
    assert make_session_subject(world.deps.replica.state.users["vera"]) in answer["url"]
    assert not any(part in answer["url"] for part in vera.headers["Authorization"].split("."))


async def test_other_users_and_api_keys_get_no_login_code(world, admin, vera):
    status, error = await admin.send("POST", PATH, make_ticket(world))
    assert (status, error["message"]) == (403, "admin is in no group that has access to www.wiki.test/admin")
    key, _ = await make_key(world, vera, "key")
    assert (await key.send("POST", PATH, make_ticket(world)))[0] == 403


async def test_a_user_without_required_2fa_gets_no_code_and_loses_the_session(world, vera):
    def find_members(state):
        route = HttpRoute(domain="wiki.test", login=RouteLogin(groups=("staff",)))
        return collect_logins(state, [route], key=b"", domain="hive.test").members["staff"]

    assert len(find_members(world.deps.replica.state)) == 1
    await world.propose(ChangeSettings(values={"auth.require_totp": True}))
    assert not find_members(world.deps.replica.state)
    assert (await vera.send("POST", PATH, make_ticket(world)))[0] == 403


async def test_only_a_valid_ticket_for_a_login_protected_route_is_accepted(world, vera):
    good = make_ticket(world)["ticket"]
    other = make_ticket(world, "https://example.org/")["ticket"]
    for body in (
        *({"ticket": text} for text in ("", "é", good[:-1], good + "\n", other[:-64] + good[-64:])),
        make_ticket(world, left_s=0),
        make_ticket(world, kind="code"),
        *(make_ticket(world, f"https://www.wiki.test{rest}") for rest in ("/admin#", "/admin\\..", "/a b", "@a.test/")),
    ):
        status, error = await vera.send("POST", PATH, body)
        assert (status, error["message"][:7]) == (400, "ticket:"), body
    for body in ({"ticket": other}, make_ticket(world, path="/")):
        assert (await vera.send("POST", PATH, body))[0] == 404


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"login": {}}, "login.groups"),
        ({"login": {"groups": ["a b"]}}, "login.groups[0]"),
        ({"login": {"groups": ["a\n"]}}, "login.groups[0]"),
        ({"login": {"groups": ["a", "a"]}}, "login.groups[1]"),
        ({"login": True}, "login"),
        ({"tls": "off"}, "login"),
        ({"keep_http": True}, "login"),
    ],
)
async def test_a_login_that_cannot_work_is_refused(admin, changes, field):
    status, error = await admin.send("POST", "/deploy", make_app(**changes))
    assert (status, f"routes[0].{field}: " in error["message"]) == (400, True), error


async def test_a_login_needs_the_domain_of_the_dashboard(admin):
    await admin.send("DELETE", "/config/domains.api")
    status, error = await admin.send("POST", "/deploy", make_app())
    assert (status, "domains.api" in error["message"]) == (409, True)


def test_older_nodes_never_get_a_route_whose_login_they_would_drop():
    def find_level(app):
        return compute_required_feature_level(DeployApp(spec=msgspec.convert(app, AppSpec)))

    assert (find_level(make_app(login=None)), find_level(make_app())) == (3, 4)


async def test_the_audit_log_records_who_logged_in_to_an_app_and_who_was_refused(world, admin, vera):
    for client in (vera, admin):
        await client.send("POST", PATH, make_ticket(world))
    await world.app.journal.flush()
    records = [record for _, record in sorted(world.fsm.state.audit.items()) if record.action == f"POST {PATH}"]
    assert [(each.user_id, each.target, each.outcome, each.login) for each in records] == [
        ("vera", "www.wiki.test/admin", "done", "password"),
        ("admin", "www.wiki.test/admin", PermissionDenied.code, "password"),
    ]

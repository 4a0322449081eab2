"""Tests single sign-on with an OpenID Connect provider."""

import ipaddress
import ssl
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec.structs import replace

from api.app import create_app
from api.auth.authenticator import Authenticator
from api.auth.pipeline_run_identity import find_owner_identity
from api.http.errors import AuthenticationFailed
from api.state_catch_up import StateCatchUp
from consensus import commands
from runtime.ssrf_protection import UserUrlGuard
from tests.api.conftest import NOW_S, Client, World
from tests.api.test_access import make_basic_auth_header
from tests.api.test_scopes import scoped
from tests.support.openid_provider import CLIENT_ID, CLIENT_SECRET, OpenIdProvider, run_provider

ANN = "ann@company"
MAPPINGS = [
    {"provider_group": "ops", "group": "operators"},
    {"provider_group": "shop", "tenant": "shop"},
    {"provider_group": "shop-leads", "tenant": "shop", "role": "operator"},
    {"provider_group": "staff"},
]


class Site:
    """A cluster with the login provider `company`."""

    def __init__(self, world: World, provider: OpenIdProvider) -> None:
        self.world, self.provider, self.anybody = world, provider, Client(world, {})
        self.admin = Client(world, make_basic_auth_header("admin", "admin-password"))
        self.spec = {
            "name": "company",
            "issuer": provider.url,
            "client_id": CLIENT_ID,
            "secret": "client",
            "dashboard_url": "https://hive.test/",
            "mappings": MAPPINGS,
        }

    async def change(self, **fields: Any) -> None:
        status, answer = await self.admin.send("PUT", "/login-providers/company", self.spec | fields)
        assert status == 200, answer

    async def start(self) -> dict[str, str]:
        """Return the body that finishes a new login."""
        status, flow = await self.anybody.send("POST", "/auth/sso/start", {"provider": "company"})
        assert status == 200, flow
        return {"provider": "company", "flow": flow["flow"], **self.provider.authorise(flow["authorization_url"])}

    async def finish(self, body: dict[str, str] | None = None) -> tuple[int, Any]:
        return await self.anybody.send("POST", "/auth/sso/finish", body or await self.start())

    async def log_in(self, **claims: Any) -> Client:
        self.provider.claims |= claims
        status, answer = await self.finish()
        assert status == 200, answer
        return Client(self.world, {"Authorization": f"Bearer {answer['token']}"})

    async def expect_refusal(self, text: str, body: dict[str, str] | None = None, *, status: int = 401) -> None:
        users = self.world.fsm.state.users
        found, error = await self.finish(body)
        assert (found, self.world.fsm.state.users) == (status, users), error
        assert text in error["message"]

    async def create_key(self, user: Client) -> Client:
        status, key = await user.send("POST", "/auth/api-keys", {"name": "ci", "role": "viewer"})
        assert status == 201, key
        return Client(self.world, {"Authorization": f"Bearer {key['key']}"})

    def list_places(self, user_id: str = ANN) -> list[str]:
        state = self.world.fsm.state
        groups = sorted(name for name, group in state.groups.items() if user_id in group.members)
        return groups + [f"{name}/{t.members[user_id]}" for name, t in state.tenants.items() if user_id in t.members]


async def get_status(client: Client, path: str = "/auth/me") -> int:
    return (await client.send("GET", path))[0]


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> World:
    # Reading the machine's certificates for each request would take most of the time.
    monkeypatch.setattr(ssl, "create_default_context", lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    made = World()
    made.app = create_app(replace(made.deps, urls=UserUrlGuard([ipaddress.ip_network("127.0.0.1/32")])))
    await made.found()
    return made


@pytest.fixture
async def site(world: World) -> Any:
    with run_provider(world.clock) as provider:
        made = Site(world, provider)
        for path, body in (
            ("/security/secrets/create", {"name": "client", "value": f"{CLIENT_SECRET}\n"}),
            ("/groups", {"name": "operators", "roles": ["operator"]}),
            ("/tenants", {"name": "shop", "namespaces": ["shop"]}),
            ("/login-providers", made.spec),
        ):
            status, answer = await made.admin.send("POST", path, body)
            assert status == 201, answer
        yield made


async def test_a_login_creates_a_user_with_the_mapped_groups_and_is_audited(site: Site) -> None:
    choice = {"name": "company", "display_name": "company", "redirect_url": "https://hive.test/sso/company"}
    assert await site.anybody.get("/auth/sso") == {"providers": [choice]}
    ann = await site.log_in(groups=["ops", "shop-leads", "shop", "operators", "other"])
    assert site.list_places() == ["operators", "shop/operator"]
    assert (await ann.send("POST", "/deploy", {"name": "web", "image": "x"}))[0] < 300
    assert await get_status(ann, "/users") == 403
    assert (await site.admin.get(f"/users/{ANN}"))["issuer"] == site.provider.url
    await site.world.app.journal.flush()
    records = [each for each in site.world.fsm.state.audit.values() if each.user_id == ANN]
    assert {each.action for each in records} == {"POST /auth/sso/finish", "POST /deploy", "GET /users"}
    assert {each.login for each in records} == {"provider:company"}
    assert (await ann.send("POST", "/auth/logout"))[0] == 200
    assert await get_status(ann) == 401


async def test_another_node_finishes_the_login_also_after_a_new_token_key(site: Site) -> None:
    body, world = await site.start(), site.world
    world.previous_token_key, world.token_key = world.token_key, bytes(32)
    world.app = create_app(world.app.dispatcher.services.deps)
    assert (await Client(world, {}).send("POST", "/auth/sso/finish", body))[0] == 200


@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ({"iss": "https://other.test"}, "its issuer is not"),
        ({"iss": "http://127.0.0.1"}, "its issuer is not"),
        ({"aud": "other"}, "its audience is not"),
        ({"aud": [CLIENT_ID, "other"]}, "authorized party"),
        ({"azp": "other"}, "authorized party"),
        ({"nonce": "other"}, "nonce belongs to another login"),
        ({"exp": NOW_S - 60}, "has expired"),
        ({"exp": float("nan")}, "has expired"),
        ({"exp": "never"}, "not numbers"),
        ({"iat": NOW_S + 61}, "not valid yet"),
        ({"nbf": NOW_S + 61}, "not valid yet"),
        ({"sub": ""}, "subject"),
        ({"sub": 1}, "ubject"),
        *(({name: None}, name) for name in ("iss", "sub", "aud", "exp", "iat", "nonce")),
        ({"groups": None, "_claim_names": {"groups": "src1"}}, "more groups than"),
    ],
)
async def test_invalid_claims_are_refused(site: Site, claims: dict[str, Any], expected: str) -> None:
    """OpenID Connect Core 1.0, section 3.1.3.7."""
    site.provider.claims |= claims
    await site.expect_refusal(expected)


async def test_several_audiences_and_a_small_clock_skew_are_accepted(site: Site) -> None:
    await site.log_in(aud=[CLIENT_ID, "project"], azp=CLIENT_ID, iat=NOW_S + 59, exp=NOW_S - 59)
    assert site.list_places() == ["operators"]


async def test_only_signatures_by_the_providers_current_keys_are_accepted(site: Site) -> None:
    """OpenID Connect Core 1.0, section 10.1.1."""
    provider = site.provider
    await site.log_in()
    withdrawn, provider.keys = provider.keys["first"], {"second": ec.generate_private_key(ec.SECP256R1())}
    await site.log_in()
    provider.sign = lambda claims: jwt.encode(claims, jwt.Key.load(provider.keys["second"], "ES256"))
    await site.log_in()
    for sign, expected in (
        (lambda claims: jwt.encode(claims, jwt.Key.load(withdrawn, "ES256"), headers={"kid": "first"}), "current keys"),
        (
            lambda claims: jwt.encode(claims, jwt.Key.load(withdrawn, "ES256"), headers={"kid": "second"}),
            "current keys",
        ),
        (lambda claims: jwt.encode(claims, None, "none"), "algorithms"),
        (lambda claims: jwt.encode(claims, jwt.Key.from_secret(CLIENT_SECRET * 3)), "algorithms"),
        (lambda claims: "no token", "ID token is refused"),
    ):
        provider.sign = sign
        await site.expect_refusal(expected)


async def test_a_callback_finishes_only_its_own_login_once_and_before_it_expires(site: Site) -> None:
    first, second = await site.start(), await site.start()
    await site.expect_refusal("state:", first | {"state": second["state"]})
    await site.expect_refusal("invalid_grant", first | {"code": second["code"]})
    await site.expect_refusal("iss:", first | {"iss": "https://other.test"})
    for flow in ("", "é", first["flow"][:-8], "A" * 8 + first["flow"][8:]):
        await site.expect_refusal("flow:", first | {"flow": flow})
    await site.admin.send("POST", "/login-providers", site.spec | {"name": "other", "issuer": "https://other.test"})
    await site.expect_refusal("another provider", first | {"provider": "other"})
    assert (await site.finish(first | {"iss": site.provider.url}))[0] == 200
    await site.expect_refusal("already completed", first)
    late = await site.start()
    site.world.clock.now_s += 600
    await site.expect_refusal("more than 10 minutes", late)


async def test_a_login_completed_at_two_nodes_at_once_succeeds_only_once(site: Site) -> None:
    person = {"issuer": site.provider.url, "subject": "1", "name": "ann", "provider_groups": ("ops",)}
    command = commands.RecordProviderLogin(**person, credentials_version=5, flow_id="f", flow_expires_at_s=NOW_S + 9)
    outcomes = [await site.world.propose(command) for _ in range(2)]
    assert [getattr(outcome, "code", None) for outcome in outcomes] == [None, "conflict"]


@pytest.mark.parametrize(
    ("metadata", "expected"),
    [
        ({"issuer": "https://other.test"}, "names the issuer 'https://other.test'"),
        ({"authorization_endpoint": "javascript:alert(1)"}, "authorization_endpoint: expected a URL"),
        ({"token_endpoint": "http://other.test/token"}, "token_endpoint: expected a URL that begins with https"),
        ({"jwks_uri": None}, "not as OpenID Connect requires"),
        ({"padding": "x" * 2**20}, "responded with more than"),
    ],
)
async def test_an_invalid_discovery_document_is_refused(site: Site, metadata: dict[str, Any], expected: str) -> None:
    site.provider.metadata = metadata
    status, error = await site.anybody.send("POST", "/auth/sso/start", {"provider": "company"})
    assert status == 409
    assert expected in error["message"]


async def test_a_provider_on_the_node_itself_must_be_an_allowed_target(site: Site) -> None:
    site.world.app = create_app(site.world.deps)
    status, error = await Client(site.world, {}).send("POST", "/auth/sso/start", {"provider": "company"})
    assert status == 409
    assert "allowed_targets" in error["message"]


async def test_a_provider_that_advertises_iss_must_send_it(site: Site) -> None:
    """RFC 9207, section 2.4."""
    site.provider.metadata = {"authorization_response_iss_parameter_supported": True}
    await site.expect_refusal("iss:")


async def test_the_client_authenticates_as_the_provider_asks(site: Site) -> None:
    site.provider.metadata = {"token_endpoint_auth_methods_supported": ["client_secret_post", "none"]}
    await site.log_in()
    site.provider.secret = None
    await site.expect_refusal("invalid_client", status=409)
    await site.change(secret="")
    await site.log_in()


async def test_claims_that_the_token_lacks_come_from_the_user_info_of_the_same_subject(site: Site) -> None:
    site.provider.user_info = {"groups": ["shop"], "preferred_username": "other"}
    await site.log_in(groups=None)
    assert site.list_places() == ["shop/viewer"]
    site.provider.user_info["sub"] = "2"
    await site.expect_refusal("another subject")


async def test_the_groups_claim_may_be_nested_a_single_value_or_a_verified_email(site: Site) -> None:
    for claim, claims in (
        ("realm.roles", {"realm": {"roles": ["ops", 1]}}),
        ("https://a.test/groups", {"https://a.test/groups": {"ops": {}}}),
        ("email", {"email": "ops", "email_verified": True}),
    ):
        await site.change(groups_claim=claim)
        assert site.list_places() == []
        await site.log_in(**claims)
        assert site.list_places() == ["operators"]
    site.provider.claims["email_verified"] = False
    status, error = await site.finish()
    assert (status, "has not marked as verified" in error["message"]) == (403, True)


@pytest.mark.parametrize(
    ("supported", "given", "is_asked"),
    [(None, {}, True), (["groups"], {}, True), (["email"], {}, False), (["email"], {"scopes": ["groups"]}, True)],
)
async def test_the_groups_scope_is_requested_only_if_the_provider_may_support_it(site, supported, given, is_asked):
    site.provider.metadata["scopes_supported"] = supported
    site.world.clock.now_s += 61
    await site.change(**given)
    _, flow = await site.anybody.send("POST", "/auth/sso/start", {"provider": "company"})
    assert ("groups" in flow["authorization_url"]) is is_asked


async def test_a_provider_without_a_signing_key_is_reported(site: Site, monkeypatch) -> None:
    answer = site.provider.answer
    monkeypatch.setattr(
        site.provider, "answer", lambda path, *more: (200, {}) if "jwks" in path else answer(path, *more)
    )
    await site.expect_refusal("publishes no signing key", status=409)


async def test_a_key_gets_the_role_that_its_user_has_by_a_group(site: Site) -> None:
    ann = await site.log_in(groups=["ops"])
    status, key = await ann.send("POST", "/auth/api-keys", {"name": "ci"})
    assert (status, key.get("role")) == (201, "operator"), key
    assert (await ann.send("GET", "/login-providers"))[1]["message"].endswith("has role operator")


async def test_users_are_identified_by_subject_only(site: Site) -> None:
    status, error = await site.admin.send(
        "POST", "/users", {"username": "bob@company", "password": "plough nectar violin"}
    )
    assert (status, "login provider" in error["message"]) == (400, True)
    # As a released version has allowed it.
    bob = replace(site.world.fsm.state.users["admin"], id="bob@company", username="bob@company")
    await site.world.propose(commands.CreateUser(user=bob))
    for subject, name, expected in (
        ("1", "ann", ANN),
        ("2", "ann@example.com", "ann-2@company"),
        ("1", "renamed", ANN),
        ("3", "admin", "admin@company"),
        ("4", "bob", "bob-2@company"),
        ("5", "<b>/李", "b@company"),
        ("6", "李", "user@company"),
    ):
        client = await site.log_in(sub=subject, preferred_username=name)
        assert (await client.get("/auth/me"))["user_id"] == expected


async def test_each_login_replaces_mapped_memberships_and_losing_one_ends_older_sessions(site: Site) -> None:
    first = await site.log_in(groups=["shop"])
    await site.admin.send("POST", "/groups", {"name": "by-hand", "members": [ANN]})
    second = await site.log_in(groups=["ops", "shop-leads"])
    assert (site.list_places(), await get_status(first)) == (["by-hand", "operators", "shop/operator"], 200)
    third = await site.log_in(groups=["ops", "shop"])
    assert (site.list_places(), await get_status(second)) == (["by-hand", "operators", "shop/viewer"], 401)
    key = await site.create_key(third)
    await site.log_in(groups=["staff"])
    assert (site.list_places(), await get_status(third), await get_status(key, "/nodes")) == (["by-hand"], 401, 403)


async def test_a_login_without_a_mapping_gets_no_user_or_is_suspended(site: Site) -> None:
    site.provider.claims["groups"] = ["guests"]
    await site.expect_refusal("your claim 'groups' has 'guests'", status=403)
    ann = await site.log_in(groups=["ops"])
    key = await site.create_key(ann)
    site.provider.claims["groups"] = []
    assert (await site.finish())[0] == 403
    assert (site.list_places(), await get_status(ann), await get_status(key)) == ([], 401, 401)
    await site.change(mappings=[{"provider_group": "*", "group": "operators"}])
    assert await get_status(key) == 401
    await site.log_in()
    assert await get_status(key, "/nodes") == 200


async def test_sessions_and_keys_expire_without_a_new_login(site: Site) -> None:
    ann = await site.log_in()
    key = await site.create_key(ann)
    site.world.clock.now_s += 12 * 3600
    assert (await get_status(ann), await get_status(key)) == (401, 200)
    site.world.clock.now_s = NOW_S + 30 * 86400
    status, error = await key.send("GET", "/nodes")
    assert status == 401
    assert error["message"] == (await site.admin.get(f"/users/{ANN}"))["lapse"]
    await site.log_in()
    assert await get_status(key) == 200


async def test_a_git_stack_deploys_only_while_its_owners_sso_login_is_valid(site: Site) -> None:
    body = {"name": "web", "namespace": "web", "repository_url": "https://git.test/web", "stack_config": {}}
    assert (await (await site.log_in()).send("POST", "/cicd/pipelines", body))[0] == 201

    def find_owner(now_s: float) -> str:
        (pipeline,) = site.world.fsm.state.pipelines.values()
        return find_owner_identity(site.world.fsm.state, pipeline, now_s).user_id

    assert find_owner(NOW_S + 29 * 86400) == ANN
    with pytest.raises(AuthenticationFailed, match="must log in again"):
        find_owner(NOW_S + 30 * 86400)
    await site.admin.send("DELETE", f"/users/{ANN}")
    await site.log_in(sub="another Ann")
    with pytest.raises(AuthenticationFailed, match="owner was deleted"):
        find_owner(NOW_S)


async def test_a_lagging_node_catches_up_before_it_refuses(site: Site) -> None:
    world, key = site.world, await site.create_key(await site.log_in())
    world.clock.now_s += 30 * 86400
    person = {"issuer": site.provider.url, "subject": "1", "name": "ann", "provider_groups": ("ops",)}
    login = commands.RecordProviderLogin(**person, credentials_version=5, flow_id="f", flow_expires_at_s=0)
    world.cluster.lag(lambda: world.propose(login))
    assert await get_status(key) == 200
    provider = world.fsm.state.login_providers["company"]
    for path, body in (("/auth/sso/start", {"provider": "company"}), ("/auth/sso/finish", await site.start())):
        await world.propose(commands.DeleteLoginProvider("company"))
        world.cluster.lag(lambda: world.propose(commands.CreateLoginProvider(provider)))
        assert (await site.anybody.send("POST", path, body))[0] == 200


async def test_provider_changes_take_effect_immediately(site: Site) -> None:
    ann = await site.log_in(groups=["ops", "shop"])
    key = await site.create_key(ann)
    await site.change(display_name="Acme")
    assert await get_status(ann) == 200
    await site.change(mappings=MAPPINGS[1:])
    assert (site.list_places(), await get_status(ann), await get_status(key)) == (["shop/viewer"], 401, 200)
    ann = await site.log_in()
    assert (await site.admin.send("DELETE", "/security/secrets/client"))[0] == 409
    assert (await site.admin.send("DELETE", "/login-providers/company"))[0] == 200
    assert (site.list_places(), await get_status(ann), await get_status(key)) == ([], 401, 401)
    await site.admin.send("POST", "/login-providers", site.spec)
    assert (await (await site.log_in()).get("/auth/me"))["user_id"] == ANN
    await site.change(issuer="https://other.test")
    assert (site.list_places(), await get_status(key)) == ([], 401)


async def test_a_user_of_a_provider_has_no_password_and_does_not_replace_the_local_admin(site: Site) -> None:
    ann = await site.log_in()
    assert await get_status(Client(site.world, make_basic_auth_header(ANN, ""))) == 401
    assert (await site.admin.send("PUT", f"/users/{ANN}/password", {"password": "plough nectar violin"}))[0] == 409
    assert (await site.admin.send("PUT", f"/users/{ANN}/role", {"role": "admin"}))[0] == 200
    status, error = await (await site.log_in()).send("PUT", "/users/admin/role", {"role": "viewer"})
    assert (status, error["message"]) == (409, "user 'admin' is the last admin")
    assert (await site.admin.send("DELETE", f"/users/{ANN}"))[0] == 200
    assert not site.world.fsm.state.provider_users
    await site.log_in()
    assert await get_status(ann) == 401


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"issuer": "http://id.test"}, "issuer: expected a URL that begins with https://"),
        ({"issuer": "http://127.0.0.1.id.test"}, "issuer: expected a URL that begins with https://"),
        ({"dashboard_url": "https://hive.test/#x"}, "dashboard_url: expected a URL without a query"),
        ({"secret": "none"}, "secret: there is no secret 'none'"),
        ({"scopes": ["a b"]}, "scopes[0]: expected one scope"),
        ({"session_lifetime": "2d"}, "session_lifetime: expected a duration from 1m to 1d"),
        ({"mappings": [{"provider_group": "a", "group": "none"}]}, "mappings[0].group: there is no group"),
        ({"mappings": [{"provider_group": "a", "tenant": "none"}]}, "mappings[0].tenant: there is no tenant"),
        ({"mappings": [{"provider_group": "a", "role": "operator"}]}, "mappings[0].role: expected only with"),
    ],
)
async def test_invalid_providers_are_refused(site: Site, fields: dict[str, Any], expected: str) -> None:
    status, error = await site.admin.send("PUT", "/login-providers/company", site.spec | fields)
    assert status == 400
    assert expected in error["message"]


async def test_only_admins_with_permanent_credentials_can_change_providers(site: Site) -> None:
    clerk = await scoped(site.world, ("*", "login-providers", "*"), name="clerk")
    _, key = await site.admin.send("POST", "/auth/api-keys", {"name": "brief", "expires_in": "1h"})
    other = site.spec | {"name": "other", "issuer": "https://other.test"}
    for client in (clerk, Client(site.world, {"Authorization": f"Bearer {key['key']}"})):
        assert (await client.send("POST", "/login-providers", other))[0] == 403
        assert (await client.send("PUT", "/login-providers/company", site.spec))[0] == 403
    assert (await site.admin.send("POST", "/login-providers", site.spec | {"name": "twin"}))[0] == 409


async def test_a_provider_is_refused_while_older_nodes_may_be_in_the_cluster() -> None:
    world = World()
    await world.found(feature_level=3)
    spec = {"name": "a", "issuer": "https://id.test", "client_id": "a", "dashboard_url": "https://hive.test"}
    status, error = await Client(world, await world.login()).send("POST", "/login-providers", spec)
    assert status == 409
    assert "level 4" in error["message"]


async def test_a_lagging_node_learns_of_new_groups_before_it_refuses(site: Site) -> None:
    ann = await site.log_in(groups=["staff"])
    assert await get_status(ann, "/apps") == 403
    person = {"issuer": site.provider.url, "subject": "1", "name": "ann", "provider_groups": ("ops", "staff")}
    login = commands.RecordProviderLogin(**person, credentials_version=5, flow_id="f", flow_expires_at_s=0)
    site.world.cluster.lag(lambda: site.world.propose(login))
    assert await get_status(ann, "/apps") == 200


async def test_a_suspension_ends_the_operations_begun_with_an_api_key(site: Site) -> None:
    """Transfers ask `is_revoked` for each piece, and the state machine asks again for the final command."""
    world, key = site.world, await site.create_key(await site.log_in())
    authenticator = Authenticator(world.deps, world.app.journal, StateCatchUp(world.deps))
    identity = await authenticator.identify(key.headers["Authorization"], "127.0.0.1")
    assert not identity.is_revoked(world.fsm.state)
    await site.change(mappings=MAPPINGS[1:])
    assert identity.is_revoked(world.fsm.state)
    await site.log_in(groups=["staff"])
    assert not identity.is_revoked(world.fsm.state)


@pytest.mark.parametrize(
    ("kind", "body", "kept"),
    [
        ("tenants", {"name": "shop", "namespaces": ["other"]}, "operators"),
        ("groups", {"name": "operators", "roles": ["admin"]}, "shop/operator"),
    ],
)
async def test_a_mapping_does_not_apply_to_a_recreated_group_or_tenant_of_the_same_name(
    site: Site, kind: str, body: dict[str, Any], kept: str
) -> None:
    await site.log_in(groups=["ops", "shop-leads"])
    assert (await site.admin.send("DELETE", f"/{kind}/{body['name']}"))[0] == 200
    assert (await site.admin.send("POST", f"/{kind}", body))[0] == 201
    await site.log_in()
    assert site.list_places() == [kept]
    assert not list(site.world.fsm.state.login_providers["company"].problems())

"""Tests the translation of Traefik middlewares. `test_traefik_middlewares_compared.py` checks their effect."""

import msgspec
import pytest

from api.deploy_engine.model.secret_substitution import replace_and_mount_secret_values, warn_of_exposed_secrets
from api.formats.compose.loader.loading import Project
from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from consensus.log.feature_levels import ROUTE_RULES
from consensus.model.rate_limit import RateLimit
from hivemind.deploying.service_selection import select_services
from tests.api.conftest import Client
from tests.api.traefik_files import CASES, MIDDLEWARES, OFFICE, PORT, compose, define, describe, secure, translate

SSO = define("sso", forwardauth_address="http://sso")
WELL_KNOWN = define(replacepathregex_regex="^/.well-known/caldav", replacepathregex_replacement="/dav/")


def translate_middlewares(middlewares, labels):
    result = translate(compose(secure("r", middlewares=middlewares) | labels))
    assert not result.refusals
    return result.apps["one"].routes, [note.message for note in result.notes if "labels" in note.place]


@pytest.mark.parametrize(
    ("middlewares", "labels", "reason"),
    [
        ("m", define(replacepathregex_regex=r"^/\pL", replacepathregex_replacement="/"), "expected characters"),
        ("m", define(replacepathregex_regex="^/it's", replacepathregex_replacement="/"), "without spaces, quotes"),
        ("m", define(addprefix_prefix=""), "expected a path"),
        ("m", define(addprefix_prefix="/a", addprefix_other="x"), "`addprefix.other` of middleware 'm' is not"),
        ("m", define(headers_customrequestheaders_X__User="a\nb"), "without control characters"),
        ("m", define(ipallowlist_sourcerange=OFFICE, ipallowlist_ipstrategy_depth="1"), "is not supported"),
        ("m", define(ipallowlist_rejectstatuscode="404"), "has no `sourceRange`"),
        ("m", define(basicauth_usersfile="/users"), "is not supported"),
        ("m", define(plugin_bouncer_enabled="true"), "is not supported"),
        ("m,login", define(headers_customrequestheaders_Authorization="Basic eDp5"), "name it before `headers`"),
        ("admin,sso", SSO, "name it before `headers`"),
        ("confine,sso", SSO, "name it before those that rewrite it"),
        ("strip,hide", {}, "name it before the middlewares that change the path"),
        ("m", define(**{f"headers_customrequestheaders_A{i}": "1" for i in range(101)}), "at most 100 headers"),
        (",".join(["confine"] * 17), {}, "at most 16 rewrites"),
        ("", {"traefik.http.services.s.loadbalancer.server.url": "http://other"}, "of its service is not supported"),
        ("", {"traefik.http.services.s.middlewares": "sso@file"}, "is not in this file"),
    ],
)
def test_an_unsupported_middleware_that_may_restrict_access_withholds_the_route(middlewares, labels, reason):
    routes, (note,) = translate_middlewares(middlewares, labels)
    assert (routes, note.startswith("no route: ")) == ([], True)
    assert reason in note


@pytest.mark.parametrize(
    ("middlewares", "labels"),
    [
        ("m", define(headers_accesscontrolalloworiginlistregex=".*")),
        ("m", define(headers_accesscontrolmaxage="long")),
        ("m", define(headers_contentsecuritypolicy="script-src $$NONCE")),
        ("m", define(headers_customresponseheaders_Content__Length="1")),
        ("m", define(headers_customrequestheaders_Connection="upgrade")),
        ("m", define(headers_customrequestheaders_X__Forwarded__For="$$proxy_add_x_forwarded_for")),
        ("m", define(headers_accesscontrolalloworiginlist="https://b.test," * 101)),
        ("m", define(headers_sslredirect="true")),
        ("safe,m", define(headers_accesscontrolalloworiginlist="*")),
        ("m", define(ratelimit_average="many")),
        ("m", define(ratelimit_average="1", ratelimit_period="soon")),
        ("m", define(ratelimit_average="1", ratelimit_sourcecriterion_requestheadername="X-Key")),
        ("slow,m", define(ratelimit_average="1")),
        ("m", define(buffering_maxresponsebodybytes="1")),
        ("m", define(redirectscheme_scheme="https", redirectscheme_port="8443")),
        ("m", define(ipallowlist_sourcerange=OFFICE, ipallowlist_rejectstatuscode="404")),
        ("m", define(basicauth_users="ann:x", basicauth_realm="staff")),
        ("m", define(stripprefixregex_regex=r"/\pL")),
        ("m", define(retry_attempts="3")),
        ("m,sso", WELL_KNOWN | SSO),
        ("", {"traefik.http.services.s.loadbalancer.passhostheader": "false"}),
    ],
)
def test_other_unsupported_middlewares_get_a_warning(middlewares, labels):
    (route,), (note,) = translate_middlewares(middlewares, labels)
    assert (note.startswith("ignored: "), route.rewrites) == (True, ())


def test_a_rate_limit_has_the_defaults_of_traefik():
    assert translate_middlewares("m", define(ratelimit_average="5"))[0][0].rate_limit == RateLimit(
        requests=5, period="1s", burst=1
    )
    assert translate_middlewares("m", define(ratelimit_burst="5"))[0][0].rate_limit is None


async def test_during_an_upgrade_new_settings_are_ignored_or_withhold_their_route(make_world):
    world = make_world()
    await world.found(feature_level=ROUTE_RULES - 1)
    names = ("safe", "slow", "m", "confine", "fixed", "mask", "hide", "admin")
    labels = WELL_KNOWN | {f"traefik.http.middlewares.{name}": value for name, value in MIDDLEWARES.items()}
    for name in names:
        labels |= secure(name, f"Host(`{name}.test`)", middlewares=name)
    body = {"compose": {"services": {"web": {"image": "web", "labels": labels, "expose": [str(PORT)]}}}}
    status, answer = await Client(world, await world.login()).send("PUT", "/stacks/s", body)
    assert status == 200, answer
    (app,) = world.fsm.state.apps.values()
    assert sorted(route.domain for route in app.spec.routes) == ["m.test", "safe.test", "slow.test"]
    for name in names:
        assert any(f"routers.{name}:" in each and "when all nodes are upgraded" in each for each in answer["warnings"])


def test_a_decrypted_value_in_a_header_is_reported_and_stays_hidden_elsewhere():
    services = compose(secure("r", middlewares="m") | define(headers_customrequestheaders_X__Key="long-token"))
    services["one"]["environment"] = {"KEY": "long-token"}
    result = replace_and_mount_secret_values(translate(services), [("DECRYPTED_KEY", "long-token")])
    assert result.apps["one"].env == {"KEY": "$(HIVEMIND_SECRET_DECRYPTED_KEY)"}
    (note,) = warn_of_exposed_secrets(result.apps["one"], {"HIVEMIND_SECRET_DECRYPTED_KEY": "long-token"})
    assert "one: routes: shows the secret variable DECRYPTED_KEY" in str(note)


def select(services, name):
    project = Project(name="s", document={"services": services})
    return select_services(project, [name], with_needed=False).document_for_deploy


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("service", ["one", "two"])
def test_a_service_that_is_deployed_alone_gets_the_same_routes(name, service):
    services, routes = CASES[name]
    result = translate_project(msgspec.convert(select(services, service), ComposeProject), "s")
    assert describe(result) == (routes and [each for each in routes if each.startswith(service)])
    assert list(result.apps) == [service]
    if routes is not None:
        assert result.secrets.keys() == {route.basic_auth for route in result.apps[service].routes} - {None}


def test_the_variables_of_unselected_services_are_not_sent():
    services = {
        name: {**service, "environment": {"TOKEN": "hidden"}} for name, service in compose({}, secure("r")).items()
    }
    assert "hidden" not in str(select(services, "one")["x-hivemind-unselected"])

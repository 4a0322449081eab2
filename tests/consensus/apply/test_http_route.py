"""Tests HTTP route ownership: a domain and path belongs to one app, and a domain to one tenant."""

from typing import Any

from msgspec.structs import replace

from consensus import commands as c
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.app_spec import Port
from consensus.model.deployment import Change
from consensus.model.http_route import HttpRoute
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.tenant import Tenant
from consensus.outcomes import AnyOutcome, Refusal
from tests.consensus.making import Feed, facts, spec

DOMAIN = "shop.example"
SEALED = SealedValue(sealed=b"value", data_key=DataKey(id="k", key_sealed=b"key", created_at_s=1.0))


def cluster() -> Feed:
    feed = Feed()
    feed.accepted(c.AddNode("n1", facts()))
    return feed


def make_deploy_command(
    name: str, path: str = "/", domain: str = DOMAIN, namespace: str = "default", **route: Any
) -> c.DeployApp:
    routes = [HttpRoute(domain=domain, path=path, **route)]
    return c.DeployApp(spec(name, namespace=namespace, ports=[Port(80)], routes=routes))


def get_refusal_message(outcome: AnyOutcome) -> str:
    assert isinstance(outcome, Refusal), outcome
    return outcome.message


def test_apps_share_a_domain_by_paths() -> None:
    feed = cluster()
    feed.accepted(make_deploy_command("web"), make_deploy_command("api", "/api"))
    assert (
        get_refusal_message(feed(make_deploy_command("new", "/api/")))
        == "routes[0]: shop.example/api already belongs to app 'api'"
    )
    feed.accepted(c.DeleteApp("api"), make_deploy_command("new", "/api"))
    assert set(feed.state.apps_by_domain[DOMAIN]) == {"web", "new"}


def test_the_ports_of_domains_are_not_published() -> None:
    feed = cluster()
    feed.accepted(c.DeployApp(spec("old", ports=[Port(80, 80)])), make_deploy_command("web"))
    refusal = "every node serves domains on port 443"
    assert refusal in get_refusal_message(feed(c.DeployApp(spec("new", ports=[Port(80, 8080), Port(443, 443)]))))
    own = replace(make_deploy_command("own", "/own").spec, ports=[Port(80, 443)])
    assert refusal in get_refusal_message(feed(c.DeployApp(own)))
    # An app that was there before the first domain can still be updated.
    both = replace(make_deploy_command("old", "/old").spec, ports=[Port(80, 80)])
    assert "port 80;" in get_refusal_message(feed(c.CreateDeployment("old", Change(spec=both), execute=True)))
    updated = spec("old", ports=[Port(80, 80)], env={"A": "1"})
    feed.accepted(c.CreateDeployment("old", Change(spec=updated), execute=True))


def test_a_change_of_routes_replaces_no_replicas() -> None:
    feed = cluster()
    feed.accepted(make_deploy_command("web"), make_deploy_command("api", "/api"))
    tasks = set(feed.state.tasks)
    taken = make_deploy_command("web", "/api").spec
    assert "already belongs to app 'api'" in get_refusal_message(
        feed(c.CreateDeployment("web", Change(spec=taken), execute=True))
    )
    moved = make_deploy_command("web", domain="www.example").spec
    feed.accepted(c.CreateDeployment("web", Change(spec=moved), execute=True))
    assert feed.state.apps["web"].spec.domains == {"www.example"}
    assert set(feed.state.tasks) == tasks


def test_a_domain_belongs_to_the_tenant_that_has_it_first() -> None:
    feed = cluster()
    for name in ("red", "blue"):
        row = Tenant(id=name, name=name, owner_id="u1", namespaces=[name], created_at_s=1.0, updated_at_s=1.0)
        feed.accepted(c.CreateTenant(row))
    feed.accepted(
        make_deploy_command("web", domain="*.example", namespace="red"),
        make_deploy_command("www", domain="www.red.example"),
    )
    refusal = "routes[0].domain: shop.example belongs to another tenant"
    assert get_refusal_message(feed(make_deploy_command("shop", namespace="blue"))) == refusal
    assert get_refusal_message(feed(make_deploy_command("shop"))) == refusal
    feed.accepted(
        make_deploy_command("shop", namespace="red"),
        make_deploy_command("api", domain="api.red.example", namespace="blue"),
    )


def test_a_basic_auth_secret_must_exist_and_cannot_be_deleted() -> None:
    feed = cluster()
    refusal = "routes[0].basic_auth: secret 'staff' does not exist in namespace 'red'"
    assert get_refusal_message(feed(make_deploy_command("web", namespace="red", basic_auth="staff"))) == refusal
    for namespace in ("default", "red"):
        row = Secret(
            name="staff", namespace=namespace, created_at_s=1.0, created_by="u", updated_at_s=1.0, updated_by="u"
        )
        feed.accepted(c.CreateSecret(row, SEALED))
    feed.accepted(make_deploy_command("web", namespace="red", basic_auth="staff"))
    stored = feed.state.apps["red/web"].spec
    assert stored.routes[0].basic_auth == "red/staff"
    assert to_user_facing_spec(feed.state, stored).routes[0].basic_auth == "staff"
    assert get_refusal_message(feed(c.DeleteSecret("red/staff"))) == "secret 'red/staff' is used by red/web"
    feed.accepted(c.DeleteSecret("staff"))

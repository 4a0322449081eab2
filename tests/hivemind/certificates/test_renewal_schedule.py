"""Tests when the leader orders, renews and deletes certificates, and when it warns about expiry."""

from itertools import product
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.alert import Severity
from consensus.model.app_spec import Port
from consensus.model.certificate import AcmeAccount, Certificate, IssuedCertificate, Source
from consensus.model.domain_settings import LETS_ENCRYPT, DomainSettings
from consensus.model.http_route import HttpRoute
from consensus.model.secret import DataKey
from consensus.outcomes import Refusal
from hivemind.certificates.public_names import is_public_domain
from hivemind.certificates.renewal_schedule import choose_issuer, plan_certificates
from tests.consensus.making import Feed, spec
from tests.hivemind.certificates.simulated_ca import STAGING, make_chain

DAY_S = 86_400.0
NOW_S = 100 * DAY_S
KEY = DataKey(id="k", key_sealed=b"", created_at_s=1.0)


def make_issued_certificate(domain: str = "a.dev", *, since: float = 0, days: float = 90) -> IssuedCertificate:
    """Valid from `since` days before NOW_S, for `days`."""
    begin_s = NOW_S - since * DAY_S
    return IssuedCertificate(
        chain="", domains=(domain,), key=b"", data_key="k", not_before_s=begin_s, not_after_s=begin_s + days * DAY_S,
        issuer="ca",
    )  # fmt: skip


@pytest.fixture
def feed() -> Feed:
    feed = Feed()
    feed.add_nodes(1)
    return feed


def deploy_with_domains(feed: Feed, *domains: str, **of_route: Any) -> None:
    routes = [HttpRoute(domain=domain, **of_route) for domain in domains]
    feed.accepted(c.DeployApp(spec(ports=[Port(80)], routes=routes)))


def record_issued_certificate(feed: Feed, domain: str = "a.dev", source: Source = "acme", **of_issued: float) -> None:
    if domain not in feed.state.certificates:
        feed.accepted(c.RequestCertificate(domain, "default", source))
    feed.accepted(c.IssueCertificate(domain, source, make_issued_certificate(domain, **of_issued), KEY))


def test_each_domain_gets_one_certificate_renewed_after_two_thirds_of_its_lifetime(feed: Feed) -> None:
    deploy_with_domains(feed, "a.dev", "b.test")
    requests = plan_certificates(feed.state, NOW_S).commands
    assert requests == [
        c.RequestCertificate("a.dev", "default", "acme"),
        c.RequestCertificate("b.test", "default", "cluster"),
    ]
    feed.accepted(*requests)
    todo = plan_certificates(feed.state, NOW_S)
    assert (todo.commands, todo.due) == ([], ["a.dev", "b.test"])
    record_issued_certificate(feed, since=0)
    record_issued_certificate(feed, "b.test", "cluster", since=61)
    todo = plan_certificates(feed.state, NOW_S)
    assert (todo.due, todo.next_s) == (["b.test"], NOW_S + 14 * DAY_S)
    record_issued_certificate(feed, "b.test", "cluster")
    todo = plan_certificates(feed.state, NOW_S)
    assert (todo.due, todo.next_s) == ([], NOW_S + 60 * DAY_S)


def test_a_failure_is_retried_after_its_backoff_or_a_settings_change(feed: Feed) -> None:
    deploy_with_domains(feed, "a.dev")
    feed.accepted(*plan_certificates(feed.state, NOW_S).commands)
    feed(c.ReportOrder("a.dev", failure="no address", retry_at_s=NOW_S + 60), time_s=NOW_S)
    todo = plan_certificates(feed.state, NOW_S)
    assert (todo.due, todo.next_s, todo.commands) == ([], NOW_S + 60, [])
    assert plan_certificates(feed.state, NOW_S + 60).due == ["a.dev"]
    feed(c.ChangeSettings({"domains.email": "a@b.dev"}), time_s=NOW_S + 1)
    assert plan_certificates(feed.state, NOW_S + 2).due == ["a.dev"]

    feed(c.ReportOrder("a.dev", failure="no address", retry_at_s=NOW_S + 600), time_s=NOW_S + 3)
    (alert,) = plan_certificates(feed.state, NOW_S + 4).commands
    assert isinstance(alert, c.RaiseAlert)
    assert alert.alert.message == "a.dev has no certificate: no address"
    feed.accepted(alert)
    assert plan_certificates(feed.state, NOW_S + 4).commands == []
    record_issued_certificate(feed)
    assert plan_certificates(feed.state, NOW_S).commands == [c.ResolveAlert("certificate-problem.a.dev")]


@pytest.mark.parametrize(
    ("command", "is_due"),
    [
        (c.UnsetSetting("domains.email"), True),
        (c.ChangeSettings({"domains.email": None}), True),
        (c.SetSetting("domains.email", "a@b.dev"), False),
        (c.SetSetting("domains.trusted_proxies", "10.0.0.0/8"), False),
    ],
)
def test_only_settings_that_affect_orders_reset_the_backoff(feed: Feed, command: Any, is_due: bool) -> None:
    deploy_with_domains(feed, "a.dev")
    feed.accepted(c.SetSetting("domains.email", "a@b.dev"), *plan_certificates(feed.state, NOW_S).commands)
    feed(c.ReportOrder("a.dev", failure="no address", retry_at_s=NOW_S + 600), time_s=NOW_S)
    feed(command, time_s=NOW_S + 1)
    assert bool(plan_certificates(feed.state, NOW_S + 2).due) is is_due


def test_during_an_upgrade_a_setting_changes_no_certificate_and_still_resets_its_backoff() -> None:
    feed = Feed(level=3)
    feed.add_nodes(1, feature_level=3)
    deploy_with_domains(feed, "a.dev")
    feed.accepted(*plan_certificates(feed.state, NOW_S).commands)
    feed(c.ReportOrder("a.dev", failure="no address", retry_at_s=NOW_S + 600), time_s=NOW_S)
    before = feed.state.certificates["a.dev"]
    feed(c.SetSetting("domains.email", "a@b.dev"), time_s=NOW_S + 1)
    assert (feed.state.certificates["a.dev"], plan_certificates(feed.state, NOW_S + 2).due) == (before, ["a.dev"])
    assert b"directory" not in msgspec.msgpack.encode(before)


OWN, OTHER = "https://ca.test/directory", "https://other.test/directory"
ISSUERS = {LETS_ENCRYPT: "Let's Encrypt", STAGING: "(STAGING) Let's Encrypt", OWN: "Own", OTHER: "Other"}


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "stored by a release"])
@pytest.mark.parametrize(("first", "second"), list(product(ISSUERS, repeat=2)))
def test_changing_the_acme_server_replaces_certificates_once_unless_it_is_staging(
    feed: Feed, first: str, second: str, is_recorded: bool
) -> None:
    def obtain(directory: str, recorded: str) -> None:
        account = AcmeAccount(directory=directory, url="u", key=b"", data_key="k")
        certificate = replace(make_issued_certificate(), chain=make_chain(ISSUERS[directory]))
        feed.accepted(
            c.RecordAcmeAccount(account, KEY), c.IssueCertificate("a.dev", "acme", certificate, KEY, recorded)
        )

    def choose(directory: str) -> None:
        feed.accepted(c.ChangeSettings({"domains.acme_directory": None if directory == LETS_ENCRYPT else directory}))

    deploy_with_domains(feed, "a.dev")
    choose(first)
    feed.accepted(*plan_certificates(feed.state, NOW_S).commands)
    obtain(first, first if is_recorded else "")
    assert plan_certificates(feed.state, NOW_S).due == []
    choose(second)
    assert bool(plan_certificates(feed.state, NOW_S).due) is (second not in (first, STAGING))
    obtain(second, second if is_recorded else "")
    assert plan_certificates(feed.state, NOW_S).due == []


def test_public_ip_addresses_use_lets_encrypt_only_with_the_short_lived_profile() -> None:
    short_lived = DomainSettings(acme_profile="shortlived")
    assert [choose_issuer(name, short_lived) for name in ("9.9.9.9", "10.0.0.1")] == ["acme", "cluster"]
    assert choose_issuer("9.9.9.9", DomainSettings(acme_profile="tlsserver")) == "cluster"


def test_unused_certificates_are_kept_until_they_expire(feed: Feed) -> None:
    deploy_with_domains(feed, "a.dev", "b.dev")
    record_issued_certificate(feed, since=80)
    feed.accepted(c.RequestCertificate("b.dev", "default", "acme"))
    refusal = feed(c.DeleteCertificate("a.dev"))
    assert isinstance(refusal, Refusal)
    assert refusal.message == "certificate 'a.dev' is used by web"
    feed.accepted(c.DeleteApp("web"))
    todo = plan_certificates(feed.state, NOW_S)
    assert (todo.commands, todo.due) == ([c.DeleteCertificate("b.dev")], [])
    assert plan_certificates(feed.state, NOW_S + 10 * DAY_S).commands == [
        c.DeleteCertificate("a.dev"),
        c.DeleteCertificate("b.dev"),
    ]


def test_custom_certificates_replace_the_cluster_ones_and_warn_before_expiry(feed: Feed) -> None:
    deploy_with_domains(feed, "a.dev")
    record_issued_certificate(feed)
    row = Certificate(name="own", issued=make_issued_certificate("*.dev", since=70), created_at_s=1, updated_at_s=1)
    feed.accepted(c.CreateCertificate(row, KEY))
    assert plan_certificates(feed.state, NOW_S).due == []
    (alert,) = plan_certificates(feed.state, NOW_S + 7 * DAY_S).commands
    assert isinstance(alert, c.RaiseAlert)
    assert alert.alert.severity is Severity.WARNING
    assert "`hivemind certificate update own -n default CERTIFICATE KEY` replaces it" in alert.alert.message
    # Only a route that names it keeps it.
    feed.accepted(c.DeleteCertificate("own"), c.CreateCertificate(row, KEY), c.DeleteApp("web"))
    deploy_with_domains(feed, "a.dev", tls="own")
    assert isinstance(feed(c.DeleteCertificate("own")), Refusal)


def test_names_eligible_for_a_public_ca_are_recognized() -> None:
    public = ("shop.dev", "*.shop.dev", "example.dev", "xn--mller-kva.de", "shop.co.uk")
    others = ("localhost", "web", "shop.test", "shop.example.com", "a.local", "*.corp.internal", "10.0.0.1", "::1")
    assert [name for name in (*public, *others) if is_public_domain(name)] == list(public)


def test_a_certificate_that_begins_in_the_future_is_renewed_at_once(feed: Feed) -> None:
    deploy_with_domains(feed, "b.test")
    record_issued_certificate(feed, "b.test", "cluster", since=-365)
    assert plan_certificates(feed.state, NOW_S).due == ["b.test"]


def test_a_rehearsal_orders_no_certificate_from_an_acme_server() -> None:
    feed = Feed(rehearsal=True)
    deploy_with_domains(feed, "new.dev", "expiring.dev", "b.test")
    feed.accepted(*plan_certificates(feed.state, NOW_S).commands)
    record_issued_certificate(feed, "expiring.dev", since=89)
    assert plan_certificates(feed.state, NOW_S).due == ["b.test"]

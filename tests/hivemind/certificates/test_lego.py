"""Tests DNS challenges with real servers: lego sets records in Knot, and Pebble validates them."""

import re
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus

import psutil
import pytest
import structlog
import trio
from hypothesis import given
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.setting import get_setting_definitions
from consensus.outcomes import Refusal
from hivemind.certificates import dns_lookups
from hivemind.certificates.acme import AcmeError
from hivemind.certificates.dns_lookups import DnsLookups
from hivemind.certificates.lego import executable
from hivemind.certificates.lego.env_variables import list_allowed_variables, parse_variables, redact_variable_values
from tests.hivemind.certificates.world import World
from tests.support.addresses import refusing_server
from tests.support.knot import TSIG_SECRET, Knot, knot
from tests.support.pebble import Pebble, pebble

WILDCARD = "*.example.com"
ZONE = """
_acme-challenge.delegated CNAME proofs
*.aliased CNAME elsewhere.example.net.
shop A 127.0.0.1
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Knot, Pebble]]:
    folder = tmp_path_factory.mktemp("lego")
    with (
        knot(folder / "knot", ZONE) as names,
        refusing_server() as closed,
        pebble(folder / "pebble", dns=names.dns, http_port=int(closed.rpartition(":")[2])) as server,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setattr(dns_lookups, "PORT", names.port)
        yield names, server


def make_world(servers: tuple[Knot, Pebble], variables: str | None = None, provider: str = "rfc2136") -> World:
    names, server = servers
    world = World()
    world.stored["dns"] = names.variables if variables is None else variables
    world.use(server, dns_provider=provider, dns_provider_secret="dns", dns_resolvers=names.dns)
    return world


def read_public(process: psutil.Process) -> str:
    """Its command line, and the files in its folder."""
    files = [path for path in Path(process.cwd()).rglob("*") if path.is_file() and not path.is_symlink()]
    return " ".join([*process.cmdline(), *(path.read_text() for path in files)])


def find_running() -> list[psutil.Process]:
    return [child for child in psutil.Process().children() if child.name() == "lego"]


@pytest.mark.lego
@pytest.mark.pebble
async def test_wildcards_get_certificates_and_their_records_are_removed(servers: Any, monkeypatch: Any) -> None:
    names, wait, seen = servers[0], DnsLookups.wait_for_txt_propagation, []

    async def look_at_lego(self: DnsLookups, name: str, value: str) -> None:
        await wait(self, name, value)
        (lego,) = find_running()
        public = read_public(lego)
        assert (TSIG_SECRET in public, "PRIVATE KEY" in public, lego.uids().effective == 0) == (False, False, False)
        assert "OF_THE_DAEMON" not in lego.environ()
        assert names.find(name) == [f'"{value}"']
        seen.append((name, Path(lego.cwd())))

    monkeypatch.setattr(DnsLookups, "wait_for_txt_propagation", look_at_lego)
    monkeypatch.setenv("OF_THE_DAEMON", "secret")
    world, domains = make_world(servers), (WILDCARD, "example.com", "*.delegated.example.com", "*.aliased.example.com")
    world.deploy(*domains)
    with structlog.testing.capture_logs() as logs:
        await world.lead_until(lambda: all(world.has(each)() or world.failure(each)() for each in domains), seconds=180)
    assert [world.failure(each)() for each in domains] == [""] * 4
    assert [world.row(each).issued.domains for each in domains] == [(each,) for each in domains]  # type: ignore[union-attr]
    expected = {"_acme-challenge.example.com.", "proofs.example.com.", "_acme-challenge.aliased.example.com."}
    assert {name for name, _ in seen} == expected
    assert [(names.find(name), folder.exists()) for name, folder in seen] == [([], False)] * 4
    assert (find_running(), TSIG_SECRET in str(logs), "dns_record_stays" in str(logs)) == ([], False, False)


@pytest.mark.lego
@pytest.mark.pebble
async def test_a_stopping_leader_removes_its_record_and_the_next_leader_continues(
    servers: Any, monkeypatch: Any
) -> None:
    world = make_world(servers)
    world.deploy(WILDCARD)
    with monkeypatch.context() as patch, trio.CancelScope() as leading:

        async def stop(self: DnsLookups, name: str, value: str) -> None:
            leading.cancel()
            await trio.sleep_forever()

        patch.setattr(DnsLookups, "wait_for_txt_propagation", stop)
        await world.lead_until(world.failure(WILDCARD))
    assert (world.failure(WILDCARD)(), find_running(), servers[0].find("_acme-challenge.example.com")) == ("", [], [])
    await world.lead_until(world.has(WILDCARD))


@pytest.mark.lego
@pytest.mark.pebble
@pytest.mark.parametrize(
    ("provider", "variables", "reason"),
    [
        ("rfc2136", "{usual}RFC2136_TSIG_SECRET=d3Jvbmcgc2VjcmV0", r"^lego: .*rfc2136: failed to insert"),
        ("rfc2136", "RFC2136_TTL=1", r"^lego: .*missing: \w+_NAMESERVER"),
        ("rfc2136", "", "dns_provider_secret: expected a secret with lines of NAME=VALUE, of RFC2136_NAMESERVER"),
        ("rfc2136", "{usual}LD_PRELOAD=none.so", "line 6: .* LD_PRELOAD is not allowed"),
        ("rfc2136", "RFC2136_TSIG_SECRET_FILE=none", "line 1: .* RFC2136_TSIG_SECRET_FILE is not allowed"),
        ("httpreq", "HTTPREQ_ENDPOINT=http://{closed}/d3Jvbmcgc2VjcmV0", r"\$HTTPREQ_ENDPOINT.*connection refused"),
        ("nope", "A=b", "has no 'nope'; `lego dnshelp` lists them"),
    ],
)
async def test_errors_give_the_reason_without_secret_values(
    servers: Any, provider: str, variables: str, reason: str
) -> None:
    with refusing_server() as closed:
        world = make_world(servers, variables.format(usual=servers[0].variables, closed=closed), provider)
        world.deploy(WILDCARD)
        await world.lead_until(world.failure(WILDCARD))
    assert re.search(reason, world.failure(WILDCARD)())
    assert "d3Jvbmcgc2VjcmV0" not in world.failure(WILDCARD)()


@pytest.mark.lego
@pytest.mark.pebble
async def test_a_domain_at_another_provider_uses_the_http_challenge(servers: Any) -> None:
    world = make_world(servers)
    world.deploy("shop.example.org")
    await world.lead_until(world.failure("shop.example.org"))
    assert re.match(
        "by DNS: lego: .*; by HTTP: .*acme-challenge/.*connection refused", world.failure("shop.example.org")()
    )


@pytest.mark.lego
@pytest.mark.pebble
async def test_a_leader_without_a_usable_lego_reports_an_error(servers: Any, monkeypatch: Any) -> None:
    world = make_world(servers)
    world.deploy(WILDCARD)
    monkeypatch.setattr(executable, "find_lego", lambda: None)
    await world.lead_until(world.failure(WILDCARD))
    assert f"lego is not installed on {socket.gethostname()}" in world.failure(WILDCARD)()
    with tempfile.NamedTemporaryFile() as private:
        monkeypatch.setattr(executable, "find_lego", lambda: private.name)
        world.feed.accepted(c.RenewCertificate(WILDCARD))
        await world.lead_until(world.failure(WILDCARD))
    assert "expected a lego that all users may run" in world.failure(WILDCARD)()


@pytest.mark.lego
@pytest.mark.soak
async def test_no_lego_provider_accepts_a_variable_that_names_a_file_or_program() -> None:
    lego = executable.LegoExecutable()
    codes = re.findall(r"[a-z0-9-]+", (await lego._ask("dnshelp")).rpartition(":\n")[2].partition("More")[0])
    allowed = {
        name
        for code in codes
        if code != "exec"
        for name in list_allowed_variables(await lego.fetch_provider_help(code))
    }
    assert len(allowed) > 400
    suspect = re.compile(r"^(LD_|GO[A-Z]{1,8}$|LEGO_|EXEC_)|(^|_)(FILE|PATH|PROXY|HOME|EDGERC|LOCATION|PROGRAM)$")
    assert [name for name in allowed if suspect.search(name)] == []


@pytest.mark.lego
@pytest.mark.pebble
@pytest.mark.soak
async def test_a_provider_that_debians_package_lacks_is_explained(servers: Any) -> None:
    if b"lego/v4/providers/dns/porkbun" in await trio.Path(executable.LegoExecutable().path).read_bytes():
        pytest.skip("this lego has the provider")
    # Without its keys, a provider that is there sends nothing.
    world = make_world(servers, "PORKBUN_TTL=300", "porkbun")
    world.deploy(WILDCARD)
    await world.lead_until(world.failure(WILDCARD))
    assert "unrecognized DNS provider: porkbun; Debian's package lacks some providers" in world.failure(WILDCARD)()


async def test_providers_that_run_programs_and_a_hook_alongside_a_provider_are_refused() -> None:
    for code in ("exec", "manual", "EXEC", " exec", "--help"):
        with pytest.raises(ValueError, match=r"domains\.dns_provider: expected a code of `lego dnshelp`"):
            get_setting_definitions()["domains.dns_provider"].checked(code)
    world = World()
    world.change(dns_hook="https://dns.test")
    refusal = world.feed(c.SetSetting("domains.dns_provider", "desec"))
    assert isinstance(refusal, Refusal)
    assert "expected one of them" in refusal.message


def test_variables_that_name_files_are_not_allowed() -> None:
    about = {"A_TOKEN": "token (`A_TOKEN_FILE` is not supported)", "A_KEY_FILE": "key", "A_RC": "Path to the settings"}
    assert list_allowed_variables("\n".join(f'  - "{name}":  {text}' for name, text in about.items())) == ["A_TOKEN"]


def test_a_secret_is_read_like_an_env_file_and_its_errors_quote_no_value() -> None:
    text = '\ufeff# ours\r\nexport A_KEY=\'a$b #c\'\r\n\r\nA_JSON = {"a": "b="}\n'
    assert parse_variables(text, ["A_KEY", "A_JSON"]) == {"A_KEY": "a$b #c", "A_JSON": '{"a": "b="}'}
    for line in ("c2VjcmV0", "c2VjcmV0cw==", "OTHER_KEY=c2VjcmV0", "A_KEY=c2VjcmV0\0"):
        with pytest.raises(AcmeError, match="line 1: expected NAME=VALUE with one of A_KEY") as caught:
            parse_variables(line, ["A_KEY"])
        assert "c2VjcmV0" not in str(caught.value)


@given(
    st.text("xyz019+/=-", min_size=8, max_size=30), st.sampled_from(["{}", "a.dev:{},b.dev:b", "https://u:{}@h.test"])
)
def test_no_form_of_a_token_stays_in_an_error(token: str, form: str) -> None:
    shown = redact_variable_values(f"GET /?t={quote_plus(token)}: bad {token}", {"A_LOGIN": form.format(token)})
    assert shown == "GET /?t=$A_LOGIN: bad $A_LOGIN"

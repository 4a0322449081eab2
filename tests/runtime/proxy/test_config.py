"""Tests generation of the HAProxy configuration, including escaping of user input."""

import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus.model.http_route import HttpRoute, Redirect
from consensus.model.service import Strategy
from runtime.network.policy_check import AllowedClients
from runtime.network.routes import Backend
from runtime.proxy.config import BasicAuthAccess, Config, ListenSettings, NodeEnvironment, compile_config
from runtime.proxy.encoding import quote_format_literal, quote_word
from runtime.proxy.forward_auth import make_auth_server_backend_name
from runtime.proxy.haproxy import find_haproxy_binary
from runtime.proxy.htpasswd import User, parse_users
from runtime.proxy.login_rules import NO_LOGINS, RouteLoginData
from runtime.proxy.route_targets import Replica, RouteTarget, differ_in_servers_only, parse_app_from_target_name

_PRINTABLE = st.text(
    st.characters(min_codepoint=32, blacklist_characters="\x7f", blacklist_categories=("Cs",)), min_size=1
)
_HASH = "$5$salt$9gLdpSmfLCRCYZCeAxgB1Or0YkFiZDnuQ0W/Wp8F5O1"


def target(app: str = "web", *, ports: tuple[int, ...] = (8080,), strategy: str = "", **route: object) -> RouteTarget:
    backends = [Backend(f"{app}.{slot}.0a", "n1", 80, "127.0.0.1", port) for slot, port in enumerate(ports)]
    return RouteTarget(
        app=app,
        namespace="default",
        route=HttpRoute(**{"domain": "shop.example.com", "tls": "off", **route}),
        strategy=strategy or Strategy.ROUND_ROBIN,
        replicas=tuple(Replica(backend, 1) for backend in backends),
    )


def compiled(
    *targets: RouteTarget,
    folder: Path = Path("/run/proxy"),
    addresses: tuple[str, ...] = ("127.0.0.1",),
    access: dict[str, BasicAuthAccess] | None = None,
    served: dict[str, str] | None = None,
    trusted_proxies: tuple[str, ...] = (),
    clients: dict[str, AllowedClients] | None = None,
    logins: RouteLoginData = NO_LOGINS,
    max_connections: int = 100,
) -> Config:
    backends = {each.name: [replica.backend for replica in each.replicas] for each in targets}
    backends |= {make_auth_server_backend_name(each): each.verifier.backends for each in targets if each.verifier}
    return compile_config(
        targets,
        listening=ListenSettings(
            addresses=addresses,
            http_port=8001,
            https_port=8002,
            public_https_port=8002,
            trusted_proxies=trusted_proxies,
        ),
        surroundings=NodeEnvironment(folder=folder, api="http://127.0.0.1:4483", max_connections=max_connections),
        served=served or {},
        access=access or {},
        addresses={name: {b.task_id: f"{b.address}:{b.port}" for b in each} for name, each in backends.items()},
        clients=clients or {},
        logins=logins,
    )


def split_haproxy_words(line: str) -> list[str]:
    """The words of a line as HAProxy reads them (configuration manual, §2.2)."""
    found, word, quote, position = [], None, "", 0
    while position < len(line):
        character = line[position]
        if quote:
            if character == quote:
                quote = ""
            else:
                assert quote == "'" or character != "$"
                word += character
        elif character in "'\"":
            quote, word = character, word or ""
        elif character == " ":
            found += [] if word is None else [word]
            word = None
        elif character == "#":
            break
        else:
            if character == "\\":
                position += 1
                character = line[position]
            word = (word or "") + character
        position += 1
    assert not quote
    return found if word is None else [*found, word]


@pytest.mark.slow
@given(_PRINTABLE, _PRINTABLE)
def test_user_text_is_quoted_as_one_token(first: str, second: str) -> None:
    assert split_haproxy_words(f"a {quote_word(first)} {quote_word(second)} b") == ["a", first, second, "b"]


@pytest.mark.slow
@given(st.text())
def test_user_text_never_ends_a_line(text: str) -> None:
    with suppress(ValueError):
        assert "\n" not in quote_word(text)


@pytest.mark.slow
@given(_PRINTABLE)
def test_a_literal_contains_no_format_specifiers(text: str) -> None:
    assert "%" not in quote_format_literal(text).replace("%%", "")


@pytest.mark.slow
@given(_PRINTABLE, st.sampled_from(["/", "/a'b", "/$x(", "/a%20b"]))
def test_users_and_paths_add_no_lines(name: str, path: str) -> None:
    def lines(name: str, path: str) -> list[str]:
        plain = target(basic_auth="users", path=path, strip_path=path != "/")
        config = compiled(plain, access={plain.name: BasicAuthAccess((User(name, _HASH),))})
        maps = (content for file, content in config.files.items() if not file.endswith((".lua", ".html")))
        assert sum(content.count("\n") for content in maps) == (5 if path == "/" else 10)
        return [split_haproxy_words(line.strip())[0] for line in config.text.removesuffix("\n").split("\n")]

    assert lines(name, path) == lines("ann", "/" if path == "/" else "/plain")


@pytest.mark.haproxy
def test_haproxy_accepts_all_options(tmp_path: Path) -> None:
    users = BasicAuthAccess(
        parse_users(f'ann:{_HASH}\nbob:$apr1$x$y\n# a comment\n\nb o\'b "$PATH" #:{_HASH}\r\n'.encode())
    )
    targets = [
        target(
            path="/all", basic_auth="u", allow_from=("10.0.0.0/8",) * 120, max_body="10M", strip_path=True, sticky=True
        ),
        target(path="/it's/$HOME/%22/(x)", strip_path=True),
        target(path="/old", redirect="https://www.example.com/a%20b%25s/$x'"),
        target(path="/sale", redirect=Redirect(to="https://b.example/?a=%20'$x", status=303, keep_path=False)),
        target(domain="*.example.com", keep_http=True, tls="auto", scheme="https"),
        target(domain="grpc.example.com", scheme="h2c", strategy=Strategy.IP_HASH),
        target(domain="a.example.com", strategy=Strategy.LEAST_CONNECTIONS),
        target(domain="b.example.com", strategy=Strategy.RANDOM, ports=()),
        target(domain="c.example.com", basic_auth="missing"),
    ]
    access = {targets[0].name: users, targets[-1].name: BasicAuthAccess(problem="there is no secret 'missing'")}
    clients = {targets[0].name: AllowedClients(frozenset({"10.0.0.0/8"}), frozenset({"10.1.2.3"}))}
    proxies = ("10.0.0.0/8", "fd00::/8")
    config = compiled(
        *targets,
        folder=tmp_path,
        addresses=("0.0.0.0", "::"),
        access=access,
        trusted_proxies=proxies,
        clients=clients,
    )
    for name, content in config.files.items():
        (tmp_path / name).write_text(content)
    for name, listed in config.addresses.items():
        (tmp_path / name).write_text("\n".join(listed))
    path = tmp_path / "haproxy.cfg"
    path.write_text(config.text)
    checked = subprocess.run([find_haproxy_binary(), "-c", "-f", path], capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr
    # An empty list of certificates is the only thing that it mentions.
    assert [
        line for line in checked.stderr.splitlines() if "WARNING" in line and "no SSL certificate" not in line
    ] == []


@pytest.mark.haproxy
@pytest.mark.parametrize(
    ("route", "refused"),
    [
        ({"max_body": 0}, []),
        ({"timeout": "30d"}, ["timeout"]),
        ({"allow_from": ("fe80::%eth0\nfrontend x/64",)}, ["allow_from[0]"]),
        ({"path": "/a%0Aother.example.com/%09no-route"}, ["path"]),
    ],
)
def test_a_stored_route_with_invalid_values_does_not_affect_others(
    route: dict, refused: list[str], tmp_path: Path
) -> None:
    odd = target(**route)
    assert [name for name, _ in odd.route.problems()] == refused
    config = compiled(odd, folder=tmp_path)
    assert (config.files["http.hosts"] + config.files["http.paths"]).split()[1:] == [
        odd.name if refused in ([], ["timeout"]) else "left-out"
    ]
    for name, content in {**config.files, "haproxy.cfg": config.text}.items():
        (tmp_path / name).write_text(content)
    command = [find_haproxy_binary(), "-c", "-f", tmp_path / "haproxy.cfg"]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr


def test_plain_http_redirects_to_https_once_there_is_a_certificate() -> None:
    shop, blog = target(tls="auto"), target("blog", domain="blog.example.com", tls="auto")
    old = target("old", domain="example.com", tls="auto", redirect="https://shop.example.com")
    kept = target("kept", domain="kept.example.com", tls="auto", keep_http=True)
    config = compiled(shop, blog, old, kept, served={shop.name: "1.pem", kept.name: "1.pem"})
    assert config.files["http.hosts"].split() == [
        *("shop.example.com", "to-https", "blog.example.com", "no-certificate"),
        *("example.com", old.name, "kept.example.com", kept.name),
    ]
    assert config.files["certificates.list"] == "/run/proxy/1.pem kept.example.com shop.example.com\n"


def test_clients_without_sni_get_the_certificate_of_an_address() -> None:
    shop, address = target(tls="auto"), target("address", domain="10.0.0.5", tls="auto")
    served = {shop.name: "1.pem", address.name: "2.pem"}
    config = compiled(shop, address, served=served)
    assert config.files["certificates.list"].splitlines()[0] == "/run/proxy/2.pem 10.0.0.5"
    assert "strict-sni" not in config.text
    assert "strict-sni" in compiled(shop, served=served).text


def test_target_names_contain_the_app_name() -> None:
    shop = RouteTarget(
        app="shop/web", namespace="shop", route=HttpRoute(domain="a.example.com"), strategy="", replicas=()
    )
    assert parse_app_from_target_name(shop.name) == ("shop", "web")
    assert parse_app_from_target_name("no-route") is None


def test_large_weights_fit_haproxys_range() -> None:
    web = target(ports=(1, 2))
    weighted = [Replica(replica.backend, weight) for replica, weight in zip(web.replicas, (999, 1), strict=True)]
    web = RouteTarget(app="web", namespace="default", route=web.route, strategy="", replicas=tuple(weighted))
    assert [server.weight for server in compiled(web).servers[web.name].values()] == [256, 1, 0]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "there is none"),
        (b"ann", "line 1: expected name:hash"),
        (b"ann:$md5$x$y", "line 1: expected a hash"),
        (b"# users\nann:secret", "line 2: expected a hash"),
        (b"ann:\xff", "UTF-8"),
        (f"ann:{_HASH} x".encode(), "line 1: expected a hash"),
    ],
)
def test_invalid_user_files_are_rejected(content: bytes, problem: str) -> None:
    with pytest.raises(ValueError, match=problem) as raised:
        parse_users(content)
    assert "secret" not in str(raised.value)


_ROUTES = st.fixed_dictionaries(
    {"path": st.sampled_from(["/", "/api", "/admin"]), "port": st.sampled_from([80, 90])},
    optional={
        "strip_path": st.just(True),
        "allow_from": st.just(["10.0.0.0/8"]),
        "sticky": st.just(True),
        "max_body": st.just("1M"),
        "scheme": st.just("h2c"),
    },
)


@pytest.mark.slow
@settings(max_examples=300)
@given(st.lists(_ROUTES, min_size=1, max_size=3, unique_by=lambda route: route["path"]), st.booleans())
@example([{"path": "/api", "port": 80, "strip_path": True}, {"path": "/a", "port": 90, "allow_from": ["::1"]}], True)
def test_replica_changes_affect_only_servers_unless_the_plan_requires_more(routes, is_first):
    """The driver sends such changes to HAProxy without compiling the configuration."""
    before = [target(ports=() if is_first else (1,), **route) for route in routes]
    after = [target(ports=(2, 3), **route) for route in routes]
    if differ_in_servers_only(before, after):
        assert replace(compiled(*before), servers={}) == replace(compiled(*after), servers={})
    else:
        assert any(each.route.strip_path for each in after)

"""Tests routes protected by the cluster's login, with the real HAProxy."""

import http.server
import json
import posixpath
import re
import secrets
import socket
import ssl
import threading
import time
from contextlib import contextmanager, suppress
from functools import partial
from urllib.parse import unquote, urlsplit

import httpx2
import pytest
import trio
from hypothesis import Phase, given, settings
from msgspec.structs import replace

from consensus.commands import CreateGroup, CreateUser, DeleteUser, RevokeToken, UpdateGroup, UpdateUser
from consensus.model.access import Group
from consensus.model.app_spec import AppSpec, Port
from consensus.model.http_route import HttpRoute
from consensus.model.route_login import RouteLogin
from consensus.model.setting import Setting
from consensus.model.user import User
from runtime.proxy import revoked_login_streams
from runtime.proxy.login_rules import SESSION_COOKIE, STATE_COOKIE, RouteLoginData
from runtime.proxy.login_tokens import (
    derive_login_signing_key,
    make_return_url,
    make_session_subject,
    sign,
    verify_ticket,
)
from tests.runtime.proxy.test_answers import HTTP, HTTPS
from tests.runtime.proxy.test_config import compiled, target
from tests.runtime.proxy.test_driver import ANY_CERTIFICATE, _issue_certificate, run_proxies
from tests.runtime.proxy.test_guards import get_by_http_2, proxy, spellings
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.haproxy
KEY = derive_login_signing_key(bytes(32))
STAFF = RouteLogin(groups=("staff", "ops"))
ANN, BOB, EVE = (
    User(id=name, username=name, password_hash="", created_at_s=0.0) for name in ("ann@example.com", "bob", "eve")
)
PAGE = {"accept": "text/html,*/*"}
UPGRADE = {"connection": "upgrade", "upgrade": "websocket", "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ=="}
"""With the key of RFC 6455, §1.3."""


class Echo(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.headers["upgrade"]:
            accept = b"sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
            self.wfile.write(b"HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n%b\r\n\r\n" % accept)
            while data := self.rfile.read(1):
                self.wfile.write(data)
            self.close_connection = True
            return
        if self.path == "/endless":
            self.wfile.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
            while True:
                self.wfile.write(b"10000\r\n%b\r\n" % bytes(65_536))
                time.sleep(0.05)
        body = json.dumps({"path": self.path, "headers": [[k.lower(), v] for k, v in self.headers.items()]}).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))

    do_POST = do_GET

    def handle(self):
        with suppress(ConnectionError):
            super().handle()


@contextmanager
def run_echo_server(address="127.0.0.1"):
    with http.server.ThreadingHTTPServer((address, 0), Echo) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("login")
    bundle = self_signed("any.test")
    (folder / "own.pem").write_text(bundle.chain + bundle.key)
    members = {"staff": frozenset(map(make_session_subject, (ANN, BOB))), "ops": frozenset({make_session_subject(ANN)})}
    logins = RouteLoginData(key=KEY, domain="hive.test", members=members, revoked=frozenset({"ended"}))
    with run_echo_server() as port:
        targets = [
            target(app, ports=(port,), tls="auto", **route)
            for app, route in (
                ("wiki", {"domain": "wiki.test", "login": STAFF}),
                ("wiki", {"domain": "*.wiki.test", "login": STAFF}),
                ("wiki", {"domain": "old.test", "login": STAFF, "redirect": "https://wiki.test/hidden"}),
                ("blog", {"domain": "blog.test"}),
                ("blog", {"domain": "blog.test", "path": "/admin", "login": RouteLogin(groups=("ops", "none"))}),
                ("blog", {"domain": "blog.test", "path": "/key.txt", "exact": True, "login": STAFF}),
                ("blog", {"domain": "blog.test", "path": "/far", "login": STAFF, "allow_from": ("192.0.2.0/24",)}),
                ("blog", {"domain": "blog.test", "path": "/v1", "strip_path": True}),
                ("other", {"domain": "other.test"}),
            )
        ]
        with proxy(folder, targets, served={each.name: "own.pem" for each in targets}, logins=logins) as address:
            yield address


def send_request(address, url, headers=(), method="GET", port=HTTPS):
    parts = urlsplit(url)
    with httpx2.Client(verify=ANY_CERTIFICATE, trust_env=False, timeout=60) as client:
        return client.request(
            method,
            f"https://{address}:{port}{url.removeprefix(f'https://{parts.netloc}')}",
            headers={"host": parts.netloc, **dict(headers)},
            extensions={"sni_hostname": parts.hostname},
        )


def read_cookie(answer):
    return answer.headers.get_list("set-cookie")[0].partition(";")[0]


def begin_login(address, url, user=ANN, *, age_s=0.0):
    """Returns the URL with the code, and the browser's cookie."""
    answer = send_request(address, url, PAGE)
    ticket = verify_ticket(answer.headers["location"].partition("?ticket=")[2], key=KEY, now_s=time.time())
    times = {"expires_at_s": time.time() + 3600, "now_s": time.time() - age_s}
    back = make_return_url(ticket, user, token_id="t1", key=KEY, random=secrets.token_hex(16), **times)
    return back, {"cookie": read_cookie(answer)}


def make_session_headers(host="wiki.test", user=ANN, *, token="t1", left_s=3600, key=KEY, kind="session"):
    fields = f"{int(time.time() + left_s)}.{token}.{make_session_subject(user)}"
    return {"cookie": f"{SESSION_COOKIE}={sign(key, kind, host, fields)}"}


def list_received_headers(answer, name):
    return [value for each, value in answer.raise_for_status().json()["headers"] if each == name]


@pytest.mark.parametrize(
    "url",
    [
        "https://wiki.test/",
        "https://wiki.test/a%20b/c?x=1&y=%2F",
        "https://wiki.test//example.org/",
        f"https://wiki.test:{HTTPS}/?a",
        "https://www.wiki.test/a",
        "https://blog.test/key.txt",
        "https://blog.test/ADMIN/a",
    ],
)
def test_a_browser_returns_to_its_url_with_a_session(site, url):
    first = send_request(site, url, PAGE)
    port = f":{HTTPS}" if urlsplit(url).port else ""
    assert first.headers["location"].startswith(f"https://hive.test{port}/enter?ticket=")
    answer = send_request(site, *begin_login(site, url))
    assert (answer.status_code, answer.headers["location"], answer.headers["cache-control"]) == (302, url, "no-store")
    cookie, state = answer.headers.get_list("set-cookie")
    assert cookie.endswith("; Path=/; Secure; HttpOnly; SameSite=Lax")
    assert state.startswith(f"{STATE_COOKIE}=; Max-Age=0")
    page = send_request(site, url, {"cookie": read_cookie(answer)})
    assert (list_received_headers(page, "remote-user"), list_received_headers(page, "cookie")) == (
        ["ann@example.com"],
        [],
    )


def test_the_client_cannot_choose_the_port_and_a_long_url_returns_to_the_route(site):
    assert begin_login(site, "https://wiki.test:9/")[0].startswith(f"https://wiki.test:{HTTPS}/?")
    assert begin_login(site, f"https://blog.test/admin/x?{'a' * 9000}")[0].startswith(
        "https://blog.test/admin?hivemind_"
    )


def test_a_login_code_is_single_use_short_lived_and_bound_to_its_browser_and_domain(site):
    def logs_in(url, headers):
        answer = send_request(site, url, {**PAGE, **headers})
        assert answer.status_code in (302, 400), "no code reaches the app"
        return SESSION_COOKIE in answer.headers.get("set-cookie", "")

    url, own = begin_login(site, "https://wiki.test/")
    assert [logs_in(url, own), logs_in(url, own)] == [True, False]
    assert not logs_in(begin_login(site, "https://wiki.test/")[0], own)
    assert not logs_in(begin_login(site, "https://wiki.test/")[0], {})
    assert not logs_in(*begin_login(site, "https://wiki.test/", age_s=61))
    url, own = begin_login(site, "https://wiki.test/")
    assert not logs_in(url.replace("wiki.test", "www.wiki.test"), own)
    assert not logs_in(url.replace(make_session_subject(ANN), make_session_subject(BOB)), own)
    assert not logs_in("https://wiki.test/?hivemind_code=", own)
    assert not logs_in("https://wiki.test/?hivemind_code=&a=1", make_session_headers())


def test_no_code_exchange_causes_a_redirect_loop_and_tabs_are_independent(site):
    assert send_request(site, begin_login(site, "https://wiki.test/")[0]).status_code == 400
    assert send_request(site, *begin_login(site, "https://blog.test/admin", BOB)).status_code == 403
    url, own = begin_login(site, "https://wiki.test/a")
    assert read_cookie(send_request(site, "https://wiki.test/b", {**PAGE, **own})) == own["cookie"]
    assert send_request(site, url, make_session_headers()).headers["location"] == "https://wiki.test/a"


def test_only_a_current_member_with_a_signed_session_of_this_domain_passes(site):
    good = make_session_headers()["cookie"]
    assert send_request(site, "https://wiki.test/", {"cookie": good}).status_code == 200
    wrong = [
        {},
        make_session_headers("blog.test"),
        make_session_headers(user=EVE),
        make_session_headers(user=replace(ANN, credentials_version=2)),
        make_session_headers(token="ended"),
        make_session_headers(left_s=-1),
        make_session_headers(key=bytes(32)),
        make_session_headers(kind="code"),
        *({"cookie": good[:end]} for end in (len(SESSION_COOKIE) + 1, -1, -64, -65)),
        {"cookie": good.replace(make_session_subject(ANN), make_session_subject(BOB))},
        {"cookie": good.replace("=", "=9")},
        {"cookie": good + "0"},
        {"remote-user": "bob"},
    ]
    assert [send_request(site, "https://wiki.test/", each).status_code for each in wrong] == [401] * len(wrong)
    assert send_request(site, "https://wiki.test/", PAGE, "POST").status_code == 401
    assert send_request(site, "https://blog.test/admin", make_session_headers("blog.test", BOB)).status_code == 401
    assert send_request(site, "https://blog.test/far", make_session_headers("blog.test")).status_code == 403


def test_apps_get_the_identity_from_the_proxy_alone_and_never_its_cookies(site):
    claimed = dict.fromkeys(("Remote-User", "remote_user", "Remote.Groups", "Remote-Groups", "Remote-Email"), "root")
    for user, groups in ((ANN, "staff,ops"), (BOB, "staff")):
        answer = send_request(site, "https://wiki.test/", {**claimed, **make_session_headers(user=user)})
        assert (list_received_headers(answer, "remote-groups"), "root" in answer.text) == ([groups], False)
    assert "root" not in send_request(site, "https://blog.test/", claimed).raise_for_status().text
    assert list_received_headers(send_request(site, "https://other.test/", claimed), "remote-user") == ["root"]
    for host in ("wiki.test", "blog.test"):
        own, state = make_session_headers(host)["cookie"], f"{STATE_COOKIE}=1"
        for cookies in (f"a=1; {own}; b=2", f"{own}; a=1; b=2; {state}", f"{state}; a=1; b=2; {own}"):
            assert list_received_headers(send_request(site, f"https://{host}/", {"cookie": cookies}), "cookie") == [
                "a=1; b=2"
            ]


def test_plain_http_and_redirects_reveal_nothing(site):
    for host in ("wiki.test", "old.test"):
        answer = httpx2.get(
            f"http://{site}:{HTTP}/", headers={"host": host, **make_session_headers(host)}, trust_env=False
        )
        assert (answer.status_code, answer.headers["location"]) == (308, f"https://{host}/")
    assert send_request(site, "https://old.test/").status_code == 401
    assert (
        send_request(site, "https://old.test/", make_session_headers("old.test")).headers["location"]
        == "https://wiki.test/hidden/"
    )


@contextmanager
def open_websocket(address, headers, port=HTTPS):
    """Yields the status and the socket."""
    with ANY_CERTIFICATE.wrap_socket(socket.create_connection((address, port), 60), server_hostname="wiki.test") as tls:
        lines = "".join(f"{name}: {value}\r\n" for name, value in {"host": "wiki.test", **UPGRADE, **headers}.items())
        tls.sendall(f"GET /ws HTTP/1.1\r\n{lines}\r\n".encode())
        yield int(tls.recv(4096).split()[1]), tls


def is_open(tls):
    with suppress(ConnectionError, ssl.SSLError):
        tls.sendall(b"x")
        return tls.recv(1) == b"x"
    return False


def test_websockets_and_writes_need_a_session_and_a_page_of_the_same_domain(site):
    for headers, expected in (
        (PAGE, 401),
        (make_session_headers(), 101),
        ({**make_session_headers(), "origin": f"https://wiki.test:{HTTPS}"}, 101),
        ({**make_session_headers(), "origin": "https://www.wiki.test"}, 403),
        ({**make_session_headers(), "origin": "null"}, 403),
    ):
        with open_websocket(site, headers) as (status, _):
            assert status == expected, headers
    for method, source, expected in (
        ("POST", "same-origin", 200),
        ("POST", "same-site", 403),
        ("GET", "same-site", 200),
    ):
        assert (
            send_request(
                site, "https://wiki.test/", {**make_session_headers(), "sec-fetch-site": source}, method
            ).status_code
            == expected
        )


@settings(max_examples=60, deadline=None, phases=[Phase.generate])
@given(path=spellings())
def test_no_spelling_of_a_path_avoids_the_login_over_http_2(site, path):
    answer = get_by_http_2(site, "blog.test", "blog.test", path)
    if answer.startswith("{"):
        read = unquote(unquote(re.sub(";[^/]*", "", json.loads(answer)["path"].partition("?")[0])))
        assert not re.match(r"/+(admin/|far/|key\.txt$)", posixpath.normpath(read.lower()))


def test_a_login_protects_a_route_like_basic_auth():
    def compile_with(logins, **guard):
        return compiled(target(tls="auto"), target(tls="auto", path="/admin", **guard), logins=logins)

    logins = RouteLoginData(key=KEY, domain="hive.test")
    ours, usual = compile_with(logins, login=STAFF), compile_with(logins, basic_auth="users")
    assert ours.files["folded.paths"] == usual.files["folded.paths"]
    assert ours.guards != compile_with(logins, login=RouteLogin(groups=("ops",))).guards
    assert "login" not in usual.text


async def wait_for_condition(predicate, what):
    await wait_until_async(lambda: trio.to_thread.run_sync(predicate), 60, what, errors=(httpx2.TransportError,))


async def test_revoking_access_needs_no_reload_and_closes_open_websockets(tmp_path, monkeypatch):
    monkeypatch.setattr(revoked_login_streams, "POLL_S", 0.1)
    async with run_proxies(tmp_path) as net:
        fsm, do, address, port = net.cluster.fsm, net.cluster.do, net.addresses["n1"], net.ports.https_port
        api = Setting(key="domains.api", value="hive.test", set_at_s=0.0)
        fsm.state = replace(fsm.state, settings=fsm.state.settings.set(api.key, api))
        await _issue_certificate(net, self_signed("wiki.test"), "wiki.test")
        names = ("stays", "leaves", "deleted", "changed", "logs-out", "downloads")
        for name in names:
            await do(CreateUser(user=replace(BOB, id=name, username=name)))
        group = Group(name="staff", roles=[], members=list(names), created_at_s=0.0)
        await do(CreateGroup(group=group))
        cookies = {name: make_session_headers(user=fsm.state.users[name], token=name) for name in names}

        async def wait_status(name, expected):
            def has_status():
                return send_request(address, "https://wiki.test/", cookies[name], port=port).status_code == expected

            await wait_for_condition(has_status, f"status {expected} for {name}")

        with run_echo_server(net.container_address) as app_port:
            routes = [HttpRoute(domain="wiki.test", login=STAFF)]
            (task,) = await net.deploy(AppSpec(name="wiki", image="wiki", ports=[Port(80)], routes=routes))
            await net.running(task, app_port)
            await wait_status("stays", 200)
            reloads = await net.reloads("n1")
            with open_websocket(address, cookies["stays"], port) as (_, kept):
                for name, command in {
                    "leaves": UpdateGroup(group=replace(group, members=[each for each in names if each != "leaves"])),
                    "deleted": DeleteUser(user_id="deleted"),
                    "changed": UpdateUser(user_id="changed", password_hash="new"),
                    "logs-out": RevokeToken(token_id="logs-out", expires_at_s=time.time() + 3600),
                }.items():
                    with open_websocket(address, cookies[name], port) as (status, tls):
                        assert (status, is_open(tls)) == (101, True)
                        await do(command)
                        await wait_status(name, 401)
                        await wait_for_condition(
                            lambda tls=tls: not is_open(tls), f"the end of the WebSocket of {name}"
                        )
                assert is_open(kept)
            # With HTTP/2, the end of a request is not the end of its connection.
            file, url = tmp_path / "download", f"https://wiki.test:{port}/endless"
            curl = ["curl", "-sk", "--http2", "--noproxy", "*", "-o", str(file), url]
            curl += ["--resolve", f"wiki.test:{port}:{address}", "-H", f"cookie: {cookies['downloads']['cookie']}"]
            async with trio.open_nursery() as nursery:
                download = await nursery.start(partial(trio.run_process, curl, check=False))
                await wait_for_condition(lambda: file.exists() and file.stat().st_size > 1_000_000, "the download")
                await do(DeleteUser(user_id="downloads"))
                with trio.fail_after(60):
                    await download.wait()
            await wait_status("stays", 200)
            assert await net.reloads("n1") == reloads

            async def trust(ranges):
                before, row = (
                    await net.reloads("n1"),
                    Setting(key="domains.trusted_proxies", value=ranges, set_at_s=0.0),
                )
                fsm.state = replace(fsm.state, settings=fsm.state.settings.set(row.key, row))
                await do(CreateGroup(group=replace(group, name=f"wakes-{before[1]}", members=[])))

                async def has_reloaded():
                    return await net.reloads("n1") != before

                await wait_until_async(has_reloaded, 60, "a reload")

            # Behind a load balancer, in a worker of an earlier configuration, and older than an unused table entry.
            await trust("127.0.0.0/8")
            await wait_status("stays", 200)
            with open_websocket(address, {**cookies["stays"], "x-forwarded-for": "198.51.100.1"}, port) as (_, tls):
                await trust("127.0.0.0/8,10.0.0.0/8")
                await trust("127.0.0.0/8")
                assert is_open(tls)
                await do(DeleteUser(user_id="stays"))
                await wait_for_condition(lambda: not is_open(tls), "the end of the old worker's WebSocket")
            fsm.state = replace(fsm.state, settings=fsm.state.settings.delete(api.key))
            await do(DeleteUser(user_id="leaves"))

            def is_closed():
                return (
                    "cannot be checked" in send_request(address, "https://wiki.test/", cookies["stays"], port=port).text
                )

            await wait_for_condition(is_closed, "the answer without a domain of the dashboard")

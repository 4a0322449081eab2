"""Tests the registry client against Debian's registry server, fakes of hosted registries, and faulty responses."""

import ssl
from contextlib import suppress
from itertools import count, product

import httpx2
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from runtime.engine.registry_challenge import Challenge, parse_challenge
from runtime.engine.registry_client import AccessRefused, Descriptor, NotInRegistry, RegistryClient, RegistryError
from tests.support.docker_registry import DockerRegistry
from tests.support.hosted_registries import ALL, BASIC, CHART, LOGIN, STORAGE, Acr, HostedRegistry, compute_digest, fail

MIB = 1024 * 1024


def make_client(handler, *login, host="registry.test"):
    # Helm's HTTP client follows redirects automatically.
    http = httpx2.AsyncClient(transport=httpx2.MockTransport(handler), follow_redirects=True)
    return RegistryClient(http, host, *login)


async def pull(client, repository="team/web"):
    """Send each kind of request, and return the layer of the first tag."""
    tag = (await client.list_tags(repository))[0]
    digest = await client.resolve(repository, tag)
    (layer,) = (await client.fetch_manifest(repository, digest or tag)).layers
    return await client.fetch_blob(repository, layer, max_bytes=MIB)


def fill_registry(kind=HostedRegistry, **options):
    registry = kind(**options)
    registry.push("1", b"layer")
    return registry


def make_redirect(url):
    return httpx2.Response(307, headers={"Location": str(url)})


def make_auth_challenge(header):
    return httpx2.Response(401, headers={"WWW-Authenticate": header})


@pytest.mark.parametrize(("tokens", "tls"), [(True, True), (True, False), (False, False)])
@pytest.mark.needs("docker-registry")
async def test_images_are_pulled_from_a_real_registry(tmp_path, tokens, tls):
    # Loopback by another name than `localhost` counts as another machine, which is asked with TLS.
    name = "registry.test" if tls else ""
    with DockerRegistry(tmp_path, tokens=tokens, tls=tls, name=name) as registry:
        registry.set_password(*LOGIN)
        for repository in ("team/web", "library/base"):
            registry.put_artifact(f"{repository}:1", ("application/json", b"{}"), (CHART, repository.encode()))

        class Loopback(httpx2.AsyncHTTPTransport):
            async def handle_async_request(self, request):
                local = httpx2.Request(
                    request.method,
                    request.url.copy_with(host="127.0.0.1"),
                    headers=request.headers,
                    stream=request.stream,
                )
                return await super().handle_async_request(local)

        trusted = ssl.create_default_context(cafile=registry.certificate) if tls else False
        async with httpx2.AsyncClient(transport=Loopback(verify=trusted)) as http:
            ann, nobody = RegistryClient(http, registry.host, *LOGIN), RegistryClient(http, registry.host)
            assert await pull(ann) == b"team/web"
            assert await pull(ann, "library/base") == b"library/base"
            if tokens:
                assert registry.tokens.asked == [
                    ("ann", ["repository:team/web:pull"]),
                    ("ann", ["repository:library/base:pull"]),
                ]
                assert await pull(nobody, "library/base") == b"library/base"
                registry.tokens.identity_tokens["identity"] = "ann"
                assert await pull(RegistryClient(http, registry.host, "", "identity")) == b"team/web"
                registry.tokens.limits["ann"] = ["other/*:pull"]
                with pytest.raises(AccessRefused):
                    await pull(RegistryClient(http, registry.host, *LOGIN))
            with pytest.raises(NotInRegistry, match=r"\(404\): manifest unknown"):
                await ann.fetch_manifest("team/web", "2")
            with pytest.raises(AccessRefused, match=r"without credentials \(401\): authentication required"):
                await pull(nobody)
            words = "incorrect username or password" if tokens else "authentication required"
            with pytest.raises(AccessRefused, match=rf"refused the credentials \(401\): {words}"):
                await pull(RegistryClient(http, registry.host, "ann", "wrong"))


@pytest.mark.parametrize("kind", ALL)
async def test_hosted_registry_authentication_works(kind, autojump_clock):
    for public, login in ((False, LOGIN), (True, LOGIN), (True, ())):
        registry = fill_registry(kind, public=public)
        client = make_client(registry, *login, host=kind.name)
        assert await pull(client) == b"layer"
        for_tokens = [each for each in registry.requests if str(each.url).startswith(kind.realm)]
        assert len(for_tokens) == (2 if kind is Acr else 1)
        with_login = [each for each in registry.requests if each.headers.get("Authorization") == BASIC]
        assert with_login == (for_tokens if login else [])
        await trio.sleep(kind.lifetime_s + 1)
        assert await pull(client) == b"layer"
    for login in ((), ("ann", "wrong")):
        with pytest.raises(AccessRefused, match=r"\(40[13]\): (authentication required|incorrect username|denied)"):
            await pull(make_client(fill_registry(kind), *login, host=kind.name))


async def test_a_token_that_was_revoked_is_replaced():
    registry = fill_registry()
    client = make_client(registry, *LOGIN)
    await pull(client)
    registry._tokens.clear()
    assert await pull(client) == b"layer"


async def count_requests():
    registry = fill_registry()
    await pull(make_client(registry, *LOGIN))
    return len(registry.requests)


def inject_responses(registry, step, answers):
    """Return a handler that gives `answers` to the requests from number `step` on, and otherwise asks `registry`."""
    numbers, left = count(), list(answers)
    return lambda request: left.pop(0) if next(numbers) >= step and left else registry(request)


@pytest.mark.parametrize("login", [LOGIN, ("", LOGIN[1])], ids=["password", "identity token"])
async def test_no_redirect_takes_credentials_to_another_server(login):
    """Each request in turn is redirected to a server that asks for a login in one of both ways."""
    others = ("https://other.test", "https://registry.test:8443", "http://registry.test", "https://a:b@other.test")
    headers = ('Basic realm="x"', 'Bearer realm="https://other.test/elsewhere/token"')
    reached = 0
    for step, other, header in product(range(await count_requests()), others, headers):
        usual, seen = inject_responses(fill_registry(public=True), step, [make_redirect(f"{other}/elsewhere")]), []

        def handle(request, usual=usual, seen=seen, header=header):
            if "/elsewhere" not in request.url.path:
                return usual(request)
            seen.append((request.headers.get("Authorization"), request.content, LOGIN[1] in str(request.url)))
            return (
                httpx2.Response(200, json={"token": "own"})
                if "token" in request.url.path
                else make_auth_challenge(header)
            )

        with pytest.raises(RegistryError):
            await pull(make_client(handle, *login))
        assert set(seen) <= {(None, b"", False), ("Bearer own", b"", False)}, (step, other, header)
        reached += bool(seen)
    assert reached > 10


async def test_a_registry_that_redirects_to_a_public_one_works():
    registry = fill_registry(public=True)

    def handle(request):
        is_alias = request.url.host == "alias.test"
        return make_redirect(request.url.copy_with(host=registry.host)) if is_alias else registry(request)

    assert await pull(make_client(handle, *LOGIN, host="alias.test")) == b"layer"
    assert BASIC not in [each.headers.get("Authorization") for each in registry.requests]


@pytest.mark.parametrize(
    ("host", "realm"),
    [("registry.test", "http://tokens.test"), ("registry.test", "http://127.0.0.1:1"), ("[::1]", "http://tokens.test")],
)
async def test_credentials_are_never_sent_in_plain_text(host, realm):
    def handle(request):
        assert request.url.path.startswith("/v2/")
        assert "Authorization" not in request.headers
        return make_auth_challenge(f'Bearer realm="{realm}",service="x"')

    with pytest.raises(RegistryError, match=f"its credentials would go to {realm} in plain text"):
        await pull(make_client(handle, *LOGIN, host=host))


async def test_only_blobs_may_be_downloaded_without_tls():
    registry = fill_registry()

    def handle(request):
        answer = registry(request)
        return (
            make_redirect(answer.headers["Location"].replace("https:", "http:"))
            if answer.status_code == 307
            else answer
        )

    assert await pull(make_client(handle, *LOGIN)) == b"layer"
    with pytest.raises(RegistryError, match=r"it redirects to http://other\.test in plain text"):
        await make_client(lambda _: make_redirect("http://other.test/")).fetch_manifest("team/web", "1")


@pytest.mark.parametrize(
    ("status", "headers", "pause_s"),
    [
        (429, {"Retry-After": "7"}, 7),
        (429, {"Retry-After": "Sat, 01 Jan 2000 00:00:09 GMT", "Date": "Sat, 01 Jan 2000 00:00:00 GMT"}, 9),
        (429, {"Retry-After": "soon"}, 0.5),
        (503, {}, 0.5),
    ],
)
async def test_each_request_is_retried_after_the_retry_after_delay(status, headers, pause_s, autojump_clock):
    for step in range(await count_requests()):
        start_s, busy = trio.current_time(), fail(status, "TOOMANYREQUESTS", "Rate exceeded", headers)
        assert await pull(make_client(inject_responses(fill_registry(), step, [busy]), *LOGIN)) == b"layer"
        assert trio.current_time() - start_s == pause_s


async def test_a_persistent_rate_limit_is_explained(autojump_clock):
    start_s = trio.current_time()
    with pytest.raises(RegistryError, match=r"rate of requests \(429\): pull limit; try again in 21600 s"):
        await pull(make_client(lambda _: fail(429, "TOOMANYREQUESTS", "pull limit", {"Retry-After": "21600"})))
    assert trio.current_time() == start_s
    with pytest.raises(RegistryError, match=r"rate of requests \(429\): Rate exceeded$"):
        await pull(make_client(lambda _: fail(429, "TOOMANYREQUESTS", "Rate exceeded")))


async def test_content_must_match_its_digest():
    for is_manifest in (True, False):
        registry = HostedRegistry()
        digest = registry.push("1", b"layer")
        changed = digest if is_manifest else compute_digest(b"layer")
        registry.content[changed] += b" "
        with pytest.raises(RegistryError, match=f"sent other content than {changed}"):
            await pull(make_client(registry, *LOGIN))
    wrong = httpx2.Response(200, json={}, headers={"Docker-Content-Digest": digest})
    with pytest.raises(RegistryError, match=f"sent other content than {digest}"):
        await make_client(lambda _: wrong).fetch_manifest("team/web", "1")


@pytest.mark.slow
async def test_faulty_responses_to_any_request_are_errors_without_secrets(autojump_clock):
    bodies = (b"", b"<html>", b"[]", b"\xff", b"[" * 5000, b'{"tags": 1, "layers": [1], "token": "a\\nb", "errors": 1}')
    faults = [
        *({"status_code": status, "content": body} for status in (200, 401, 404, 500) for body in bodies),
        {"status_code": 403, "json": {"errors": [{"message": f"no {LOGIN[1]}\n\x1b[2J" + "x" * 5000}]}},
        {"status_code": 302},
        *({"status_code": 307, "headers": {"Location": url}} for url in ("ftp://x.test", "https://[", "https://a:b")),
        *({"status_code": 401, "headers": {"WWW-Authenticate": f'Bearer realm="{url}"'}} for url in ("", "x:", "//[")),
    ]
    failed = 0
    for step, fault in product(range(await count_requests()), faults):
        try:
            layer = await pull(make_client(inject_responses(fill_registry(), step, [httpx2.Response(**fault)]), *LOGIN))
        except RegistryError as error:
            text, failed = str(error), failed + 1
        else:
            text = ""
            assert layer == b"layer"
        assert text.isprintable()
        assert len(text) < 500
        assert LOGIN[1] not in text
        assert "signature" not in text
    assert failed > len(faults)


async def test_endless_responses_are_aborted():
    with pytest.raises(RegistryError, match="redirects more than 10 times"):
        await pull(make_client(lambda request: make_redirect(request.url)))
    scopes = count()

    def ask_for_ever(request):
        if request.url.path == "/token":
            return httpx2.Response(200, json={"token": "t"})
        return make_auth_challenge(f'Bearer realm="/token",scope="{next(scopes)}"')

    with pytest.raises(AccessRefused):
        await pull(make_client(ask_for_ever))
    client, digest = make_client(lambda _: httpx2.Response(200, content=bytes(MIB + 1))), compute_digest(b"")
    for size in (1, MIB + 1):
        with pytest.raises(RegistryError, match="expected 1 MiB at most"):
            await client.fetch_blob("team/web", Descriptor(digest, size), max_bytes=MIB)


async def test_tag_lists_are_paginated():
    def serve(link):
        def handle(request):
            if request.url.params.get("last") == "1":
                return httpx2.Response(200, json={"tags": ["2"]})
            return httpx2.Response(200, json={"tags": ["1"]}, headers={"Link": f'<{link}>; rel="next"'})

        return make_client(handle)

    assert await serve("/v2/team/web/tags/list?last=1").list_tags("team/web") == ["1", "2"]
    with pytest.raises(RegistryError, match="expected the same host"):
        await serve(f"https://{STORAGE}/?last=1").list_tags("team/web")
    with pytest.raises(RegistryError, match="does not end"):
        await serve("?last=0").list_tags("team/web")


@pytest.mark.parametrize("bad", ["", "../x", "a/../b", "a?b", "a#b", "a b", "a\n", "ä", "sha256:0"])
async def test_image_names_cannot_inject_url_components(bad):
    client = make_client(lambda request: pytest.fail(str(request.url)))
    for repository, reference in ((bad, "1"), ("team/web", bad)):
        with pytest.raises(RegistryError, match="cannot have"):
            await client.fetch_manifest(repository, reference)
    with pytest.raises(RegistryError, match="invalid digest"):
        await client.fetch_blob("team/web", Descriptor(bad, 1), max_bytes=MIB)


async def test_the_token_request_is_well_formed():
    """The realm's own query stays, and a challenge without a scope gets the one for pulls."""
    for scope, wanted in (("", ["repository:team/web:pull"]), (',scope="a:b:pull c:d:pull"', ["a:b:pull", "c:d:pull"])):
        asked = []

        def handle(request, asked=asked, scope=scope):
            asked.append(request.url.params.multi_items())
            return make_auth_challenge(
                f'Bearer realm="https://auth.test/?realm=1",service="s",error="invalid_token"{scope}'
            )

        with suppress(AccessRefused):
            await pull(make_client(handle))
        assert asked[1] == [("realm", "1"), ("service", "s"), *(("scope", each) for each in wanted)]


@pytest.mark.parametrize(
    ("header", "parsed"),
    [
        (
            'Bearer realm="https://a/t",service="s",scope="r:a:pull,push"',
            Challenge("https://a/t", "s", ("r:a:pull,push",)),
        ),
        ('Basic realm="Bearer realm=x", bearer Realm = "https://a/t", service=s', Challenge("https://a/t", "s")),
        ('Bearer realm="https://a/t", Basic realm="other"', Challenge("https://a/t")),
        ('BASIC realm="team"', Challenge()),
        ("Negotiate", None),
        ("Bearer", None),
        ("", None),
    ],
)
def test_auth_challenges_are_parsed(header, parsed):
    assert parse_challenge(header) == parsed


@pytest.mark.slow
@given(st.text(st.characters(min_codepoint=32, max_codepoint=126)))
def test_quoted_text_stays_text(service):
    quoted = service.replace("\\", "\\\\").replace('"', '\\"')
    assert parse_challenge(f'Bearer service="{quoted}",realm="r"') == Challenge("r", service)

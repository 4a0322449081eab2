"""Tests static files, which need no authentication."""

import gzip
from typing import Any

import trio
from msgspec.structs import replace

from api.app import create_app
from api.deps import StaticFile
from consensus.commands import CreateAddress
from consensus.model.floating_address import FloatingAddress


async def test_static_files_need_no_login_and_do_not_count_against_the_rate_limit(make_world: Any) -> None:
    """One page loads several files, and serving them is cheap."""
    world = make_world(requests_per_ip_per_minute=1)
    app = create_app(replace(world.deps, static=lambda: {"/": StaticFile(b"<p>hello", "text/html; charset=utf-8")}))
    client = app.test_client()
    for _ in range(3):
        answer = await client.get("/")
        assert (answer.status_code, await answer.get_data()) == (200, b"<p>hello")
    assert answer.headers["Content-Type"] == "text/html; charset=utf-8"
    assert "script-src 'self'" in answer.headers["Content-Security-Policy"]
    again = await client.get("/", headers={"If-None-Match": answer.headers["ETag"]})
    assert (again.status_code, await again.get_data()) == (304, b"")
    refused = await client.post("/")
    assert (refused.status_code, refused.headers["Allow"]) == (405, "GET, HEAD")
    assert (await client.get("/main.js")).status_code == 404


async def test_large_files_are_compressed(make_world: Any) -> None:
    text = b"const x = 1;\n" * 1000
    app = create_app(
        replace(make_world().deps, static=lambda: {"/x.js": StaticFile(text, "text/javascript; charset=utf-8")})
    )
    answer = await app.test_client().get("/x.js", headers={"Accept-Encoding": "gzip"})
    assert gzip.decompress(await answer.get_data()) == text
    again = await app.test_client().get("/x.js", headers={"If-None-Match": answer.headers["ETag"]})
    assert again.status_code == 304


async def test_a_single_page_app_is_served_for_all_paths_below_its_own(make_world: Any) -> None:
    """Its relative links work at any depth, and it may connect to the other nodes when this one ends."""
    world = make_world()
    await world.found()
    page = StaticFile(b'<base href="./"><p>hello', "text/html; charset=utf-8", app=True)
    frame = StaticFile(b"<p>frame", "text/html; charset=utf-8", framed=True)
    plain = StaticFile(b"<p>plain", "text/html; charset=utf-8")
    app = create_app(
        replace(world.deps, static=lambda: {"/": page, "/apps": page, "/frame.html": frame, "/plain": plain})
    )
    client = app.test_client()
    for path, base in {"/": "./", "/apps": "./", "/apps/web": "../", "/apps/web/logs": "../../"}.items():
        answer = await client.get(path)
        assert (await answer.get_data(as_text=True)) == f'<base href="{base}"><p>hello', path
    members = {f"ws://{node.facts.address}:{node.facts.api_port}" for node in world.fsm.state.nodes.values()}
    policy = answer.headers["Content-Security-Policy"]
    assert len(members) == len(world.fsm.state.nodes) > 0
    assert all(member in policy for member in members)
    assert "'unsafe-inline'" not in policy
    policy = (await client.get("/frame.html")).headers["Content-Security-Policy"]
    assert "style-src 'self' 'unsafe-inline'" in policy
    assert "frame-ancestors 'self' http://" in policy
    assert [(await client.get(path)).status_code for path in ("/plain/web", "/other/web")] == [404, 404]


async def test_pages_of_other_nodes_may_use_the_api(make_world: Any) -> None:
    world = make_world()
    await world.found()
    (node, *_) = world.fsm.state.nodes.values()
    origin = f"http://{node.facts.address}:{node.facts.api_port}"
    answer = await world.app.test_client().get("/api/health", headers={"Origin": origin})
    assert answer.headers["Access-Control-Allow-Origin"] == origin


async def test_a_page_from_a_floating_address_may_connect_to_any_node(make_world: Any) -> None:
    world = make_world()
    await world.found()
    await world.deps.proposer.propose(CreateAddress(FloatingAddress(address="2001:db8::50")))
    (node, *_) = world.fsm.state.nodes.values()
    port = node.facts.api_port
    origins = {f"[2001:db8::50]:{port}": True, f"[2001:db8::51]:{port}": False, "[2001:db8::50]:8080": False}
    for place, is_allowed in origins.items():
        answer = await world.app.test_client().get("/api/health", headers={"Origin": f"http://{place}"})
        assert ("Access-Control-Allow-Origin" in answer.headers) is is_allowed, place


async def test_static_files_are_built_once_on_the_first_non_api_request(make_world: Any) -> None:
    made = []

    def make() -> dict[str, StaticFile]:
        made.append(1)
        return {"/": StaticFile(b"<p>hello", "text/html; charset=utf-8")}

    client = create_app(replace(make_world().deps, static=make)).test_client()
    for path in ("/api/apps", "/api/health", "/health", "/v2/", "/docs"):
        await client.get(path)
    assert not made
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(client.get, "/")
    assert (made, (await client.get("/")).status_code) == ([1], 200)

"""Tests durable routes with the real HAProxy, with the app and the replication simulated."""

import math
import random
import re
import subprocess
import time
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from consensus.model.http_route import HttpRoute
from runtime.proxy import durable_response_gate
from runtime.volumes.mirrors.barrier import NotConfirmed
from tests.runtime.proxy.test_driver import SHOP, _issue_certificate, make_web_spec, run_proxies
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until_async

pytestmark = [pytest.mark.haproxy, pytest.mark.needs("curl")]
OK = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\n"
CHUNKED = OK + b"transfer-encoding: chunked\r\n\r\n"
WHOLE = OK + b"content-length: 4\r\n\r\ndone"
LARGE = b"x" * 3_000_000
LATE_ENDS = {
    "length": (OK + b"content-length: 9\r\n\r\nfirst", b"done"),
    "chunks": (CHUNKED + b"5\r\nfirst\r\n", b"4\r\ndone\r\n0\r\n\r\n"),
    "empty chunk": (CHUNKED + b"5\r\nfirst\r\n", b"0\r\n\r\n"),
    "large": (OK + b"content-length: %d\r\n\r\nfirst" % (len(LARGE) + 9), LARGE + b"done"),
}


class DurableApp:
    """Confirms writes while `verdict` is true, fails them while it is false, and keeps them waiting for None."""

    def __init__(self, net):
        self.net, self.verdict, self.waiting, self.ages_s = net, None, 0, []
        self._requests, self._arrived = trio.open_memory_channel(math.inf)
        net.gate = durable_response_gate.DurableResponseGate(self._wait).serve

    async def _wait(self, namespace, began_s):
        assert namespace == "default"
        self.ages_s.append(trio.current_time() - began_s)
        self.waiting += 1
        try:
            await wait_for_condition(lambda: self.verdict is not None)
        finally:
            self.waiting -= 1
        if not self.verdict:
            raise NotConfirmed("lost")

    async def serve(self, stream):
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async with stream:
                async for head in stream:
                    if head.startswith(b"GET"):
                        await stream.send_all(OK + b"content-length: 1\r\n\r\na")
                    else:
                        await self._requests.send(stream)

    async def write(self, *options, method="POST", path="/"):
        """Start a client, and return it with the app's end of its request."""
        self.verdict = None
        client, port = Client(), self.net.ports.https_port
        target = ("--resolve", f"{SHOP}:{port}:{self.net.addresses['n1']}", f"https://{SHOP}:{port}{path}")
        self.net.nursery.start_soon(client.run, ["curl", "-qsikN", "--noproxy", "*", "-X", method, *options, *target])
        return client, await self._arrived.receive()

    async def wait_for_held_response(self):
        """Return when a response waits, and the proxy has since served a read, so that it could have sent the write."""
        await wait_for_condition(lambda: self.waiting)
        assert (await self.net.get("n1")).text == "a"

    async def decide(self, verdict, client):
        self.verdict = verdict
        await wait_for_condition(lambda: client.status is not None and not self.waiting)


class Client:
    output, status = b"", None

    async def run(self, command):
        async with trio.open_nursery() as nursery:
            process = await nursery.start(partial(trio.run_process, command, stdout=subprocess.PIPE, check=False))
            async for data in process.stdout:
                self.output += data
        self.status = process.returncode


async def wait_for_condition(condition):
    async def check():
        return condition()

    await wait_until_async(check, 30, poll_s=0.005)


@asynccontextmanager
async def open_shop(folder):
    async with run_proxies(folder) as net:
        shop = DurableApp(net)
        listeners = await net.nursery.start(partial(trio.serve_tcp, shop.serve, 0, host=net.container_address))
        await _issue_certificate(net, self_signed(SHOP))
        route = HttpRoute(domain=SHOP, keep_http=True, durable_responses=True)
        others = (
            replace(route, path="/gzip", compress=True, max_body="1M"),
            replace(route, path="/plain", durable_responses=False),
        )
        (task,) = await net.deploy(replace(make_web_spec(), replicas=1, routes=[route, *others]))
        await net.running(task, listeners[0].socket.getsockname()[1])
        await net.answers("n1", "a")
        yield shop


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_no_success_response_is_sent_before_replication_is_confirmed(tmp_path, protocol):
    responses = {
        "POST": WHOLE,
        "DELETE": b"HTTP/1.1 204 No Content\r\n\r\n",
        "PUT": b"HTTP/1.1 303 See Other\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
        "MKCOL": OK + b"connection: close\r\n\r\ndone",
    }
    async with open_shop(tmp_path) as shop:
        for verdict in (True, False):
            for method, response in responses.items():
                client, app = await shop.write(protocol, method=method)
                await app.send_all(response)
                if b"close" in response:
                    await app.aclose()
                await shop.wait_for_held_response()
                assert not client.output, method
                await shop.decide(verdict, client)
                assert (client.status, client.output.split()[1]) == (0, response.split()[1] if verdict else b"502")
                assert client.output.endswith(b"done") == (verdict and response.endswith(b"done"))

        for path in ("/", "/gzip"):
            for verdict in (True, False):
                for name, (start, end) in LATE_ENDS.items():
                    client, app = await shop.write(protocol, "--compressed", path=path)
                    shop.verdict = True
                    await app.send_all(start)
                    await wait_for_condition(lambda client=client: b"\r\n\r\nfir" in client.output)
                    shop.verdict = None
                    await app.send_all(end)
                    await shop.wait_for_held_response()
                    assert (client.status, b"done" in client.output) == (None, False), (path, name)
                    await shop.decide(verdict, client)
                    assert (client.status == 0) == verdict, (path, name)
                    assert client.output.endswith(b"done") == (verdict and b"done" in end), (path, name)


@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_random_streams_arrive_intact_and_waiting_does_not_spin(tmp_path, protocol):
    rng = random.Random(protocol)
    async with open_shop(tmp_path) as shop:
        for path in ("/", "/gzip") * 3:
            client, app = await shop.write(protocol, "--compressed", path=path)
            pieces = [rng.randbytes(rng.choice([1, 100, 9000, 16384, 70_000])) for _ in range(30)]
            shop.verdict = True
            await app.send_all(CHUNKED + b"5\r\nfirst\r\n")
            await wait_for_condition(lambda client=client: client.output)
            for piece in pieces:
                shop.verdict = rng.choice([True, None, None])
                await app.send_all(b"%x\r\n%b\r\n" % (len(piece), piece))
                await trio.sleep(rng.choice([0, 0.005]))
            shop.verdict = None
            await app.send_all(b"4\r\ndone\r\n")
            await wait_for_condition(
                lambda client=client, pieces=pieces: len(client.output) > sum(map(len, pieces)) - 17_000
            )
            await trio.sleep(0.1)
            streams = await shop.net.haproxy("n1").ask("@1 show sess")
            assert int(re.search(r":writes .* calls=(\d+)", streams)[1]) < 2000
            await app.send_all(b"0\r\nchecksum: 1\r\n\r\n")
            await shop.decide(True, client)
            assert client.status == 0
            assert b"".join([b"first", *pieces, b"done"]) in client.output


async def test_errors_and_other_routes_do_not_wait_and_writes_count_for_their_route(tmp_path):
    async with open_shop(tmp_path) as shop:
        figures = shop.net.drivers["n1"].figures
        for path, response in (("/plain", WHOLE), ("/", b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n")):
            client, app = await shop.write(path=path)
            await app.send_all(response)
            await shop.decide(None, client)
            assert client.output.split()[1] == response.split()[1]
        assert not shop.ages_s
        routes = (await figures.read()).routes
        assert routes.keys() == {target.name for target in shop.net.drivers["n1"].config.targets}
        assert sum(each.answers[3] for each in routes.values()) == 1


async def test_a_held_response_survives_a_daemon_restart_and_reports_its_age(tmp_path):
    async with open_shop(tmp_path) as shop:
        client, app = await shop.write()
        began_s = time.perf_counter()
        await trio.sleep(0.2)
        await app.send_all(WHOLE)
        await shop.wait_for_held_response()
        shop.net.stop("n1")
        await wait_for_condition(lambda: not shop.waiting)
        passed_s = time.perf_counter() - began_s
        shop.net.run("n1")
        await shop.wait_for_held_response()
        assert not client.output
        await shop.decide(True, client)
        assert client.output.endswith(b"done")
        assert shop.ages_s[-1] >= passed_s


async def test_held_responses_are_limited_per_namespace(tmp_path, monkeypatch):
    monkeypatch.setattr(durable_response_gate, "MAX_WAITING", 1)
    async with open_shop(tmp_path) as shop:
        first, app = await shop.write()
        await app.send_all(WHOLE)
        await shop.wait_for_held_response()
        second, app = await shop.write()
        await app.send_all(WHOLE)
        await wait_for_condition(lambda: second.status is not None)
        await shop.decide(True, first)
        assert [each.output.split()[1] for each in (first, second)] == [b"200", b"502"]

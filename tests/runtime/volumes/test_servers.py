"""Tests SSRF checks on the volume and backup servers that members configure, applied at DNS resolution.

Users write through the real API. A stand-in answers all look-ups, and requests go only to servers of the tests.
"""

import socket
import ssl
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_network
from types import SimpleNamespace

import httpx2
import pytest

from consensus.log.feature_levels import LEVEL
from runtime.engine.errors import EngineError, InvalidSpec
from runtime.ssrf_protection import UserUrlGuard
from runtime.stores import s3_store
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import BackupStoreFailed
from tests.api.conftest import Client, World
from tests.runtime.factories import make_volume_provider
from tests.support.certificates import self_signed

NODE, NAS, OTHER_NAS = "10.0.0.1", "192.0.2.9", "192.0.2.10"
NFS = {"type": "nfs", "server": "nas.test", "path": "/films"}
CIFS = {**NFS, "type": "network", "filesystem": "cifs", "mount_options": "username=ann,password=tulip"}


@pytest.fixture
def fake_dns(monkeypatch):
    """The answers for each name. The last one of a list repeats; an answer may have several addresses."""
    answers, real = {}, socket.getaddrinfo

    def getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):
        host = host.decode() if isinstance(host, bytes) else host
        queue = [host] if flags & socket.AI_NUMERICHOST else answers.get(host, [host])
        found = queue.pop(0) if len(queue) > 1 else queue[0]
        return [item for each in found.split() for item in real(each, port, family, type, proto, socket.AI_NUMERICHOST)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    for name in ("http_proxy", "https_proxy", "all_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    monkeypatch.setattr(s3_store, "ATTEMPTS", 1)
    return answers


class Cluster:
    async def found(self, level=LEVEL):
        self.world = World()
        await self.world.found(feature_level=level)
        self.admin = Client(self.world, await self.world.login())
        everything = {"resource": "*", "verb": "*", "scope": "namespace/shop"}
        await self.admin.send("POST", "/roles", {"name": "shop", "permissions": [everything]})
        await self.admin.send("POST", "/users", {"username": "sue", "password": "sue-password", "role": "shop"})
        self.member = Client(self.world, await self.world.login("sue"))
        await self.create_volume(self.member, {"name": "data"})
        return self

    async def create_volume(self, user, body):
        status, answer = await user.send("POST", "/volumes/create", {"name": "films", "namespace": "shop", **body})
        assert status == 201, answer

    async def mount(self, *allowed):
        """The name and the options of the volume that the engine gets."""

        async def create_volume(name, *, labels, options):
            return SimpleNamespace(name=name, options=options)

        provider = make_volume_provider(
            SimpleNamespace(create_volume=create_volume),
            cluster_id="c1",
            node_id="node-2",
            state=lambda: self.world.fsm.state,
            proposer=self.world.proposer,
            mounts=list,
            unseal=bytes,
            urls=UserUrlGuard(map(ip_network, allowed), lambda port, ipv6: True),
        )
        return await provider.ensure_engine_volume("shop/films")

    async def schedule(self, user, endpoint, method="POST", **place):
        target = {"type": "s3", "bucket": "backups", "access_key_id": "id", "secret_access_key": "key", **place}
        body = {"name": "shop/nightly", "volume": "shop/data", "schedule": "@daily"}
        path = "/backup-schedules" if method == "POST" else "/backup-schedules/nightly?namespace=shop"
        status, answer = await user.send(method, path, {**body, "target": {**target, "endpoint": endpoint}})
        assert status < 300, answer

    async def list_backups(self, *allowed):
        urls = UserUrlGuard(map(ip_network, allowed))
        backups = VolumeBackups(None, state=lambda: self.world.fsm.state, unseal=bytes, urls=urls)
        return await backups.stored("shop/nightly")


@pytest.fixture
async def cluster(fake_dns):
    return await Cluster().found()


# -- volumes


@pytest.mark.parametrize("body", [NFS, CIFS], ids=["nfs", "cifs"])
async def test_a_members_volume_server_may_not_be_a_node_address(cluster, fake_dns, body):
    await cluster.create_volume(cluster.member, body)
    for address in ("127.0.0.1", "::1", "::ffff:127.0.0.1", NODE, f"::ffff:{NODE}", "10.244.3.1"):
        fake_dns["nas.test"] = [address]
        with pytest.raises(InvalidSpec, match=r"shop/films: servers may not be on a node .*nas\.test.*allowed_targets"):
            await cluster.mount()
    fake_dns["nas.test"] = [NODE]
    assert (await cluster.mount(NODE)).options["o"].startswith(f"addr={NODE}")
    del fake_dns["nas.test"]
    with pytest.raises(EngineError, match=r"shop/films: server nas\.test: "):
        await cluster.mount()


async def test_the_engine_gets_the_checked_address_and_no_name(cluster, fake_dns):
    await cluster.create_volume(cluster.member, CIFS)
    fake_dns["nas.test"] = [f"127.0.0.1 {NAS}", NAS, OTHER_NAS]
    first, again, moved = [await cluster.mount() for _ in range(3)]
    options = f"addr={NAS},nodfs,username=ann,password=tulip"
    assert first.options == {"type": "cifs", "o": options, "device": f"//{NAS}/films"}
    assert first.name == again.name != moved.name, "the engine keeps the options of a volume that it has"


async def test_servers_set_by_admins_or_earlier_versions_are_not_checked(cluster, fake_dns):
    fake_dns["nas.test"] = [NODE]
    await cluster.create_volume(cluster.admin, NFS)
    assert (await cluster.mount()).options["o"] == "addr=nas.test"
    earlier = await Cluster().found(level=3)
    await earlier.create_volume(earlier.member, NFS)
    assert earlier.world.fsm.state.volumes["shop/films"].access is None


# -- backups


class _EmptyStore(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.hosts.append(self.headers["Host"])
        body = b"" if self.server.redirect else b"<ListBucketResult></ListBucketResult>"
        self.send_response(307 if self.server.redirect else 200)
        if self.server.redirect:
            self.send_header("Location", self.server.redirect)
            self.send_header("x-amz-bucket-region", "eu-west-1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format, *args):
        pass


@pytest.fixture
def store_servers():
    """Two servers with the same port, at 127.0.0.1 and 127.0.0.2. `hosts` has the Host header of each request."""
    with ExitStack() as stack:
        first = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _EmptyStore))
        second = stack.enter_context(ThreadingHTTPServer(("127.0.0.2", first.server_port), _EmptyStore))
        for server in (first, second):
            server.hosts, server.redirect = [], ""
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
        yield first, second


@pytest.mark.slow
async def test_a_members_backup_store_may_not_be_a_node_address(cluster, fake_dns, store_servers):
    fake_dns["s3.test"], host = ["127.0.0.1"], f"s3.test:{store_servers[0].server_port}"
    await cluster.schedule(cluster.member, f"http://{host}")
    with pytest.raises(BackupStoreFailed, match=r"servers may not be on a node .*s3\.test, 127\.0\.0\.1"):
        await cluster.list_backups()
    assert store_servers[0].hosts == []
    assert await cluster.list_backups("127.0.0.1") == []
    assert store_servers[0].hosts == [host]
    del fake_dns["s3.test"]
    with pytest.raises(BackupStoreFailed, match="Could not connect"):
        await cluster.list_backups("127.0.0.1")


async def test_a_second_dns_lookup_or_a_redirect_cannot_change_the_address(cluster, fake_dns, store_servers):
    allowed, other = store_servers
    await cluster.schedule(cluster.member, f"http://s3.test:{allowed.server_port}")
    fake_dns["s3.test"] = ["127.0.0.1", "127.0.0.2"]
    assert await cluster.list_backups("127.0.0.1") == []
    fake_dns["s3.test"], allowed.redirect = ["127.0.0.1", "127.0.0.2"], f"http://127.0.0.2:{other.server_port}/backups"
    with pytest.raises(BackupStoreFailed, match="may not be on a node"):
        await cluster.list_backups("127.0.0.1")
    assert (len(allowed.hosts), other.hosts) == (2, [])


async def test_tls_verifies_the_name_and_not_the_address(cluster, fake_dns, tmp_path, monkeypatch):
    bundle, context = self_signed("s3.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "pem").write_text(bundle.chain + bundle.key)
    context.load_cert_chain(tmp_path / "pem")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "pem"))
    fake_dns["s3.test"] = fake_dns["other.test"] = ["127.0.0.1"]
    with ThreadingHTTPServer(("127.0.0.1", 0), _EmptyStore) as server, ExitStack() as stack:
        server.hosts, server.redirect, server.socket = [], "", context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        stack.callback(server.shutdown)
        await cluster.schedule(cluster.member, f"https://s3.test:{server.server_port}")
        assert await cluster.list_backups("127.0.0.1") == []
        await cluster.schedule(cluster.member, f"https://other.test:{server.server_port}", "PUT")
        with pytest.raises(BackupStoreFailed, match="SSL validation failed"):
            await cluster.list_backups("127.0.0.1")


async def test_store_address_checks_depend_on_who_configured_the_store(cluster, fake_dns, store_servers):
    fake_dns["s3.test"], endpoint = ["127.0.0.1"], f"http://s3.test:{store_servers[0].server_port}"
    await cluster.schedule(cluster.admin, endpoint)
    await cluster.schedule(cluster.member, endpoint, "PUT", access_key_id="renewed")
    assert await cluster.list_backups() == []
    for user in (cluster.member, cluster.admin):
        await cluster.schedule(user, endpoint, "PUT", bucket="another")
        with pytest.raises(BackupStoreFailed, match="may not be on a node"):
            await cluster.list_backups()


async def test_schedules_of_earlier_versions_keep_working(fake_dns, store_servers):
    fake_dns["s3.test"], cluster = ["127.0.0.1"], await Cluster().found(level=3)
    await cluster.schedule(cluster.member, f"http://s3.test:{store_servers[0].server_port}")
    assert await cluster.list_backups() == []


async def test_a_store_that_runs_in_the_cluster_is_reached_at_its_published_port(cluster, fake_dns):
    fake_dns["s3.test"] = [NODE]
    urls, state = UserUrlGuard(leads_to_apps=lambda port, ipv6: port == 9000), cluster.world.fsm.state
    assert list(map(str, await urls.addresses("s3.test", 9000, cluster=state))) == [NODE]
    with pytest.raises(httpx2.ConnectError):
        await urls.addresses("s3.test", 4483, cluster=state)

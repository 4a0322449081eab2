"""Tests that no API write by one tenant's owner changes another tenant's names, ports, files or images.

The writes pass the real routes and the real state machine, and every container that they ask for runs. The packets
pass the real kernel, as UDP and TCP over IPv4 and IPv6.
 `tests/runtime/proxy/test_guards.py` has the same property for HAProxy's routes, and
`tests/runtime/test_two_tenants.py` for what the engine gets.
"""

import zlib
from collections import Counter, defaultdict
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from api import state_catch_up
from consensus import commands as c
from consensus.model.cluster_image import ImageVersion
from consensus.model.overlay_network import IPV6, Capability, OverlayMode, OverlayReport, OverlayStatus
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.data_mounts.plan import plan_data_mounts
from runtime.network.dns import name_resolution
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.frontends import first_port, port_number
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.route_table import RouteTable
from tests.api.conftest import Client, World
from tests.runtime.network.nft.kernel import NODE, Wiring, to_ipv6
from tests.runtime.network.nft.test_large_rulesets import needs_kernel

WEB, DB, OTHER, OUTSIDE = "10.244.0.2", "10.244.0.3", "10.244.0.4", "192.0.2.50"
"""The containers of the tenant `shop`, the first container of the tenant `blog`, and a machine outside."""
POLICY, SAME_CRC = "plumless", "buckeroo"
assert zlib.crc32(POLICY.encode()) == zlib.crc32(SAME_CRC.encode())
POLICIES, SECRETS = "/security/network-policies", "/security/secrets"
UDP = {"container_port": 53, "protocol": "udp"}
FILES = {"secrets": [{"name": "key"}], "configs": [{"name": "conf"}], "volumes": [{"name": "data", "mount_path": "/d"}]}
ADMITTED = [{"protocol": "udp", "port_min": 53}, {"protocol": "tcp", "port_min": 54}]
SHOP = [
    (f"{SECRETS}/create", {"name": "key", "value": "the shop's"}),
    ("/config-files", {"name": "conf", "content": "the shop's"}),
    ("/volumes/create", {"name": "data"}),
    (
        "/deploy",
        {"name": "web", "image": "app:1", "networks": ["back"]}
        | {"ports": [{**UDP, "host_port": 5353}, {"container_port": 53, "host_port": 5353}]},
    ),
    (
        "/deploy",
        {"name": "my-db", "image": "postgres:16", "networks": ["back"], "aliases": ["sql"], "stable_names": True}
        | {"ports": [UDP, {**UDP, "container_port": 54, "host_port": 5354, "host_address": NODE}], **FILES},
    ),
    (
        POLICIES,
        {"name": POLICY, "selector": {"labels": {"app": "my-db"}}}
        | {"ingress_rules": [{"ports": ADMITTED, "from": [{"selector": {}}]}]},
    ),
]
OWN_NAMES = (
    *("web", "my-db", "sql", "web.shop", "web.local", "web.shop.local", "vip.web", "vip.my-db", "1.my-db"),
    *("my-db-0.my-db", "web.shop.svc.cluster.local", "localhost", "a.localhost"),
)
FOREIGN_NAMES = ("example.com", "www.example.com", "example.xn--p1ai", "printer", "printer.local")
"""The shop's containers expect the answers of the upstream resolver for these."""

# -- the writes: the shop's own names and numbers, and near misses

BARE = ("web", "my-db", "sql", "key", "conf", "data", "example", "www.example", "printer", "vip", "1", "my-db-0")
NAME = st.sampled_from([*BARE, "web.shop", "vip.web", "web.local", "localhost", "a", "web\n", "data-IN-shop"])
REFERENCE = st.one_of(NAME, NAME, st.builds("{}/{}".format, st.sampled_from(["shop", "default", "blog"]), NAME))
TAKEN = ("com", "local", "localhost", "web", "my-db", "xn--p1ai", "svc", "shop", "default", "shop\n")
NAMESPACE = st.sampled_from(["blog"] * 30 + ["my-db"] * 8 + list(TAKEN))
ADDRESS = st.sampled_from([NODE, WEB, DB, OUTSIDE, "0.0.0.0", "::", f"::ffff:{NODE}", "::%x", "fe80::1%x", "::1%\n"])
HOST_PORT = st.sampled_from([5353, 5354, 5355, 5356])
PROTOCOL = st.sampled_from(["udp", "udp", "tcp"])


def fields(required, **optional):
    return st.fixed_dictionaries(required, optional=optional)


def some(item):
    return st.lists(item, min_size=1, max_size=2)


def row(**more):
    return {"name": NAME, "namespace": NAMESPACE, **more}


def features(**choices):
    """One or two of the fields. With more of them, nearly every request would be refused for one."""
    return some(st.one_of(*(fields({key: value}) for key, value in choices.items()))).map(
        lambda chosen: {key: value for each in chosen for key, value in each.items()}
    )


def merged(first, second):
    return st.builds(lambda a, b: a | b, first, second)


PORT = fields({"container_port": st.just(53), "protocol": PROTOCOL, "host_port": HOST_PORT}, host_address=ADDRESS)
IMAGE = st.sampled_from(["app:1", "postgres:16", "shop/app:1", "127.0.0.1:4484/shop/app:1"])
APP = merged(
    fields(row(image=IMAGE, ports=st.just([UDP]))),
    features(
        ports=some(PORT) | some(fields({"container_port": st.just(53), "service": REFERENCE})),
        service=REFERENCE,
        aliases=some(REFERENCE),
        networks=some(st.sampled_from(["back", "shop_back", "shop:back", "shop/", "back\n", "front"])),
        labels=st.just({"app": "my-db", "kubernetes.io/metadata.name": "shop"}),
        volumes=fields({"name": REFERENCE, "mount_path": st.just("/d")}, per_replica=st.booleans()).map(lambda v: [v]),
        secrets=some(fields({"name": REFERENCE})),
        configs=some(fields({"name": REFERENCE})),
        stable_names=st.just(True),
        internal=st.just(True),
    ),
)
SERVICE = features(
    ports=some(fields({"port": st.just(53), "protocol": PROTOCOL}, host_port=HOST_PORT)),
    endpoints=some(fields({"ip_address": ADDRESS})),
    weights=st.dictionaries(REFERENCE, st.just(0), max_size=1),
)
SELECTOR = fields({}, labels=st.just({"app": "my-db"}), namespace=st.sampled_from(["*", "shop", "blog"]))
BLOCK = st.sampled_from(["0.0.0.0/0", "::/0", "10.244.0.0/24", "fe80::%x/64"])
PEERS = some(fields({"selector": SELECTOR}) | fields({"ip_block": BLOCK}))
RULE_PORTS = some(fields({"protocol": st.sampled_from(["UDP", "icmp", "udp\n"])}))
POLICY_NAME = st.sampled_from([POLICY, SAME_CRC, SAME_CRC, "nodes", "p\n"])
POLICY_BODY = merged(
    fields({"name": POLICY_NAME, "namespace": NAMESPACE | st.none()}),
    features(
        selector=SELECTOR,
        ingress_rules=some(fields({}, ports=RULE_PORTS, **{"from": PEERS})),
        egress_rules=some(fields({}, ports=RULE_PORTS, to=PEERS)),
        traffic_logging=st.just(True),
    ),
)


def at(collection, name=NAME, end=""):
    query = st.sampled_from(["", "", "?namespace=shop", "?namespace=blog"])
    return st.builds(lambda name, query: f"{collection}/{name.strip()}{end}{query}", name, query)


def write(method, path, body=None):
    return st.tuples(
        st.just(method), st.just(path) if isinstance(path, str) else path, st.none() if body is None else body
    )


WRITE = st.one_of(
    *(write("POST", "/deploy", APP) for _ in range(4)),
    write("POST", "/services", merged(fields(row()), SERVICE)),
    write("PUT", at("/services"), SERVICE),
    write("POST", POLICIES, POLICY_BODY),
    write("PUT", at(POLICIES, POLICY_NAME), POLICY_BODY),
    write("POST", "/volumes/create", fields(row())),
    write("POST", at("/volumes", end="/clone"), fields({"name": REFERENCE})),
    write("POST", f"{SECRETS}/create", fields(row(value=st.just("the blog's")))),
    write("PUT", at(SECRETS), st.just({"value": "the blog's"})),
    write("POST", "/config-files", fields(row(content=st.just("the blog's")))),
    write("PUT", at("/config-files"), st.just({"content": "the blog's"})),
    write("POST", "/scale", fields({"name": REFERENCE, "replicas": st.sampled_from([0, 2])})),
    write("DELETE", st.one_of(*map(at, ("/apps", "/services", "/volumes", SECRETS, "/config-files")))),
    write("DELETE", at(POLICIES, POLICY_NAME)),
    write("PUSH", "blog", IMAGE),
)


class Scenario:
    """A cluster in which the shop runs, and the owner of the blog has taken all namespaces that it may."""

    async def set_up(self, shop_level, blog_level):
        world = self.world = World()
        world.volumes.held = defaultdict(bytes)
        await world.found()
        facts = replace(self.state.nodes["node-1"].facts, overlay=OverlayMode.VXLAN)
        await world.propose(c.StartNode(node_id="node-1", boot_id="b2", facts=facts))
        assert self.state.nodes["node-1"].subnet == "10.244.0.0/24"
        await world.propose(c.ExtendOverlay("fd12::/48", ipv6=True))
        report = OverlayReport(OverlayStatus.CONNECTED, "", (Capability(IPV6, True, "the kernel's"),))
        await world.propose(c.ReportOverlay("node-1", "b2", report))
        assert self.state.nodes["node-1"].subnet6 == "fd12::/64"
        admin, owners = Client(world, await world.login()), {}
        await admin.send("POST", "/roles", {"name": "nothing", "permissions": []})
        for name, level in (("shop", shop_level), ("blog", blog_level)):
            await admin.send("POST", "/users", {"username": name, "password": f"{name}-password", "role": "nothing"})
            tenant = {"name": name, "namespaces": [name], "owner_id": name, "isolation_level": level}
            assert (await admin.send("POST", "/tenants", tenant))[0] == 201
            owners[name] = Client(world, await world.login(name))
        self.admin, self.owner, self.host_count = admin, owners["blog"], 2
        await self.push("shop", "app:1")
        for path, body in SHOP:
            status, answer = await (admin if path == POLICIES else owners["shop"]).send(
                "POST", path, {**body, "namespace": "shop"}
            )
            assert status == 201, answer
            await self.run_containers()
        assert await self.write("POST", "/deploy", {"name": "first", "namespace": "blog", "image": "x", "ports": [UDP]})
        return self

    @property
    def state(self):
        return self.world.fsm.state

    async def push(self, namespace, image):
        """What the registry proposes at the end of a push or a build."""
        digest = f"sha256:{zlib.crc32(namespace.encode()):064x}"
        version = ImageVersion(digest=digest, size_bytes=1, blobs=[], holders=["node-1"])
        await self.world.propose(c.PushImage(namespace=namespace, image=image, version=version))

    async def write(self, method, path, body):
        """Returns whether the blog's write was accepted."""
        if method == "PUSH":
            await self.push(path, body)
            return True
        if (namespace := (body or {}).get("namespace")) not in (None, "blog"):
            await self.owner.send("POST", "/tenants/blog/namespaces", {"namespace": namespace})
        status, answer = await self.owner.send(method, path, body)
        if (method, path, namespace) == ("POST", POLICIES, "blog"):
            # Only users with a role in the cluster make policies. They do so as the blog asks.
            status, answer = await self.admin.send(method, path, body)
        assert status < 500, answer
        await self.run_containers()
        return status < 400

    async def run_containers(self):
        for task in [task for task in self.state.tasks.values() if task.node_id is None]:
            await self.world.propose(c.PlaceTasks([c.Placement(task.id, "node-1")]))
            address, self.host_count = f"10.244.0.{self.host_count}", self.host_count + 1
            addresses = {"ip_address": address, "ip6_address": to_ipv6(address)}
            await self.world.report(task.id, TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, **addresses))

    def observe(self):
        """All that decides what the shop's containers find, mount and run."""
        state, seen = self.state, {}
        for address in (WEB, DB):
            client = ClientIdentifier(state).find_by_address(state, address)
            for name in (*OWN_NAMES, *FOREIGN_NAMES):
                found = name_resolution.resolve_name(state, set(), name, client)
                seen["name", address, name] = found and [(each.address, list(each.ports)) for each in found]
            if state.is_namespace_isolated("shop") or state.is_namespace_isolated("blog"):
                for name in BARE:
                    assert name_resolution.resolve_name(state, set(), f"{name}.blog", client) is None
        table = RouteTable("n1")
        table.update(state, state.apps)
        for frontend, route in table.routes.items():
            if route.service.startswith("shop/") or (port_number(first_port(frontend)), frontend.protocol) == (
                5353,
                "udp",
            ):
                seen["port", frontend] = route
        for task in state.tasks.values():
            spec = state.resolve_task_spec(task)
            if spec.namespace == "shop":
                seen["container", task.id] = task, spec, plan_data_mounts(spec, Path("/files"))
                seen["image", task.id] = state.find_registry_image(spec.pinned_image, "shop")
            else:
                used = [("volumes", spec.volumes), ("secrets", spec.secrets), ("config_files", spec.configs)]
                for kind, mount in ((kind, mount) for kind, mounts in used for mount in mounts):
                    assert getattr(getattr(state, kind).get(mount.name), "namespace", None) != "shop", mount
                held = state.find_registry_image(spec.pinned_image, spec.namespace)
                assert held is None or held != state.find_registry_image("app:1", "shop")
        for kind in ("apps", "services", "volumes", "secrets", "config_files", "network_policies", "cluster_images"):
            for key, stored in getattr(state, kind).items():
                if getattr(stored, "spec", stored).namespace == "shop":
                    seen[kind, key] = stored
        seen["secret"] = self.world.deps.secret_values.open(state, "shop/key", state.secrets["shop/key"].version)
        return seen

    def follow_packets(self, wiring):
        """Where new connections of the shop, and those to it, arrive."""
        virtual = [self.state.services[f"shop/{name}"].virtual_ip for name in ("web", "my-db", "sql")]
        targets = [*((host, port) for host in (WEB, DB) for port in (53, 54)), (NODE, 5353), (NODE, 5354)]
        targets += [(address, 53) for address in virtual]
        arrivals = {(host, target): wiring.follow(host, target) for host in (WEB, DB, OUTSIDE) for target in targets}
        arrivals |= {(host, OUTSIDE): wiring.follow(host, (OUTSIDE, 53)) for host in (WEB, DB)}
        # The blog may close its own containers, but what is closed to them must stay so.
        exposed = {wiring.follow(OTHER, target) for target in targets}
        direct = [*targets[:4], (OUTSIDE, 53)]
        for protocol, spell in (("tcp", str), ("udp", to_ipv6), ("tcp", to_ipv6)):
            for host, port in [*direct, (NODE, 5353)] if spell is str else direct:
                target = spell(host), port
                for source in map(spell, {WEB, DB, OUTSIDE} - {host}):
                    arrivals[source, target, protocol] = wiring.follow(source, target, protocol)
                if host != OUTSIDE:
                    exposed.add(wiring.follow(spell(OTHER), target, protocol))
        return arrivals, exposed - {None}


@pytest.fixture
def wiring(own_network, monkeypatch):
    monkeypatch.setattr(state_catch_up, "CHECK_INTERVAL_S", 0.0)
    with ExitStack() as stack:
        yield Wiring([WEB, DB, OTHER, OUTSIDE], stack, ipv6=True)


def deploy(namespace, name):
    return "POST", "/deploy", {"name": name, "namespace": namespace, "image": "x", "ports": [UDP]}


@needs_kernel
@pytest.mark.parametrize(
    "levels",
    [
        ("soft", "soft"),
        pytest.param(("network_only", "soft"), marks=pytest.mark.soak),
        pytest.param(("soft", "network_only"), marks=pytest.mark.soak),
    ],
    ids="-".join,
)
def test_no_write_of_a_tenant_changes_another_tenant(wiring, levels):
    accepted = Counter()

    async def check(writes):
        scene, compiler, touched = await Scenario().set_up(*levels), RulesetCompiler("node-1"), set()
        scene.world.fsm.add_app_change_listener(touched.update)
        compiler.update(scene.state, (), {})
        wiring.load(compiler, whole=True)
        before, (arrivals, exposed) = scene.observe(), scene.follow_packets(wiring)
        assert before["name", WEB, "my-db-0.my-db"][0][0] == DB
        assert (arrivals[WEB, (DB, 53)], arrivals[WEB, (DB, 54)]) == ((DB, 53), None)
        assert (arrivals[OUTSIDE, (NODE, 5353)], exposed) == ((WEB, 53), {(WEB, 53)})
        assert arrivals[OUTSIDE, (NODE, 5353), "tcp"] == (WEB, 53)
        for protocol, spell, port in (("tcp", str, 54), ("udp", to_ipv6, 53), ("tcp", to_ipv6, 54)):
            to_db = {arrivals[spell(WEB), (spell(DB), each), protocol] for each in (53, 54)}
            assert to_db == {None, (spell(DB), port)}
        for each in writes:
            state = scene.state
            accepted[each[1].split("/")[1] if "/" in each[1] else "images"] += await scene.write(*each)
            if scene.state is state:
                continue
            assert scene.observe() == before, each
            compiler.update(scene.state, touched, {})
            touched.clear()
            wiring.load(compiler)
            now, now_exposed = scene.follow_packets(wiring)
            assert now == arrivals, each
            assert now_exposed <= exposed, each

    @given(st.lists(WRITE, min_size=25, max_size=40))
    @example([("POST", POLICIES, {"name": SAME_CRC, "namespace": "blog", "ingress_rules": [{}]})])
    @example([deploy("com", "example"), deploy("xn--p1ai", "example"), deploy("local", "web.shop")])
    @example([deploy("my-db", name) for name in ("my-db-0", "1", "vip")])
    @example([("POST", "/services", {"name": "vip", "namespace": "my-db", "endpoints": [{"ip_address": OUTSIDE}]})])
    @example([("POST", "/services", {"name": "sql", "namespace": "blog", "endpoints": [{"ip_address": OUTSIDE}]})])
    @settings(max_examples=5, suppress_health_check=list(HealthCheck))
    def run(writes):
        trio.run(check, writes)

    run()
    kinds = {"deploy", "services", "security", "volumes", "config-files", "images"}
    assert kinds <= {kind for kind, count in accepted.items() if count}, "the generator's writes are all refused"

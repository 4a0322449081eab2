"""Tests which DNS resolvers new containers get, depending on whether the node's resolver is running."""

import pytest
import trio
from msgspec.structs import replace

from runtime.network.dns.resolv_conf import ResolvConf
from runtime.network.dns.server import Resolver
from runtime.network.dns.service import DnsService
from runtime.network.dns.sockets import ResolverSockets
from runtime.network.dns.standby_keeper import StandbyController
from runtime.network.dns.upstream import UpstreamResolvers
from runtime.network.overlay.plan import OverlayPlan
from tests.runtime.network.dns.cluster import Cluster
from tests.runtime.network.overlay.fakes import plan_of


class FakeOverlay:
    def __init__(self) -> None:
        self.plan: OverlayPlan | None = plan_of(2)

    async def wait_for_next_report(self) -> None:
        await trio.sleep_forever()


async def test_containers_get_this_nodes_resolver_unless_its_port_is_taken(
    autojump_clock: trio.abc.Clock, tmp_path_factory: pytest.TempPathFactory
) -> None:
    fsm, overlay, folder = Cluster().fsm, FakeOverlay(), tmp_path_factory.mktemp("dns")
    overlay.plan = plan = replace(overlay.plan, subnet="127.0.55.0/24")
    own, other = "127.0.55.1", "10.244.1.1"
    resolver = Resolver(fsm, dead=frozenset, upstream=UpstreamResolvers(ResolvConf))
    standby = StandbyController(fsm, cluster_id="c", node_id="n1", dead=frozenset, identity=folder, path=folder / "s")
    with ResolverSockets.bind(own, 0) as taken:
        names = DnsService(resolver, standby, trio.sleep_forever, port=taken.address[1])
        assert names.list_resolver_addresses(plan) == (own, other)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(names.run, overlay)
            await trio.sleep(1)
            assert (names.list_resolver_addresses(plan), len(names.problems())) == ((other,), 1)
            taken.close()
            await trio.sleep(10)
            assert (names.list_resolver_addresses(plan), names.problems()) == ((own, other), ())
            await names.remove()

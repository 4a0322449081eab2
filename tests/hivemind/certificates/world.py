"""A leader that obtains certificates, with a replicated state of its own."""

import random
from collections.abc import Callable

import trio

from consensus import commands as c
from consensus.log.errors import Unavailable
from consensus.model.app_spec import Port
from consensus.model.certificate import Certificate
from consensus.model.http_route import HttpRoute
from consensus.outcomes import Done
from consensus.replica.proposer import CommittedCommand
from hivemind.certificates.acme_accounts import CredentialSources
from hivemind.certificates.backoff import OrderTiming
from hivemind.certificates.controller import CertificateController
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.credentials.sealing import MemberKeys
from hivemind.peer.ca import ClusterCA
from tests.consensus.making import Feed, spec
from tests.sim.orchestrator_world import Leadership
from tests.support.pebble import Pebble

BEGIN_S = 1_750_000_000.0
CA = ClusterCA.generate("c1", now_s=BEGIN_S)


class World:
    """A leader that obtains certificates. `stored` are the secrets and config files that its settings may name."""

    def __init__(self) -> None:
        self.member_key = bytes(32)
        self.feed, self.stored, self._begun = Feed(), dict[str, str](), trio.current_time()
        self.feed.add_nodes(1)
        self.keys = DataKeyCipher(lambda: self.feed.state, MemberKeys(lambda: [self.member_key]), self.clock)
        self.leadership = Leadership()
        self.sources = CredentialSources(
            secret=lambda name: self.stored[name].encode(),
            config_file=lambda name: self.stored[name].encode(),
            ca=lambda: CA,
        )
        self.lost: type | None = None
        """The next command of this type does not reach the cluster, after which `has_lost` is set."""
        self.has_lost = trio.Event()

    def clock(self) -> float:
        return BEGIN_S + trio.current_time() - self._begun

    async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        await trio.lowlevel.checkpoint()
        if type(command) is self.lost:
            self.lost = None
            self.has_lost.set()
            raise Unavailable("no leader")
        return CommittedCommand(self.feed.fsm.index, self.feed(command, time_s=self.clock()))

    def use(self, server: Pebble, **settings: str) -> None:
        self.stored["ca"] = server.ca
        values = {"acme_directory": server.directory, "acme_ca": "ca", "dns_resolvers": server.dns, **settings}
        self.change(**values)

    def deploy(self, *domains: str) -> None:
        routes = [HttpRoute(domain=domain) for domain in domains]
        name = f"web-{len(self.feed.state.apps)}"
        self.feed.accepted(c.DeployApp(spec(name, ports=[Port(80)], routes=routes)))

    def change(self, **settings: str | None) -> None:
        values = {f"domains.{key}": value for key, value in settings.items()}
        assert self.feed(c.ChangeSettings(values), time_s=self.clock()) == Done()

    def make_controller(self, pace: OrderTiming | None = None) -> CertificateController:
        return CertificateController(
            self.feed.fsm,
            self,
            self.leadership,
            self.keys,
            self.sources,
            rng=random.Random(1),
            now_s=self.clock,
            pace=pace,
        )

    async def lead_until(
        self, done: Callable[[], object], pace: OrderTiming | None = None, seconds: float = 60
    ) -> None:
        keeper = self.make_controller(pace)
        with trio.fail_after(seconds):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keeper.run)
                while not done():
                    await self.feed.fsm.watch.wait_past_index(self.feed.fsm.watch.index)
                nursery.cancel_scope.cancel()

    def row(self, domain: str) -> Certificate:
        return self.feed.state.certificates[domain]

    def has(self, domain: str) -> Callable[[], bool]:
        return lambda: domain in self.feed.state.certificates and self.row(domain).issued is not None

    def failure(self, domain: str) -> Callable[[], str]:
        """The reason of its last failure."""

        def reason() -> str:
            row = self.feed.state.certificates.get(domain)
            return "" if row is None or row.failure is None else row.failure.reason

        return reason

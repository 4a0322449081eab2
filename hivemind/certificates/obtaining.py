"""Obtains and renews the certificates that routes want, while this node leads.

Each step of an order is in the replicated state before the next one begins, so a new leader goes on with the same
order. A domain has one order at a time, and after a failure the next one waits, longer each time.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial

import structlog
import trio
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import AnyCommand, IssueCertificate, RenewCertificate, ReportOrder
from consensus.log.errors import ConsensusError
from consensus.model.certificate import Certificate, CertificateOrder, Source
from consensus.model.domain_settings import OWN_CA, DomainSettings
from consensus.model.namespace import short
from consensus.model.setting import section_of
from consensus.outcomes import Refusal
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.certificates import pem
from hivemind.certificates.accounts import Accounts, Sources
from hivemind.certificates.acme import AcmeAway, AcmeClient, AcmeError, AcmeUnreachable, renewal_name
from hivemind.certificates.agenda import agenda, source_of
from hivemind.certificates.cluster_signed import signed
from hivemind.certificates.dns_records import DnsHook, Visible, visible_everywhere
from hivemind.certificates.orders import PlacedOrder, answers
from hivemind.certificates.public_names import is_address
from hivemind.certificates.ready_nodes import Answering
from hivemind.certificates.uploads import sealed
from hivemind.credentials.data_keys import DataKeys
from hivemind.orchestrator.leading import while_leading
from hivemind.orchestrator.raft_view import RaftView
from hivemind.peer.ca import dump_key
from runtime.peers.errors import CertificateInvalid
from runtime.supervision.containment import contain

log = structlog.get_logger()

AT_ONCE = 4
"""Orders under way at a time, of different domains."""
LONGEST_WAIT_S = 3600.0
"""Between two looks at the wall clock, which may be changed meanwhile."""
_OF_CLUSTER = "it is from the cluster's own CA, which clients must trust: `hivemind admin ca` on a node prints that"
_GATHER_S = 0.2
"""How long changes of the state are gathered before the agenda is made again."""


class Pace(Struct, frozen=True, kw_only=True):
    """The intervals at which certificates are ordered.

    Attributes:
        retry_s, last_retry_s: the first and the longest pause of a domain after a failure. Each is four times as long
            as the one before. Let's Encrypt allows five failures an hour.
        limited_s: the pause of all new orders after the server has refused one because there were too many.
        renewal_info_s: how often the server is asked when to renew, as RFC 9773 recommends.
    """

    retry_s: float = 60.0
    last_retry_s: float = 86_400.0
    limited_s: float = 60.0
    renewal_info_s: float = 6 * 3600.0

    def pause_s(self, failures: int) -> float:
        """`failures`: in a row, this one included."""
        return min(self.last_retry_s, self.retry_s * 4.0 ** min(failures - 1, 20))


FAST = Pace(retry_s=1.0, limited_s=1.0)
"""For clusters on one machine."""


class _Overtaken(Exception):
    """The cluster refuses a step, as after a user has deleted or uploaded the certificate."""


class _Unreachable(Struct, frozen=True):
    """What one order has learned for all others: with these settings, the server does not answer."""

    settings: DomainSettings
    reason: str
    until: float


class CertificateKeeper:
    """`now_s`: Unix time. `visible`: as `dns_records.Visible`. `answering`: None if nodes answer at once."""

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        keys: DataKeys,
        sources: Sources,
        *,
        rng: random.Random,
        now_s: Callable[[], float],
        pace: Pace | None = None,
        visible: Visible = visible_everywhere,
        answering: Answering | None = None,
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._keys = keys
        self._sources = sources
        self._accounts = Accounts(fsm, keys, sources, self._propose)
        self._rng = rng
        self._now_s = now_s
        self._pace = pace or Pace()
        self._visible = visible
        self._answering = answering
        self._woken = trio.Event()
        self._limited_until = -1.0
        self._unreachable: _Unreachable | None = None

    async def run(self) -> None:
        """Until cancelled."""
        await while_leading(self._raft, self._lead)

    async def _lead(self, _term: int) -> None:
        working: set[str] = set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow)
            nursery.start_soon(self._renew_lost)
            nursery.start_soon(self._follow_server)
            while True:
                self._woken = trio.Event()
                now_s, begun = self._now_s(), trio.current_time()
                # In a thread, because it takes 20 ms for 1,000 domains.
                todo = await trio.to_thread.run_sync(agenda, self._fsm.state, now_s)
                planned_s = trio.current_time() - begun
                for command in todo.commands:
                    try:
                        await self._proposer.propose(command)
                    except ConsensusError as error:
                        log.info("certificate_not_requested", reason=str(error))
                        await trio.sleep(1.0)
                for name in todo.due:
                    if name not in working and len(working) < AT_ONCE:
                        working.add(name)
                        nursery.start_soon(self._work, name, working)
                with trio.move_on_after(min(LONGEST_WAIT_S, max(0.0, todo.next_s - now_s))):
                    await self._woken.wait()
                # Under constant changes, planning takes a tenth of the time at most.
                await trio.sleep(max(_GATHER_S, 10 * planned_s))

    async def _follow(self) -> None:
        """Wakes the leader after changes of the tables that its agenda follows from."""
        fsm, seen = self._fsm, None
        while True:
            state = fsm.state
            now = (state.certificates, state.apps if state.apps_by_domain else None, state.settings)
            if seen is None or any(a is not b for a, b in zip(now, seen, strict=True)):
                seen = now
                self._woken.set()
            await fsm.watch.wait_past(fsm.watch.index)

    async def _renew_lost(self) -> None:
        """Asks for new certificates in place of those whose keys were lost, as after the restoration of a backup."""
        state = self._fsm.state
        used = {row.issued.data_key for row in state.certificates.values() if row.issued is not None}
        lost = {key for key in used if not self._keys.has(state, key)}
        for name, row in state.certificates.items():
            if row.source != "uploaded" and row.issued is not None and row.issued.data_key in lost:
                try:
                    await self._proposer.propose(RenewCertificate(name))
                except ConsensusError as error:
                    log.info("certificate_not_renewed", certificate=name, reason=str(error))

    async def _follow_server(self) -> None:
        """Asks the ACME server when to renew its certificates. It names an earlier time if it has to revoke them."""
        while True:
            await trio.sleep(self._rng.uniform(0.5, 1.0) * self._pace.renewal_info_s)
            state = self._fsm.state
            settings = section_of(state.settings, DomainSettings)
            rows = [row for row in state.certificates.values() if row.source == "acme" and row.issued is not None]
            if not rows or settings.acme_directory == OWN_CA:
                continue
            try:
                async with self._accounts.client(settings) as client:
                    for row in rows:
                        await self._renew_if_asked(client, row.name, _renewal_name(row))
            except (AcmeError, ConsensusError) as error:
                log.info("renewal_times_not_read", reason=str(error))
            except Exception as error:
                contain("renewal times", error)

    async def _renew_if_asked(self, client: AcmeClient, name: str, certificate: str) -> None:
        """Raises AcmeError, ConsensusError."""
        window = await client.renewal_window(certificate)
        if window is None:
            return
        start_s, end_s = window.start.timestamp(), window.end.timestamp()
        # The same share of the window for each question, and another one for each certificate.
        share = random.Random(certificate).random()
        if start_s + share * (end_s - start_s) <= self._now_s():
            log.info("certificate_renewal_advised", certificate=name)
            await self._proposer.propose(RenewCertificate(name))

    async def _work(self, name: str, working: set[str]) -> None:
        """Works on one certificate until it is there, or until the reason why not is in the state."""
        try:
            try:
                await self._obtain(name)
            except (AcmeError, pem.Unusable, CertificateInvalid) as error:
                await self._failed(name, error)
            except (_Overtaken, ConsensusError):
                raise
            except Exception as error:
                contain(f"certificate {name}", error)
                await self._failed(name, AcmeError(f"{type(error).__name__}: the log of the leader has more"))
        except (_Overtaken, ConsensusError) as error:
            log.info("certificate_not_recorded", certificate=name, reason=str(error))
            # The server must not get an order after the other that the cluster does not remember.
            if name in self._fsm.state.certificates:
                await trio.sleep(self._pace.retry_s)
        finally:
            working.discard(name)
            self._woken.set()

    async def _failed(self, name: str, error: Exception) -> None:
        row = self._row(name)
        failures = 1 if row.failure is None else row.failure.attempts + 1
        pause_s = self._pace.pause_s(failures) * self._rng.uniform(0.9, 1.1)
        if isinstance(error, AcmeError):
            pause_s = max(pause_s, error.retry_after_s)
            if error.kind == "rateLimited":
                self._limited_until = trio.current_time() + self._pace.limited_s
        log.warning("certificate_failed", certificate=name, reason=str(error), retry_in_s=round(pause_s))
        # An order stays valid while its server is away.
        order = row.order if isinstance(error, AcmeAway) else None
        await self._propose(ReportOrder(name=name, order=order, failure=str(error), retry_at_s=self._now_s() + pause_s))

    def _row(self, name: str) -> Certificate:
        row = self._fsm.state.certificates.get(name)
        if row is None or row.source == "uploaded":
            raise _Overtaken(f"certificate {name!r} was deleted or uploaded meanwhile")
        return row

    async def _propose(self, command: AnyCommand) -> None:
        outcome = (await self._proposer.propose(command)).outcome
        if isinstance(outcome, Refusal):
            raise _Overtaken(outcome.message)

    async def _obtain(self, name: str) -> None:
        settings = section_of(self._fsm.state.settings, DomainSettings)
        if source_of(short(name), settings) == "cluster":
            await self._sign(name)
            return
        known = self._unreachable
        is_known = known is not None and known.settings == settings and trio.current_time() < known.until
        if known is not None and is_known and not self._row(name).renewal_asked:
            raise AcmeUnreachable(known.reason)
        try:
            await self._ask_server(name, settings)
        except AcmeUnreachable as error:
            self._unreachable = _Unreachable(settings, str(error), trio.current_time() + self._pace.retry_s / 2)
            raise

    async def _ask_server(self, name: str, settings: DomainSettings) -> None:
        async with self._accounts.client(settings) as client:
            try:
                await self._order(name, client, settings)
            except AcmeError as error:
                if error.kind != "accountDoesNotExist":
                    raise
                await self._accounts.register(client, settings)
                await self._propose(ReportOrder(name=name))
                await self._order(name, client, settings)

    # -- the cluster's own CA

    async def _sign(self, name: str) -> None:
        key = ec.generate_private_key(ec.SECP256R1())
        now = datetime.fromtimestamp(self._now_s(), UTC)
        ca = self._sources.ca()
        certificate = signed(ca, key.public_key(), [short(name)], now)
        chain = certificate.public_bytes(serialization.Encoding.PEM).decode()
        await self._issue(name, "cluster", chain, key)

    async def _issue(self, name: str, source: Source, chain: str, key: ec.EllipticCurvePrivateKey) -> None:
        read = partial(pem.read, chain, dump_key(key), self._now_s(), by_user=False)
        found = await trio.to_thread.run_sync(read)
        # Who has an ACME server of their own knows its CA.
        issued, data_key = sealed(self._keys, replace(found, remark=_OF_CLUSTER if source == "cluster" else ""))
        await self._propose(IssueCertificate(name=name, source=source, issued=issued, data_key=data_key))
        until = datetime.fromtimestamp(issued.not_after_s, UTC)
        log.info("certificate_issued", certificate=name, issuer=issued.issuer, until=until.isoformat())

    # -- the ACME server

    async def _order(self, name: str, client: AcmeClient, settings: DomainSettings) -> None:
        domain = short(name)
        if domain.startswith("*.") and not settings.dns_hook:
            raise AcmeError("a wildcard needs a DNS record as proof: set `domains.dns_hook`, or upload a certificate")
        hook = None
        if settings.dns_hook and not is_address(domain):
            login = self._sources.text(settings, "dns_secret")
            hook = DnsHook(settings.dns_hook, login.encode() or None, self._visible)
        order = self._row(name).order
        key = None
        if order is not None and order.directory == client.directory:
            key = self._accounts.opened(order.key, order.data_key, _of_order(order.url))
        if order is None or key is None:
            if trio.current_time() < self._limited_until:
                await trio.sleep_until(self._limited_until)
            order, key = await self._begin(name, client)
        else:
            log.info("certificate_order_continues", certificate=name)
        if hook is None and self._answering is not None:
            # The server counts failures.
            await self._answering(domain, order.answers, settings.http_port)
        chain = await PlacedOrder(client, order.url, key, hook).chain(domain)
        await self._issue(name, "acme", chain, key)

    async def _begin(self, name: str, client: AcmeClient) -> tuple[CertificateOrder, ec.EllipticCurvePrivateKey]:
        """Places an order, and tells all nodes what they have to answer."""
        url, placed = await client.order(short(name), _renewal_name(self._row(name)))
        key = ec.generate_private_key(ec.SECP256R1())
        value = self._keys.seal(dump_key(key).encode(), _of_order(url))
        order = CertificateOrder(
            url=url,
            directory=client.directory,
            key=value.sealed,
            data_key=value.data_key.id,
            answers=await answers(client, placed),
        )
        await self._propose(ReportOrder(name=name, order=order, data_key=value.data_key))
        return order, key


def _renewal_name(row: Certificate) -> str:
    """The name of the present certificate at its ACME server; "" if there is none."""
    if row.issued is None or row.source != "acme":
        return ""
    return renewal_name(x509.load_pem_x509_certificate(row.issued.chain.encode()))


def _of_order(url: str) -> bytes:
    return b"acme-order:" + url.encode()

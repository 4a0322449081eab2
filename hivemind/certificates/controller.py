"""Obtains and renews the TLS certificates that routes need. Runs on the leader.

Each step of an ACME order is stored in the replicated state before the next step starts, so a new leader continues the
same order. A domain has only one order at a time, and failures are retried with exponential backoff.
"""

import operator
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
from consensus.log.feature_levels import CERTIFICATE_DIRECTORIES
from consensus.model.certificate import Certificate, CertificateOrder, Source
from consensus.model.domain_settings import OWN_CA, DomainSettings
from consensus.model.namespace import strip_namespace
from consensus.model.setting import read_settings_section
from consensus.outcomes import Refusal
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.certificates import pem
from hivemind.certificates.acme_accounts import AcmeAccounts, CredentialSources
from hivemind.certificates.acme_server_change import is_from_another_acme_server
from hivemind.certificates.backoff import OrderTiming, compute_earliest_renewal_s
from hivemind.certificates.challenge_readiness import ChallengeWaiter
from hivemind.certificates.cluster_signed import issue_server_certificate
from hivemind.certificates.dns_lookups import DnsLookups
from hivemind.certificates.public_names import is_ip_address
from hivemind.certificates.renewal_schedule import choose_issuer, list_plan_inputs, plan_certificates
from hivemind.certificates.uploads import encrypt_certificate
from hivemind.credentials.data_keys import DataKeyCipher
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.peer.ca import encode_private_key_pem
from runtime.peers.errors import CertificateInvalid
from runtime.preloading import preloaded
from runtime.supervision.error_boundary import report_error
lazy from hivemind.certificates.acme import AcmeClient, AcmeError, AcmeUnreachable, compute_renewal_id
lazy from hivemind.certificates.acme_order import PlacedOrder, fetch_challenge_responses
lazy from hivemind.certificates.dns_challenge_webhook import DnsChallengeProvider, WebhookDnsProvider
lazy from hivemind.certificates.lego.dns_provider import LegoDnsProvider

log = structlog.get_logger()

MAX_CONCURRENT_ORDERS = 4
"""The maximum number of orders in progress at once, each for a different domain."""
MAX_SLEEP_S = 3600.0
"""The longest sleep before checking the wall clock again, since the clock may have been changed."""
_CLUSTER_CA_REMARK = (
    "it is from the cluster's own CA, which clients must trust: `hivemind admin ca` on a node prints that"
)
_ATTEMPTS_PER_ORDER = 8
"""An order is abandoned after this many consecutive failures, even if the server has not invalidated it."""
_DEBOUNCE_S = 0.2
"""How long state changes are batched before the work is planned again."""


class _Overtaken(Exception):
    """The cluster rejected a step of an order, for example because a user deleted or uploaded the certificate."""


class _CachedServerOutage(Struct, frozen=True):
    """A cached failure, shared by all orders: the ACME server is unreachable with these settings."""

    settings: DomainSettings
    reason: str
    until: float


class CertificateController:
    """The controller that obtains and renews certificates while this node is the leader.

    `now_s` returns Unix time. `answering` waits until the nodes serve an HTTP-01 challenge, and is None if no waiting
    is needed.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        keys: DataKeyCipher,
        sources: CredentialSources,
        *,
        rng: random.Random,
        now_s: Callable[[], float],
        pace: OrderTiming | None = None,
        answering: ChallengeWaiter | None = None,
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._keys = keys
        self._sources = sources
        self._accounts = AcmeAccounts(fsm, keys, sources, self._record_order_step)
        self._rng = rng
        self._now_s = now_s
        self._pace = pace or OrderTiming()
        self._answering = answering
        self._lego_turn = trio.Lock()
        self._woken = trio.Event()
        self._limited_until = -1.0
        self._unreachable: _CachedServerOutage | None = None

    async def run(self) -> None:
        """Manage certificates whenever this node is the leader, until cancelled."""
        await run_while_leader(self._raft, self._run_as_leader)

    async def _run_as_leader(self, _term: int) -> None:
        working: set[str] = set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._wake_on_plan_input_changes)
            nursery.start_soon(self._renew_undecryptable)
            nursery.start_soon(self._poll_renewal_info)
            while True:
                self._woken = trio.Event()
                now_s, begun = self._now_s(), trio.current_time()
                # Note the active orders now: they may finish during planning, and the plan would still list them as
                # due.
                busy = set(working)
                # In a thread, because it takes 20 ms for 1,000 domains.
                todo = await trio.to_thread.run_sync(plan_certificates, self._fsm.state, now_s)
                planned_s = trio.current_time() - begun
                for command in todo.commands:
                    if not (await try_propose(self._proposer, command)).is_answered:
                        await trio.sleep(1.0)
                for name in (name for name in todo.due if name not in busy):
                    # A domain and its wildcard share one challenge record, which some providers overwrite as a whole.
                    if len(working) < MAX_CONCURRENT_ORDERS and _strip_wildcard(name) not in map(
                        _strip_wildcard, working
                    ):
                        working.add(name)
                        nursery.start_soon(self._obtain_or_record_failure, name, working)
                with trio.move_on_after(min(MAX_SLEEP_S, max(0.0, todo.next_s - now_s))):
                    await self._woken.wait()
                # Even under constant changes, planning takes at most a tenth of the time.
                await trio.sleep(max(_DEBOUNCE_S, 10 * planned_s))

    async def _wake_on_plan_input_changes(self) -> None:
        """Wake the main loop whenever the inputs of the certificate plan change."""
        while True:
            self._woken.set()
            await self._fsm.watch.wait_until(partial(self._have_inputs_changed, list_plan_inputs(self._fsm.state)))

    def _have_inputs_changed(self, seen: tuple[object, ...]) -> bool:
        return any(map(operator.is_not, list_plan_inputs(self._fsm.state), seen, strict=True))

    async def _renew_undecryptable(self) -> None:
        """Request the renewal of certificates whose keys cannot be decrypted, for example after restoring a backup."""
        state = self._fsm.state
        used = {row.issued.data_key for row in state.certificates.values() if row.issued is not None}
        lost = {key for key in used if not self._keys.can_decrypt(state, key)}
        for name, row in state.certificates.items():
            is_lost = row.issued is not None and row.issued.data_key in lost
            # Requesting it again would reset the backoff after a failure.
            if is_lost and row.source != "uploaded" and not row.renewal_asked:
                await try_propose(self._proposer, RenewCertificate(name))

    async def _poll_renewal_info(self) -> None:
        """Periodically fetch the ACME server's renewal advice. It suggests an earlier time before a revocation."""
        while True:
            await trio.sleep(self._rng.uniform(0.5, 1.0) * self._pace.renewal_info_s)
            state = self._fsm.state
            settings = read_settings_section(state.settings, DomainSettings)
            rows = [row for row in state.certificates.values() if self._needs_renewal_info(row, settings)]
            if not rows or settings.acme_directory == OWN_CA:
                continue
            try:
                async with self._accounts.open_client(settings) as client:
                    for row in rows:
                        await self._renew_if_server_advises(client, row)
            except (AcmeError, ConsensusError) as error:
                log.info("renewal_times_not_read", reason=str(error))
            except Exception as error:
                report_error("renewal times", error)

    def _needs_renewal_info(self, row: Certificate, settings: DomainSettings) -> bool:
        """Return whether to fetch renewal advice for the certificate of `row` (RFC 9773, section 4.3).

        Once a renewal has started, advice to renew would only reset the backoff after a failure.
        """
        if row.source != "acme" or row.issued is None or row.renewal_asked or row.order or row.failure:
            return False
        is_in_time = compute_earliest_renewal_s(row) <= self._now_s() < row.issued.not_after_s
        return is_in_time and not is_from_another_acme_server(self._fsm.state, row, settings.directory)

    async def _renew_if_server_advises(self, client: AcmeClient, row: Certificate) -> None:
        """Request the certificate's renewal if the server's suggested time has come.

        Raises AcmeError or ConsensusError.
        """
        name, certificate = row.name, _get_renewal_id(row)
        window = await client.fetch_renewal_window(certificate) if certificate else None
        if window is None or self._fsm.state.certificates.get(name) != row:
            return
        start_s, end_s = window.start.timestamp(), window.end.timestamp()
        # Pick a point in the window that is stable across polls, but differs between certificates.
        share = random.Random(certificate).random()
        if start_s + share * (end_s - start_s) <= self._now_s():
            log.info("certificate_renewal_advised", certificate=name)
            await self._proposer.propose(RenewCertificate(name))

    async def _obtain_or_record_failure(self, name: str, working: set[str]) -> None:
        """Obtain one certificate, or record in the cluster state why that failed."""
        settings = read_settings_section(self._fsm.state.settings, DomainSettings)
        try:
            try:
                await self._obtain_certificate(name, settings)
            except (AcmeError, pem.Unusable, CertificateInvalid) as error:
                await self._record_order_failure(name, error, settings)
            except _Overtaken, ConsensusError:
                raise
            except Exception as error:
                report_error(f"certificate {name}", error)
                await self._record_order_failure(
                    name, AcmeError(f"{type(error).__name__}: see the leader's log for details"), settings
                )
        except (_Overtaken, ConsensusError) as error:
            log.info("certificate_not_recorded", certificate=name, reason=str(error))
            # Back off, so that the server is not flooded with orders that the cluster fails to record.
            if name in self._fsm.state.certificates:
                await trio.sleep(self._pace.retry_s)
        finally:
            working.discard(name)
            self._woken.set()

    async def _record_order_failure(self, name: str, error: Exception, settings: DomainSettings) -> None:
        """Record the failure of an attempt with `settings`, and when to try again."""
        state, row, now_s = self._fsm.state, self._require_managed_certificate(name), self._now_s()
        failures = 1 if row.failure is None else row.failure.attempts + 1
        # Keep the order if possible: the server may already have issued the certificate, and a new order would issue
        # another.
        has_ended = (isinstance(error, AcmeError) and error.is_final) or failures % _ATTEMPTS_PER_ORDER == 0
        failing = sum(1 for other in state.certificates.values() if other.failure and other.order is None)
        pause_s = self._rng.uniform(0.9, 1.1) * self._pace.pause_s(
            failures,
            left_s=None if row.issued is None else row.issued.not_after_s - now_s,
            failing=failing if has_ended else 0,
        )
        if isinstance(error, AcmeError):
            pause_s = max(pause_s, error.retry_after_s)
            if error.kind == "rateLimited":
                self._limited_until = trio.current_time() + self._pace.limited_s
        if not settings.has_same_acme_settings(read_settings_section(state.settings, DomainSettings)):
            pause_s = 0.0
        log.warning("certificate_failed", certificate=name, reason=str(error), retry_in_s=round(pause_s))
        order = None if has_ended else row.order
        await self._record_order_step(
            ReportOrder(name=name, order=order, failure=str(error), retry_at_s=now_s + pause_s)
        )

    def _require_managed_certificate(self, name: str) -> Certificate:
        row = self._fsm.state.certificates.get(name)
        if row is None or row.source == "uploaded":
            raise _Overtaken(f"certificate {name!r} was deleted or uploaded meanwhile")
        return row

    async def _record_order_step(self, command: AnyCommand) -> None:
        """Store a step of an order in the Raft log.

        Raises _Overtaken if the cluster rejects the step, and ConsensusError if it cannot be committed.
        """
        outcome = (await self._proposer.propose(command)).outcome
        if isinstance(outcome, Refusal):
            raise _Overtaken(outcome.message)

    async def _obtain_certificate(self, name: str, settings: DomainSettings) -> None:
        if choose_issuer(strip_namespace(name), settings) == "cluster":
            await self._issue_from_cluster_ca(name)
            return
        known = self._unreachable
        is_known = known is not None and known.settings == settings and trio.current_time() < known.until
        row = self._require_managed_certificate(name)
        if known is not None and is_known and not (row.renewal_asked and row.failure is None):
            raise AcmeUnreachable(known.reason, retry_after_s=known.until - trio.current_time())
        try:
            await self._obtain_from_acme(name, settings)
        except AcmeUnreachable as error:
            until = trio.current_time() + max(self._pace.retry_s / 2, error.retry_after_s)
            self._unreachable = _CachedServerOutage(settings, str(error), until)
            raise
        self._unreachable = None

    @preloaded
    async def _obtain_from_acme(self, name: str, settings: DomainSettings) -> None:
        async with self._accounts.open_client(settings) as client:
            try:
                await self._run_acme_order(name, client, settings)
                return
            except AcmeError as error:
                if not await self._accounts.replace_if_lost(client, settings, error):
                    raise
        await self._record_order_step(ReportOrder(name=name))
        async with self._accounts.open_client(settings) as client:
            await self._run_acme_order(name, client, settings)

    # -- the cluster's own CA

    async def _issue_from_cluster_ca(self, name: str) -> None:
        key = ec.generate_private_key(ec.SECP256R1())
        now = datetime.fromtimestamp(self._now_s(), UTC)
        ca = self._sources.ca()
        certificate = issue_server_certificate(ca, key.public_key(), [strip_namespace(name)], now)
        chain = certificate.public_bytes(serialization.Encoding.PEM).decode()
        cluster = self._fsm.state.cluster
        await self._store_issued_certificate(
            name, "cluster", chain + ("" if cluster is None else cluster.ca_chain_pem), key
        )

    async def _store_issued_certificate(
        self, name: str, source: Source, chain: str, key: ec.EllipticCurvePrivateKey, directory: str = ""
    ) -> None:
        read = partial(pem.parse_chain_and_key, chain, encode_private_key_pem(key), self._now_s(), by_user=False)
        found = await trio.to_thread.run_sync(read)
        # ACME certificates get no remark about trust, because users with their own ACME server know its CA.
        issued, data_key = encrypt_certificate(
            self._keys, replace(found, remark=_CLUSTER_CA_REMARK if source == "cluster" else "")
        )
        recorded = directory if self._fsm.state.feature_level >= CERTIFICATE_DIRECTORIES else ""
        await self._record_order_step(IssueCertificate(name, source, issued, data_key, recorded))
        until = datetime.fromtimestamp(issued.not_after_s, UTC)
        log.info("certificate_issued", certificate=name, issuer=issued.issuer, until=until.isoformat())

    # -- the ACME server

    async def _run_acme_order(self, name: str, client: AcmeClient, settings: DomainSettings) -> None:
        domain = strip_namespace(name)
        dns, is_wildcard = self._choose_dns_provider(domain, client, settings), domain.startswith("*.")
        if is_wildcard and dns is None:
            raise AcmeError(
                "a wildcard certificate needs a DNS challenge: set `domains.dns_provider` or `domains.dns_hook`, or"
                " upload a certificate"
            )
        order = self._require_managed_certificate(name).order
        key = None
        if order is not None and order.directory == client.directory:
            key = self._accounts.decrypt_private_key(order.key, order.data_key, _make_order_associated_data(order.url))
        if order is None or key is None:
            if trio.current_time() < self._limited_until:
                await trio.sleep_until(self._limited_until)
            order, key = await self._place_order(name, client, settings.acme_profile)
        else:
            log.info("certificate_order_continues", certificate=name)
        prepare_http = partial(self._wait_for_nodes_to_serve_challenge, domain, order, settings)
        may_use_http = not is_wildcard and not isinstance(dns, WebhookDnsProvider)
        chain = await PlacedOrder(
            client, order.url, key, dns, prepare_http if may_use_http else None
        ).complete_and_fetch_chain(domain)
        await self._store_issued_certificate(name, "acme", chain, key, client.directory)

    def _choose_dns_provider(
        self, domain: str, client: AcmeClient, settings: DomainSettings
    ) -> DnsChallengeProvider | None:
        """Return the provider that sets the DNS-01 records of `domain`, or None if there is none. Raises AcmeError."""
        if is_ip_address(domain):
            return None
        lookups = DnsLookups(settings.resolver_addresses)
        if settings.dns_provider:
            read_secret = partial(self._sources.read_setting_text, settings, "dns_provider_secret")
            return LegoDnsProvider(settings.dns_provider, read_secret, client, lookups, self._lego_turn)
        if settings.dns_hook:
            return WebhookDnsProvider(
                settings.dns_hook, self._sources.read_setting_text(settings, "dns_secret").encode() or None, lookups
            )
        return None

    async def _wait_for_nodes_to_serve_challenge(
        self, domain: str, order: CertificateOrder, settings: DomainSettings
    ) -> None:
        """Wait until the nodes serve the HTTP-01 responses of `order`, because failed validations are rate-limited."""
        if self._answering is not None:
            await self._answering(domain, order.answers, settings.http_port)

    async def _place_order(
        self, name: str, client: AcmeClient, profile: str
    ) -> tuple[CertificateOrder, ec.EllipticCurvePrivateKey]:
        """Place an order, and store its challenge responses in the cluster state so that all nodes can serve them."""
        row = self._require_managed_certificate(name)
        replaced = "" if is_from_another_acme_server(self._fsm.state, row, client.directory) else _get_renewal_id(row)
        url, placed = await client.place_order(strip_namespace(name), replaced, profile)
        key = ec.generate_private_key(ec.SECP256R1())
        value = self._keys.seal(encode_private_key_pem(key).encode(), _make_order_associated_data(url))
        order = CertificateOrder(
            url=url,
            directory=client.directory,
            key=value.sealed,
            data_key=value.data_key.id,
            answers=await fetch_challenge_responses(client, placed),
        )
        await self._record_order_step(ReportOrder(name=name, order=order, data_key=value.data_key))
        return order, key


def _strip_wildcard(name: str) -> str:
    return strip_namespace(name).removeprefix("*.")


def _get_renewal_id(row: Certificate) -> str:
    """Return the ACME renewal ID of the current certificate, or "" if there is none."""
    if row.issued is None or row.source != "acme":
        return ""
    return compute_renewal_id(x509.load_pem_x509_certificate(row.issued.chain.encode()))


def _make_order_associated_data(url: str) -> bytes:
    return b"acme-order:" + url.encode()

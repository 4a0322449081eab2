"""Runs lego to set an ACME challenge's record at the user's DNS provider, and to remove it afterwards."""

import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial

import structlog
import trio

from hivemind.certificates.acme import AcmeClient, AcmeError
from hivemind.certificates.dns_challenge_webhook import compute_txt_record_value
from hivemind.certificates.dns_lookups import DnsLookups, challenge_record_name
from hivemind.certificates.lego.env_variables import list_allowed_variables, parse_variables, redact_variable_values
from hivemind.certificates.lego.executable import LegoExecutable
from hivemind.certificates.lego.fake_acme_server import HOST, POLL_S, FakeAcmeServer

log = structlog.get_logger()

SET_TIMEOUT_S = 600.0
"""The timeout for setting a record. Some providers respond only once their name servers have the record."""
_REMOVAL_TIMEOUT_S = 15 * POLL_S + 120.0
_SHUTDOWN_REMOVAL_TIMEOUT_S = 5.0
"""The shorter timeout for removing a record, used when the daemon is stopping or has lost leadership."""
_PROGRESS = re.compile(r"\[INFO]|\bINFO\b")
_TIMESTAMP = re.compile(r"^\d{4}[-/][-/\d]+[ T][\d:.+Z-]+ ")
_NOT_REMOVED = re.compile(r"cleaning up failed.*", re.IGNORECASE)
_MAX_REASON_CHARACTERS = 600


class LegoDnsProvider:
    """Implements `DnsChallengeProvider` by running lego.

    Args:
        provider: lego's code for the DNS provider, such as `cloudflare`.
        read_secret: returns the text with the provider's environment variables. Raises AcmeError.
        client: the ACME client, which supplies the account's key.
        turn: a lock that is held while lego runs, because some providers rewrite the whole zone for each record.
    """

    def __init__(
        self, provider: str, read_secret: Callable[[], str], client: AcmeClient, lookups: DnsLookups, turn: trio.Lock
    ) -> None:
        self._provider = provider
        self._read_secret = read_secret
        self._client = client
        self._lookups = lookups
        self._turn = turn

    @asynccontextmanager
    async def publish_challenge_record(self, domain: str, answer: str) -> AsyncIterator[None]:
        """Publish the challenge record of `domain` for as long as the context is open. Raises AcmeError.

        `answer` is the key authorization.
        """
        lego = LegoExecutable()
        variables = await self._read_provider_env_variables(lego)
        name = await self._lookups.follow_cname_chain(challenge_record_name(domain))
        # Without this, lego would also follow a CNAME that comes from a wildcard.
        own = {"LEGO_DISABLE_CNAME_SUPPORT": "true"} if name == challenge_record_name(domain) else {}
        async with self._turn:
            with socket.create_server((HOST, 0)) as listener:
                relay = FakeAcmeServer(listener, domain, answer.rpartition(".")[0], self._client.jwk)
                order = partial(
                    lego.run_order,
                    relay,
                    domain,
                    provider=self._provider,
                    variables=variables | own,
                    key=self._client.key,
                    resolvers=self._lookups.resolvers,
                )
                async with _LegoRun(relay, order, variables).keep_dns_record_published(name):
                    await self._lookups.wait_for_txt_propagation(name, compute_txt_record_value(answer))
                    yield

    async def _read_provider_env_variables(self, lego: LegoExecutable) -> dict[str, str]:
        allowed = list_allowed_variables(await lego.fetch_provider_help(self._provider))
        if not allowed:
            raise AcmeError(f"domains.dns_provider: {lego.path} has no {self._provider!r}; `lego dnshelp` lists them")
        return parse_variables(self._read_secret(), allowed)


class _LegoRun:
    """One execution of lego. `order` starts it with `variables`, and returns its output."""

    def __init__(
        self, relay: FakeAcmeServer, order: Callable[[], Awaitable[str]], variables: Mapping[str, str]
    ) -> None:
        self._relay = relay
        self._order = order
        self._variables = variables
        self._running = trio.CancelScope(shield=True)
        self._waiting = trio.CancelScope()
        self._has_ended = trio.Event()
        self._output: str | None = None
        self._error: Exception | None = None

    @asynccontextmanager
    async def keep_dns_record_published(self, name: str) -> AsyncIterator[None]:
        """Enter the context once lego has set the record, and let lego remove it on exit. Raises AcmeError."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run, name)
            try:
                try:
                    await self._wait_until_record_is_set()
                    yield
                except Exception as error:
                    # Raised outside of the nursery, which would wrap it in a group.
                    self._error = self._error or error
                self._relay.is_over.set()
                with trio.move_on_after(_REMOVAL_TIMEOUT_S if self._relay.is_set.is_set() else 0):
                    await self._has_ended.wait()
            finally:
                self._relay.is_over.set()
                self._running.deadline = trio.current_time() + _SHUTDOWN_REMOVAL_TIMEOUT_S
        if self._error is not None:
            raise self._error

    async def _run(self, name: str) -> None:
        with self._running:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._relay.serve)
                try:
                    self._output = redact_variable_values(await self._order(), self._variables)
                except AcmeError as error:
                    self._error = error
                nursery.cancel_scope.cancel()
        self._waiting.cancel()
        self._has_ended.set()
        if self._relay.is_set.is_set() and self._output is None:
            log.warning("dns_record_stays", record=name, reason="lego was stopped before it removed the record")
        elif self._relay.is_set.is_set() and (failure := _NOT_REMOVED.search(self._output or "")):
            log.warning("dns_record_stays", record=name, reason=failure[0][:_MAX_REASON_CHARACTERS])

    async def _wait_until_record_is_set(self) -> None:
        with self._waiting, trio.move_on_after(SET_TIMEOUT_S):
            await self._relay.is_set.wait()
            return
        if self._output is None:
            raise AcmeError(f"lego has not set the DNS record within {SET_TIMEOUT_S:g} s")
        raise AcmeError(f"lego: {_summarize_lego_errors(self._output)}")


def _summarize_lego_errors(output: str) -> str:
    """Return the errors in lego's output as one line."""
    lines = [_TIMESTAMP.sub("", line) for line in output.splitlines() if not _PROGRESS.search(line)]
    start = max((number for number, line in enumerate(lines) if "Could not obtain" in line), default=0)
    reason = " ".join(" ".join(lines[start:]).split())[:_MAX_REASON_CHARACTERS] or "it exited without an error message"
    if "unrecognized DNS provider" in reason:
        return f"{reason}; Debian's package lacks some providers: put a release of lego in /usr/local/bin on all nodes"
    return reason

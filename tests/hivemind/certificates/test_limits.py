"""Tests that the certificate controller respects Let's Encrypt's rate limits during months of simulated faults."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import combinations
from typing import Any

import httpx2
import pytest
import trio

from consensus import commands as c
from consensus.log.errors import Unavailable
from hivemind.certificates import controller
from tests.hivemind.certificates.simulated_ca import DAY_S, DIRECTORY, SimulatedCa
from tests.hivemind.certificates.world import World

HOUR_S = 3600.0
OF_SERVER = (
    "closed", "down", "limits", "revokes", "deactivates", "garbles", "withholds", "loses answers", "clock ahead",
    "clock far ahead",
)  # fmt: skip
OF_CLUSTER = ("elections", "settings set again", "keys lost", "accounts not stored")
FAULTS = OF_SERVER + OF_CLUSTER


class Scenario(World):
    def __init__(self, monkeypatch: pytest.MonkeyPatch, lifetime_s: float = 90 * DAY_S) -> None:
        async def run_here(function: Any, *arguments: Any) -> Any:
            """Simulated time would jump while a thread runs."""
            await trio.lowlevel.checkpoint()
            return function(*arguments)

        super().__init__()
        self.refusals = 0
        self.ca = SimulatedCa(self.clock, lifetime_s)
        monkeypatch.setattr(trio.to_thread, "run_sync", run_here)
        # Nobody changes this clock, and hourly looks at it would take most of the time.
        monkeypatch.setattr(controller, "MAX_SLEEP_S", 30 * DAY_S)
        transport = httpx2.MockTransport(self.ca.answer)
        monkeypatch.setattr(httpx2, "AsyncClient", partial(httpx2.AsyncClient, transport=transport))
        self.change(acme_directory=DIRECTORY)

    async def propose(self, command: Any, *, timeout_s: float = 10.0) -> Any:
        if isinstance(command, c.RecordAcmeAccount) and "accounts not stored" in self.ca.faults:
            # Quick refusals would exceed the limit of accounts; slow ones keep the test short.
            self.refusals += 1
            await trio.sleep(1 if self.refusals < 50 else DAY_S)
            raise Unavailable("no quorum")
        return await super().propose(command)

    @asynccontextmanager
    async def run_as_leader(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.make_controller().run)
            yield
            nursery.cancel_scope.cancel()

    async def inject_faults(self, faults: Any, days: float) -> None:
        self.ca.faults = set(faults)
        if "keys lost" in faults:
            self.member_key = random.Random(self.clock()).randbytes(32)
            self.leadership.new_term()
        for _ in range(round(days * 3)):
            await trio.sleep(8 * HOUR_S)
            if "elections" in faults:
                self.leadership.new_term()
            if "settings set again" in faults:
                self.change(acme_directory=DIRECTORY)

    def is_served(self, domain: str) -> bool:
        row = self.row(domain)
        return row.failure is None and row.issued is not None and row.issued.not_after_s > self.clock()


QUICK = [("closed", "keys lost", "elections", "settings set again"), ("revokes",)]
ALL = [faults for size in (1, 2) for faults in combinations(FAULTS, size)]
PAIRS = [pytest.param(faults, marks=pytest.mark.soak) for faults in ALL if faults not in QUICK]


@pytest.mark.slow
@pytest.mark.parametrize("faults", QUICK + PAIRS, ids=", ".join)
async def test_sixty_days_of_faults_exceed_no_rate_limit_and_the_cluster_recovers(
    autojump_clock: Any, monkeypatch: Any, faults: Any
) -> None:
    """The certificate is due for renewal after 20 days, and expires after 30."""
    scene = Scenario(monkeypatch, 30 * DAY_S)
    scene.deploy("shop.dev")
    await scene.lead_until(scene.has("shop.dev"))
    await trio.sleep(18 * DAY_S)
    scene.deploy("new.dev")
    async with scene.run_as_leader():
        await scene.inject_faults(faults, days=60)
        assert not scene.ca.offences
        assert scene.ca.counts["refusals"] <= 2 * 31
        await scene.inject_faults((), days=9 if "clock far ahead" in faults else 4)
    assert not scene.ca.offences
    assert (scene.is_served("shop.dev"), scene.is_served("new.dev")) == (True, True)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(10))
async def test_intermittent_faults_exceed_no_rate_limit(autojump_clock: Any, monkeypatch: Any, seed: int) -> None:
    rng = random.Random(seed)
    scene = Scenario(monkeypatch, rng.choice([160 * HOUR_S, 45 * DAY_S]))
    scene.deploy("shop.dev")
    async with scene.run_as_leader():
        for _ in range(15):
            await scene.inject_faults(rng.sample(FAULTS, rng.randint(0, 5)), days=4)
    assert not scene.ca.offences
    assert scene.ca.counts["orders"] > 1


@pytest.mark.soak
async def test_many_failing_domains_stay_within_the_accounts_order_limit(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    for app in range(6):
        scene.deploy(*(f"n{app}-{number}.dev" for number in range(25)))
    async with scene.run_as_leader():
        await scene.inject_faults(["closed"], days=1 / 3)
    assert not scene.ca.offences
    assert scene.ca.counts["orders"] > 300


async def test_a_one_day_certificate_survives_an_outage(autojump_clock: Any, monkeypatch: Any) -> None:
    """step-ca issues for 24 hours."""
    scene = Scenario(monkeypatch, DAY_S)
    scene.deploy("shop.dev")
    async with scene.run_as_leader():
        await trio.sleep(15.5 * HOUR_S)
        scene.ca.faults = {"down"}
        await trio.sleep(7 * HOUR_S)
        assert scene.row("shop.dev").failure is not None
        scene.ca.faults = set()
        await trio.sleep(1.4 * HOUR_S)
    assert scene.is_served("shop.dev")


async def test_a_challenge_that_was_already_validated_is_not_a_failure(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    scene.ca.faults = {"checked already"}
    scene.deploy("shop.dev")
    async with scene.run_as_leader():
        await trio.sleep(30)
    assert scene.is_served("shop.dev")


async def test_a_renewal_suggestion_from_the_server_is_followed(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    scene.deploy("shop.dev")
    async with scene.run_as_leader():
        await scene.inject_faults((), days=2)
        (first,) = scene.ca.issued
        await scene.inject_faults(["revokes"], days=1 / 3)
    assert [order["body"].get("replaces") for order in scene.ca.orders] == [None, first]


@pytest.mark.parametrize("server", ["step-ca", "ZeroSSL"])
async def test_a_pending_challenge_shows_its_error_and_is_retried(
    autojump_clock: Any, monkeypatch: Any, server: str
) -> None:
    scene = Scenario(monkeypatch)
    scene.ca.faults = {"closed", server}
    scene.deploy("shop.dev")
    await scene.lead_until(scene.failure("shop.dev"), seconds=HOUR_S)
    assert scene.failure("shop.dev")() == "ca.test: port 80 is closed"
    scene.ca.faults = set()
    await scene.lead_until(scene.has("shop.dev"), seconds=120)
    assert scene.ca.counts["orders"] == 1


async def test_a_date_in_retry_after_applies_to_all_domains(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    scene.ca.faults = {"busy"}
    scene.deploy("a.dev")
    async with scene.run_as_leader():
        await trio.sleep(600)
        scene.deploy("b.dev")
        await trio.sleep(HOUR_S)
        scene.ca.faults = set()
        assert not scene.ca.offences
        await trio.sleep(HOUR_S)
    assert (scene.is_served("a.dev"), scene.is_served("b.dev")) == (True, True)


async def test_a_lost_response_does_not_cause_a_second_certificate(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    scene.ca.faults = {"loses answers"}
    scene.deploy("shop.dev")
    await scene.lead_until(scene.has("shop.dev"))
    assert scene.ca.counts["certificates"] == 1


async def test_a_deactivated_account_is_replaced_but_not_repeatedly(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    scene.ca.faults = {"deactivates"}
    scene.deploy("a.dev", "b.dev", "c.dev")
    async with scene.run_as_leader():
        await trio.sleep(0.9 * HOUR_S)
    assert scene.ca.counts["accounts"] == 2


async def test_a_slow_plan_does_not_repeat_an_order_that_has_ended_meanwhile(
    autojump_clock: Any, monkeypatch: Any
) -> None:
    """The plan is made from a state with the order under way, and is ready only after the certificate."""
    scene = Scenario(monkeypatch)

    async def run_slowly(function: Any, *arguments: Any) -> Any:
        if function is not controller.plan_certificates:
            await trio.sleep(300)
        elif any(row.order for row in arguments[0].certificates.values()):
            await trio.sleep(600)
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_slowly)
    scene.deploy("shop.dev")
    async with scene.run_as_leader():
        await trio.sleep(HOUR_S)
    assert scene.ca.counts["certificates"] == 1


async def test_orders_use_a_profile_that_the_server_offers(autojump_clock: Any, monkeypatch: Any) -> None:
    scene = Scenario(monkeypatch)
    scene.change(acme_profile="short")
    scene.deploy("shop.dev")
    await scene.lead_until(scene.failure("shop.dev"))
    assert scene.failure("shop.dev")() == "domains.acme_profile: ca.test has no 'short'; it has classic, shortlived"
    scene.change(acme_profile="shortlived")
    await scene.lead_until(scene.has("shop.dev"))
    assert [order["body"]["profile"] for order in scene.ca.orders] == ["shortlived"]

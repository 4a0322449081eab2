"""Tests logins with two-factor authentication (2FA)."""

import re
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from nacl.exceptions import CryptoError
from quart.testing.connections import WebsocketResponseError

import api
from api.app import create_app
from api.auth import login_tokens
from api.auth.identity import ENROLMENT_OPERATIONS
from api.catalog import all_routes, list_websocket_routes
from consensus import commands
from consensus.authorization.access import Access
from consensus.queries.security import encrypted_values
from tests.api.conftest import Client, World
from tests.api.test_access import make_basic_auth_header, make_concrete_path
from tests.api.test_delegation import STRONG, make_key
from tests.api.test_scopes import scoped
from tests.support.authenticator_app import compute_code


class Person:
    """A user with an authenticator app."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name, self.password = world, name, f"{name}-password"

    async def begin(self) -> Person:
        self.client = Client(self.world, await self.world.login(self.name))
        status, made = await self.client.send("POST", "/auth/totp", {"password": self.password})
        assert status == 200, made
        self.url, self.secret = made["otpauth_url"], made["secret"]
        return self

    async def enrol(self) -> Person:
        await self.begin()
        status, made = await self.client.send("POST", "/auth/totp/confirm", {"code": self.read_code()})
        assert status == 200, made
        self.recovery_codes = made["recovery_codes"]
        return self

    def read_code(self, shift_s: float = 0) -> str:
        return compute_code(self.url, self.world.clock.now_s + shift_s)

    def wait_for_code(self) -> str:
        self.world.clock.now_s += 30
        return self.read_code()

    async def log_in(self, code: str | None = None) -> tuple[int, Any]:
        body = {"username": self.name, "password": self.password, "code": code}
        return await Client(self.world, {}).send("POST", "/auth/login", body)

    async def try_codes(self, *codes: str | None) -> list[int]:
        return [(await self.log_in(code))[0] for code in codes]


@pytest.fixture
async def olga(world: World) -> Person:
    return await Person(world, "olga").enrol()


async def try_every_operation(world: World, headers: dict[str, str]) -> dict[str, int]:
    """Return the status of every operation that needs credentials, also of sockets and of the registry."""
    client, found = world.app.test_client(), {}
    for route in all_routes():
        if route.access is not Access.PUBLIC and route.name not in ENROLMENT_OPERATIONS:
            found[route.name] = (
                await client.open(f"/api{make_concrete_path(route)}", method=route.method, headers=headers, json={})
            ).status_code
    for socket in list_websocket_routes():
        if socket.name not in ENROLMENT_OPERATIONS:
            async with client.websocket(f"/api{make_concrete_path(socket)}", headers=headers) as connection:
                with pytest.raises(WebsocketResponseError) as refusal:
                    await connection.receive()
            found[socket.name] = refusal.value.response.status_code
    found["registry"] = (await client.get("/v2/", headers=headers)).status_code
    return found


async def test_a_totp_secret_takes_effect_only_after_confirmation(world: World) -> None:
    olga = await Person(world, "olga").begin()
    assert olga.url.startswith("otpauth://totp/Hivemind:olga%40c1?")
    assert await olga.try_codes(None) == [200]
    assert (await olga.client.send("POST", "/auth/totp", {"password": "wrong"}))[0] == 403
    assert (await olga.client.send("POST", "/auth/totp/confirm", {"code": olga.read_code(90)}))[0] == 403
    assert (await olga.client.get("/auth/me"))["totp"] is False
    await olga.enrol()
    assert (await olga.log_in())[1]["code"] == "code_required"
    assert (await olga.client.send("POST", "/auth/totp", {"password": olga.password}))[0] == 409
    assert (await olga.client.send("POST", "/auth/totp/confirm", {"code": olga.wait_for_code()}))[0] == 409


@pytest.mark.slow
async def test_the_password_alone_grants_no_access(world: World) -> None:
    password = make_basic_auth_header("admin", "admin-password")
    assert await Client(world, password).get("/apps")
    earlier = Client(world, await world.login())
    key, _ = await make_key(world, earlier, "ci")
    admin = await Person(world, "admin").enrol()
    assert set((await try_every_operation(world, password)).values()) == {401}
    clients = (Client(world, password), earlier, admin.client, key)
    assert [(await client.send("GET", "/auth/me"))[0] for client in clients] == [401, 401, 200, 200]
    await key.send("PUT", "/users/admin/password", {"password": STRONG, "current_password": admin.password})
    admin.password = STRONG
    assert (await admin.client.send("GET", "/auth/me"))[0] == 401
    assert await admin.try_codes(None, admin.wait_for_code()) == [401, 200]


def test_every_password_check_in_the_source_is_listed() -> None:
    """A new caller must ask for the second factor before granting access. api/routes/users.py only confirms a login."""
    root = Path(api.__file__).parent
    callers = {str(path.relative_to(root)) for path in root.rglob("*.py") if ".check_password(" in path.read_text()}
    assert callers == {"auth/authenticator.py", "routes/auth.py", "routes/users.py"}


async def test_a_2fa_code_is_accepted_only_once(olga: Person) -> None:
    assert await olga.try_codes(olga.read_code()) == [401]
    skipped, code = olga.wait_for_code(), olga.wait_for_code()
    assert await olga.try_codes(code, code, skipped, olga.read_code(60), olga.read_code(30)) == [
        200,
        401,
        401,
        401,
        200,
    ]
    spare = olga.recovery_codes[0]
    assert await olga.try_codes(spare.upper().replace("-", " "), spare) == [200, 401]
    assert (await olga.client.get("/auth/me"))["recovery_codes_left"] == 9
    await olga.world.app.journal.flush()
    records = [record for _, record in sorted(olga.world.fsm.state.audit.items())]
    assert [r.login for r in records if r.action == "POST /auth/login"] == ["password", "totp", "totp", "recovery-code"]
    assert sum(record.action == "code" for record in records) == 5


async def test_a_wrong_password_uses_no_code_and_counts_as_no_guess(olga: Person) -> None:
    before, olga.password = olga.world.fsm.state.second_factors, "wrong"
    for code in (None, olga.wait_for_code(), "000000"):
        assert (await olga.log_in(code))[1]["code"] == "authentication_failed"
    assert olga.world.fsm.state.second_factors is before


async def test_guesses_cause_growing_waits_at_all_nodes(world: World, olga: Person) -> None:
    for _ in range(5):
        world.app = create_app(world.deps)
        assert await olga.try_codes(olga.read_code(900)) == [401]
    assert await olga.try_codes(olga.read_code(30)) == [429]
    world.clock.now_s += 30
    assert await olga.try_codes(olga.read_code(900)) == [401]
    assert await olga.try_codes(olga.wait_for_code()) == [429]
    assert await olga.try_codes(olga.wait_for_code()) == [200]
    assert await olga.try_codes(*[olga.read_code(900)] * 6, olga.recovery_codes[0]) == [401] * 5 + [429, 200]


async def test_concurrent_guesses_are_limited_like_sequential_ones(world: World, olga: Person) -> None:
    """All requests pass the node's own look at the lock before the first one is counted."""
    answers, propose, go = [], world.proposer.propose, trio.Event()

    async def propose_late(*arguments: Any, **options: Any) -> Any:
        await go.wait()
        return await propose(*arguments, **options)

    async def guess() -> None:
        answers.extend(await olga.try_codes(olga.read_code(900)))

    world.proposer.propose = propose_late
    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(guess)
        await trio.testing.wait_all_tasks_blocked()
        go.set()
    assert sorted(answers) == [401] * 5 + [429] * 15


async def test_changes_need_the_password_and_an_unused_code(olga: Person) -> None:
    for path in ("/auth/totp/recovery-codes", "/auth/totp/disable"):
        for password, code in (("wrong", olga.read_code(30)), (olga.password, "0"), (olga.password, olga.read_code())):
            assert (await olga.client.send("POST", path, {"password": password, "code": code}))[0] == 403
    proof = {"password": olga.password, "code": olga.wait_for_code()}
    new = (await olga.client.send("POST", "/auth/totp/recovery-codes", proof))[1]["recovery_codes"]
    assert await olga.try_codes(olga.recovery_codes[0], new[0]) == [401, 200]
    assert (await olga.client.send("POST", "/auth/totp/disable", {**proof, "code": new[1]}))[0] == 200
    assert (await olga.client.send("GET", "/auth/me"))[0] == 401
    assert await olga.try_codes(None) == [200]


async def test_a_repeated_request_gets_the_same_secrets(world: World) -> None:
    olga = Person(world, "olga")
    client = Client(world, await world.login("olga"))

    async def send_twice(path: str, **body: str) -> Any:
        first, second = [await client.request("POST", path, body, **{"Idempotency-Key": path}) for _ in range(2)]
        assert (first[0], first[1]) == (200, second[1])
        return first[1]["data"]

    olga.url = (await send_twice("/auth/totp", password=olga.password))["otpauth_url"]
    await send_twice("/auth/totp/confirm", code=olga.read_code())
    made = await send_twice("/auth/totp/recovery-codes", password=olga.password, code=olga.wait_for_code())
    assert await olga.try_codes(made["recovery_codes"][0]) == [200]


async def test_only_a_user_with_all_permissions_of_another_can_reset_their_2fa(world: World, olga: Person) -> None:
    clerk = await scoped(world, ("*", "users", "*"), name="clerk")
    admin = (await Person(world, "admin").enrol()).client
    brief, _ = await make_key(world, admin, "brief", expires_in="1h")
    clients = (olga.client, clerk, brief, admin, admin)
    assert [(await client.send("DELETE", "/users/olga/totp"))[0] for client in clients] == [403, 403, 403, 200, 409]
    assert (await olga.client.send("GET", "/auth/me"))[0] == 401
    assert await olga.try_codes(None) == [200]
    assert (await admin.send("DELETE", "/users/admin/totp"))[0] == 409


async def test_a_new_user_of_the_same_name_has_no_2fa(world: World, admin: Client, olga: Person) -> None:
    assert (await admin.get("/users/olga"))["totp"] is True
    await admin.send("DELETE", "/users/olga")
    await admin.send("POST", "/users", {"username": "olga", "password": olga.password})
    assert await olga.try_codes(None) == [200]


@pytest.mark.slow
async def test_a_user_who_must_enrol_in_2fa_can_do_nothing_else(world: World, admin: Client) -> None:
    key, _ = await make_key(world, admin, "ci")
    assert (await admin.send("PUT", "/config/auth.require_totp", {"value": True}))[0] == 200
    assert set((await try_every_operation(world, admin.headers)).values()) == {403}
    assert (await Client(world, make_basic_auth_header("admin", "admin-password")).send("GET", "/apps"))[0] == 403
    assert (await Person(world, "admin").log_in())[1]["must_enrol"] is True
    assert await key.get("/users")
    assert await (await Person(world, "admin").enrol()).client.get("/users")
    assert {each.name for each in (*all_routes(), *list_websocket_routes())} >= ENROLMENT_OPERATIONS


async def test_the_totp_secret_is_encrypted_and_recovery_codes_survive_its_key(world: World, olga: Person) -> None:
    state = world.fsm.state
    assert state.second_factors["olga"] in encrypted_values.list_rows_with_encryption(state)
    assert not re.search("|".join([olga.secret, *olga.recovery_codes]), repr((state.second_factors, state.audit)))

    def fail(value: bytes) -> bytes:
        raise CryptoError

    world.app = create_app(replace(world.deps, unseal=fail))
    assert await olga.try_codes(olga.wait_for_code(), olga.recovery_codes[0]) == [409, 200]


async def test_a_lagging_node_asks_for_the_code(world: World) -> None:
    olga = await Person(world, "olga").begin()
    proof = commands.second_factor.Proof(factor_id=world.fsm.state.second_factors["olga"].id, step=1)
    world.cluster.lag(lambda: world.propose(commands.ConfirmSecondFactor("olga", proof, ())))
    assert await olga.try_codes(None) == [401]
    world.cluster.lag(lambda: world.propose(commands.RemoveSecondFactor("olga")))
    assert await Client(world, make_basic_auth_header("olga", olga.password)).get("/apps")


async def test_2fa_cannot_be_set_up_during_an_upgrade() -> None:
    world = World()
    await world.found(feature_level=3)
    admin = Client(world, await world.login())
    assert (await admin.send("POST", "/auth/totp", {"password": "admin-password"}))[0] == 409
    assert (await admin.send("PUT", "/config/auth.require_totp", {"value": True}))[0] == 409


async def test_a_lagging_node_learns_of_an_enrolment_before_it_refuses(world: World, admin: Client) -> None:
    await admin.send("PUT", "/config/auth.require_totp", {"value": True})
    olga = await Person(world, "olga").begin()
    token = olga.client.headers["Authorization"].removeprefix("Bearer ")
    proof = commands.second_factor.Proof(factor_id=world.fsm.state.second_factors["olga"].id, step=1)
    confirm = commands.ConfirmSecondFactor(
        "olga", proof, (), login_tokens.verify(token, world.deps.token_keys()).token_id
    )
    world.cluster.lag(lambda: world.propose(confirm))
    assert (await olga.client.send("GET", "/apps"))[0] == 200

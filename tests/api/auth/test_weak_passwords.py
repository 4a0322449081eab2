"""Tests that weak passwords are refused when they are set (NIST SP 800-63B, "Memorized Secret Verifiers")."""

import base64
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from api.auth.weak_passwords import find_weakness
from api.catalog import all_routes
from consensus import commands
from hivemind.lifecycle import node_identity
from hivemind.lifecycle.errors import StartupError
from tests.api.conftest import Client, World
from tests.api.test_access import make_basic_auth_header

WEAK = (
    *("short", "password", "PASSWORD", "P@ssw0rd", "Password123!", "Summer2026!", "iloveyou", "changeme", "1qaz2wsx"),
    *("12345678", "98765432109", "aaaaaaaaaaaa", "        ", "abcdefghijk", "1234abcd", "qwertyuiop", "xkqxkqxkq"),
    *("passwordpassword", "margarete", "Margarete1984", "eteragram", "margaretepassword", "hivemind", "Hivemind123!"),
)
GOOD = ("correct horse battery", "onlylowercaseletters", "48151623429731", "tr0ub4dor&3", "größer als 東京", "k3Jx9-qP")


@pytest.mark.parametrize("password", WEAK)
def test_weak_passwords_are_detected(password: str) -> None:
    assert find_weakness(password, "margarete") is not None


@pytest.mark.parametrize("password", [*GOOD, "margarete rides a green tram"])
def test_no_character_class_is_required(password: str) -> None:
    assert find_weakness(password, "margarete") is None


@pytest.mark.slow
@given(st.text(max_size=256), st.text(min_size=1, max_size=63))
def test_the_strength_check_handles_arbitrary_text(password: str, username: str) -> None:
    weakness = find_weakness(password, username)
    assert weakness is None or weakness.startswith("expected ")


@given(st.randoms(use_true_random=True))
def test_generated_passwords_are_accepted(random: Any) -> None:
    assert find_weakness(base64.urlsafe_b64encode(random.randbytes(12)).decode(), "admin") is None


async def test_every_route_that_sets_a_password_refuses_a_weak_one() -> None:
    world = World()
    await world.found()
    admin = Client(world, await world.login())
    await admin.send("POST", "/tenants", {"name": "red"})
    requests = {
        "POST /users": ("/users", {"username": "ann"}),
        "PUT /users/{user_id}/password": ("/users/vera/password", {}),
        "POST /tenants/{tenant_id}/members": ("/tenants/red/members", {"username": "ann"}),
    }
    with_password = {route.name for route in all_routes() if "password" in getattr(route.body, "__struct_fields__", ())}
    only_used = {"POST /auth/login", "POST /images/check-login"}
    only_used |= {name for name in with_password if name.startswith("POST /auth/totp")}
    assert {name for name in with_password if "/helm/" not in name} - only_used == requests.keys()
    before = world.fsm.state.users
    for name, (path, body) in requests.items():
        status, error = await admin.send(name.partition(" ")[0], path, {**body, "password": "12345678"})
        assert (status, error["message"].partition(":")[0]) == (400, "password")
    assert world.fsm.state.users is before


def test_bootstrap_rejects_weak_passwords_except_the_documented_example() -> None:
    with pytest.raises(StartupError, match="admin_password: expected"):
        node_identity._check_admin_password("admin123")
    with capture_logs() as logs:
        node_identity._check_admin_password("password")
    assert [record["event"] for record in logs] == ["admin_password_weak"]


async def test_a_stored_weak_password_still_logs_in(world: Any) -> None:
    await world.propose(commands.UpdateUser(user_id="vera", password_hash="plain:password"))
    await Client(world, make_basic_auth_header("vera", "password")).get("/apps")

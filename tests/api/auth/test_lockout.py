"""Tests that failed logins delay further attempts, counted by user, by address and by both together."""

from typing import Any

from api.auth.lockout import FAILURE_TTL_S, MAX_KEYS, LoginThrottle


def test_each_failure_after_the_allowed_attempts_doubles_the_wait() -> None:
    lockout, waits = LoginThrottle(), []
    for _ in range(9):
        lockout.record_login_failure("admin", "10.0.0.1", 100.0)
        waits.append(lockout.get_remaining_wait_s("admin", "10.0.0.1", 100.0))
    assert waits == [0, 0, 0, 0, 1, 2, 4, 8, 16]
    assert lockout.get_remaining_wait_s("admin", "10.0.0.2", 100.0) == 0
    assert lockout.get_remaining_wait_s("olga", "10.0.0.1", 100.0) == 0
    assert lockout.get_remaining_wait_s("admin", "10.0.0.1", 117.0) == 0


def test_an_address_that_tries_many_users_is_delayed_for_all_users() -> None:
    lockout = LoginThrottle()
    for number in range(25):
        lockout.record_login_failure(f"user-{number}", "10.0.0.1", 100.0)
    assert lockout.get_remaining_wait_s("anybody", "10.0.0.1", 100.0) == 32
    assert lockout.get_remaining_wait_s("anybody", "10.0.0.2", 100.0) == 0


def test_failures_from_many_addresses_lock_a_user_out_for_at_most_30_s() -> None:
    lockout = LoginThrottle()
    for number in range(500):
        lockout.record_login_failure("admin", f"10.0.{number // 250}.{number % 250}", 100.0)
    assert lockout.get_remaining_wait_s("admin", "192.0.2.1", 100.0) == 30


def test_a_successful_login_or_a_long_pause_resets_the_failures() -> None:
    lockout = LoginThrottle()
    for _ in range(10):
        lockout.record_login_failure("admin", "10.0.0.1", 100.0)
    lockout.record_login_success("admin", "10.0.0.1")
    assert lockout.get_remaining_wait_s("admin", "10.0.0.1", 100.0) == 0
    for _ in range(10):
        lockout.record_login_failure("olga", "10.0.0.9", 100.0)
    lockout.record_login_failure("olga", "10.0.0.9", 101.0 + FAILURE_TTL_S)
    assert lockout.get_remaining_wait_s("olga", "10.0.0.9", 101.0 + FAILURE_TTL_S) == 0


def test_the_memory_use_of_the_lockout_is_bounded() -> None:
    lockout = LoginThrottle()
    for number in range(MAX_KEYS):
        lockout.record_login_failure(f"u{number}", f"a{number}", 1.0)
    assert len(lockout._failures) == MAX_KEYS


async def test_a_locked_out_client_gets_429_and_its_password_is_not_checked(world: Any, make_client: Any) -> None:
    client = make_client(world, {})
    wrong = {"username": "vera", "password": "wrong"}
    assert [(await client.send("POST", "/auth/login", wrong))[0] for _ in range(6)] == [401] * 5 + [429]
    verified = world.hasher.verified
    right = {"username": "vera", "password": "vera-password"}
    status, body, headers = await client.request("POST", "/auth/login", right)
    assert (status, body["error"]["code"], headers["Retry-After"]) == (429, "rate_limit_exceeded", "1")
    assert world.hasher.verified == verified
    world.clock.now_s += 1.1
    assert (await client.send("POST", "/auth/login", right))[0] == 200


def test_a_lockout_does_not_grow_when_the_clock_is_set_back() -> None:
    lockout = LoginThrottle()
    for _ in range(30):
        lockout.record_login_failure("ada", "192.0.2.1", 864_000.0)
    assert lockout.get_remaining_wait_s("ada", "192.0.2.1", 864_000.0) > 0
    assert lockout.get_remaining_wait_s("ada", "192.0.2.1", 1000.0) == 0

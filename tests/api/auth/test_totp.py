"""Tests TOTP codes against the vectors of RFC 6238, appendix B."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.auth import totp
from tests.support.authenticator_app import compute_code

SECRET = b"12345678901234567890"


@pytest.mark.parametrize(("time_s", "code"), [(59, "287082"), (1111111109, "081804"), (20000000000, "353130")])
def test_a_totp_code_is_valid_for_three_time_steps(time_s: int, code: str) -> None:
    assert compute_code(totp.format_otpauth_url(SECRET, account="ann", issuer="Hivemind"), time_s) == code
    found = [
        totp.find_matching_time_step(SECRET, f"{code[:3]} {code[3:]}", time_s + shift_s) for shift_s in (-29, 0, 30, 60)
    ]
    assert found == [time_s // 30] * 3 + [None]


@pytest.mark.slow
@given(st.text().filter(lambda text: sum(map(str.isdigit, text)) != 6))
def test_malformed_totp_codes_are_rejected(text: str) -> None:
    assert totp.find_matching_time_step(SECRET, text, 59) is None

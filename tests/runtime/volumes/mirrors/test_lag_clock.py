"""Tests that replication lag is never underestimated, however the replica's clocks change."""

from hypothesis import given
from hypothesis import strategies as st

from runtime.volumes.mirrors.lag_clock import UNKNOWN_AGE_S, Stamp, advance_stamp, measure_stamp_age_s

SECONDS = st.integers(0, 10**6)
THEN = Stamp("boot", 500.0, 1.8e9)


@given(until_round_s=SECONDS, age_s=SECONDS, wrong_s=st.integers(-(10**6), 10**6), rate=st.floats(0, 1.001))
def test_one_correct_clock_is_enough_to_measure_the_lag(until_round_s, age_s, wrong_s, rate):
    """`rate` is that of the writer's clock, which stands still while its machine is paused."""
    since, passed_s = advance_stamp(THEN, until_round_s * rate), until_round_s + age_s
    for boot_error_s, wall_error_s in ((wrong_s, 0), (0, wrong_s)):
        now = Stamp("boot", THEN.boot_s + passed_s + boot_error_s, THEN.wall_s + passed_s + wall_error_s)
        assert measure_stamp_age_s(since, now) >= age_s


def test_lag_across_a_reboot_uses_the_wall_clock_unless_it_was_set_back():
    assert measure_stamp_age_s(THEN, Stamp("next", 30.0, THEN.wall_s + 100)) == 100
    assert measure_stamp_age_s(THEN, Stamp("next", 30.0, THEN.wall_s + 20)) == UNKNOWN_AGE_S
    assert measure_stamp_age_s(THEN, Stamp("next", 30.0, 30.0)) == UNKNOWN_AGE_S

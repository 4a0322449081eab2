"""The drill's count finds each broken promise. `tests/e2e/test_volume_copies.py` runs the drill itself."""

from scripts.drill.tally import Ack, count

OLD = [Ack(number, "old", number, number + 0.5) for number in range(1, 6)]
NEW = [Ack(number, "new", number, number + 0.5) for number in (20, 21)]
ALL = {ack.number for ack in OLD + NEW}


def test_a_lost_tail_is_counted_and_compared_with_the_lag() -> None:
    tally = count(OLD + NEW, ALL - {3, 4, 5})

    assert (tally.acknowledged, tally.gap_s, len(tally.lost), tally.lost_s) == (7, 15, 3, 1.5)
    assert tally.list_problems(2) == []
    assert tally.list_problems(1) == ["3 rows of 1.5 s are lost, expected at most 1.0 s"]


def test_one_lost_row_fails_a_lossless_move() -> None:
    assert count(OLD + NEW, ALL).list_problems(0) == []
    assert count(OLD + NEW, ALL - {5}).list_problems(0)


def test_a_row_that_is_lost_before_a_kept_one_is_a_hole() -> None:
    assert count(OLD + NEW, ALL - {2}).list_problems(60) == ["1 rows are lost although later ones are there"]
    assert count(OLD + NEW, ALL - {20}).holes == 1


def test_rows_of_clients_that_overlap_may_be_committed_in_either_order() -> None:
    assert count([Ack(1, "old", 1, 3), Ack(2, "old", 2, 4)], {2}).holes == 0


def test_a_response_from_the_old_writer_after_the_new_one_is_detected() -> None:
    problems = count([*OLD, *NEW, Ack(22, "old", 22, 22.5)], ALL).list_problems(60)

    assert problems == ["the old writer acknowledged 1 rows after the new one had answered"]

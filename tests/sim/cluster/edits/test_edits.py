"""Tests regression sequences and a few random sequences of project edits. `scripts/sim edits` runs more."""

import pytest

from tests.sim.cluster.edits.generation import Steps, draw_steps, format_steps, parse_steps
from tests.sim.cluster.edits.runner import Result, run_steps

pytestmark = pytest.mark.slow

DATA = "create a ./data files; mount a db ./data:/d; deploy a server"
SHARED = "create a ../shared files; mount a web ../shared:/s; deploy a server; mount b web ../shared:/s"
INNER = "create a ./data/db files; mount a db ./data/db:/d; deploy a server; mount a backup ./data:/b:ro"
DECISIONS = [
    (f"{DATA}; rm a; mv-project a postgres; deploy a server deploy", "stack deploy"),
    (f"{DATA}; rm a; mv-project a postgres; deploy a server separate", "volume separate"),
    (f"{SHARED}; deploy b server share; deploy a server", "volume share"),
    (f"{SHARED}; deploy b server separate; deploy a server", "volume separate"),
    (f"{INNER}; deploy a server nest", "nested mount"),
    (f"{INNER}; deploy a git separate", "volume separate"),
    (f"{DATA}; mv a ./data ./storage; deploy a git bind; deploy a server", "volume bind"),
    (f"{DATA}; mv a ./data ./storage; deploy a clone separate; deploy a laptop", "volume separate"),
    (f"{DATA}; mv a ./data ./storage; rename a db postgres; deploy a git bind; deploy a server", "volume bind"),
    (f"{DATA}; mv a ./data ./storage; retarget a db /d /new; deploy a clone separate", "volume separate"),
    (f"{DATA}; rm a; mv a ./data ./storage; deploy a laptop bind", "volume bind"),
    (f"{DATA}; mount a db rows:/d; deploy a server bind; deploy a git", "volume bind"),
    (f"{DATA}; mount a db /media:/d; deploy a laptop separate; deploy a server", "volume separate"),
    (
        f"{DATA}; mount a db /media:/d; deploy a laptop bind; mount b web /media:/m; deploy b server; deploy a git",
        "volume bind, volume share",
    ),
    (f"{SHARED}; name a 0-staging; deploy a server; deploy b server share; deploy a server", "volume share"),
    (f"{DATA}; mount a web ./data:/w; deploy a server; mount a db ./other:/d; deploy a server", "old mount"),
    (
        f"{DATA}; mount a web ./logs:/l; deploy a server; mv a ./logs ./data/logs; deploy a server",
        "volume bind, nested mount",
    ),
    (f"{SHARED}; deploy b server; mv a ../shared ../media; deploy b server; deploy a server", "volume share"),
    ("mount a db rows:/d; deploy a server; create a ./a.db empty; mount a db ./a.db:/d; deploy a server", "old mount"),
    (
        "create a ./data/db files; mount a db ./data/db:/d; deploy a server; spell a db /d link;"
        " mount a backup ./data:/b:ro; deploy a server",
        "nested mount",
    ),
    (
        f"{DATA}; {SHARED}; deploy b server; unmount a db /d; mv a ../shared ./data/shared; deploy a server",
        "volume share",
    ),
    (
        f"{DATA}; mount a web ../shared:/s; deploy a server; mount b web ../shared:/s; deploy b server; rm a;"
        " mv a ../shared ./data/shared; unmount a db /d; deploy a server; deploy b server",
        "volume share",
    ),
    (f"{SHARED}; mv a ../shared ../media; deploy b server", "deploy of the other stack, volume share"),
    (
        "mount a web ../shared:/s; deploy a server; mount b web ../shared:/s; deploy b server; mv a ../shared ../media;"
        " deploy a server",
        "volume share, volume separate",
    ),
]
"""Sequences with refusals, and the next steps that the user takes."""
REGRESSIONS = [
    "mount a db rows:/r; mount a web /media:/media; deploy a server; join; touch a; deploy a server",
    "mount a db ./data:/d; deploy a git; create a ./data files; deploy a git",
    "mount a db rows:/r; mount a web /media:/m:ro; deploy a server; join; touch a; deploy a server;"
    " toggle-ro a web /m; mount a db /media/films:/f; deploy a server",
    f"{DATA}; mount a cache data:/c; deploy a server",
    f"{DATA}; mv a ./data ./storage; deploy a server",
    "create a ./data files; mount a db ./data:/d; spell a db /d link; deploy a server; mount a web ./data:/w;"
    " deploy a laptop",
    "create a ./data empty; mount a web ./data:/d; spell a web /d link; mount a web .:/all; deploy a server;"
    " unmount a web /d; mount a db .:/all; deploy a server",
    "create a ../shared files; mount a db ../shared:/s; deploy a server; spell a db /s absolute; deploy a server;"
    " mount a web ../shared:/s; deploy a laptop",
]
"""Sequences that need no decision."""


def check_edit_sequence(steps: Steps) -> Result:
    result = run_steps(steps)
    print("\n".join(result.lines))
    assert result.violation is None, f"./scripts/sim edits --replay '{format_steps(steps)}'"
    return result


@pytest.mark.soak_after(8)
@pytest.mark.parametrize(("text", "followed"), DECISIONS)
def test_the_suggested_commands_of_a_refusal_work(text: str, followed: str) -> None:
    assert ", ".join(check_edit_sequence(parse_steps(text)).followed) == followed


@pytest.mark.parametrize("text", REGRESSIONS)
def test_regression_edit_sequences_preserve_service_data(text: str) -> None:
    assert check_edit_sequence(parse_steps(text)).followed == []


@pytest.mark.soak_after(3)
@pytest.mark.parametrize("seed", range(300))
def test_a_random_sequence_of_edits_keeps_all_data(seed: int) -> None:
    check_edit_sequence(draw_steps(seed))

from __future__ import annotations

from pathlib import Path

import pytest

import consensus.apply
from consensus import commands as c
from consensus.apply.wording import RELEASED, REWORDED_SINCE
from consensus.outcomes import Refusal
from tests.consensus.making import Feed, spec


@pytest.mark.parametrize(
    ("level", "message"),
    [
        (REWORDED_SINCE - 1, "app 'web' exists already; PUT /apps/web changes it"),
        (REWORDED_SINCE, "app 'web' already exists; PUT /apps/web changes it"),
    ],
)
def test_nodes_of_the_release_see_its_words(level: int, message: str) -> None:
    """All nodes include the text of a refusal in their fingerprint."""
    feed = Feed(level=level)
    feed.accepted(c.DeployApp(spec()))
    refusal = feed(c.DeployApp(spec()))
    assert isinstance(refusal, Refusal)
    assert refusal.message == message


def test_every_phrase_is_in_use() -> None:
    folder = Path(consensus.apply.__file__).parent
    sources = "".join(path.read_text() for path in folder.glob("*.py") if path.name != "wording.py")
    assert [phrase for phrase in RELEASED if phrase not in sources] == []

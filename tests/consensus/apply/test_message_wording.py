import re
from pathlib import Path

import pytest

import consensus.apply
from consensus import commands as c
from consensus.apply.message_wording import RELEASED, REWORDED_SINCE, STANDARD
from consensus.log.feature_levels import STANDARD_TERMS
from consensus.outcomes import Refusal
from tests.consensus.making import Feed, spec
from tests.tidy.sources import read_texts


@pytest.mark.parametrize(
    ("level", "message"),
    [
        (REWORDED_SINCE - 1, "app 'web' exists already; PUT /apps/web changes it"),
        (REWORDED_SINCE, "app 'web' already exists; PUT /apps/web changes it"),
    ],
)
def test_refusals_keep_the_released_wording_at_released_feature_levels(level: int, message: str) -> None:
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


def test_every_replaced_phrase_is_in_use() -> None:
    sources = "".join(text for name, text in read_texts("consensus") if not name.endswith("/wording.py"))
    joined = re.sub(r'"\n +f?"', "", sources)
    assert [phrase for phrase in STANDARD if phrase not in joined] == []


@pytest.mark.parametrize(
    ("level", "message"),
    [(STANDARD_TERMS - 1, "no reboot is under way"), (STANDARD_TERMS, "no reboot is in progress")],
)
def test_new_wording_is_used_only_after_all_nodes_are_upgraded(level: int, message: str) -> None:
    feed = Feed(level=level)
    refusal = feed(c.CancelReboot())
    assert isinstance(refusal, Refusal)
    assert refusal.message == message

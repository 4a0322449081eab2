"""Tests the progress output of waiting commands without a terminal."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from hivemind.cli.commands.images.image import sum_pull_progress
from hivemind.progress.rollout_progress import poll_deployment
from hivemind.terminal.progress import show_bar

_LONG = "step 1/3: Deploying new containers: 0 of 1 new replicas ready"


def test_progress_prints_one_line_per_change(capsys: pytest.CaptureFixture[str]) -> None:
    with show_bar("starting") as progress:
        for done, text in ((0, _LONG), (0, _LONG), (1, _LONG), (1, "done")):
            progress.update(done, 2, text)
    assert capsys.readouterr().err.splitlines() == [f"{_LONG} (0 of 2)", f"{_LONG} (1 of 2)", "done (1 of 2)"]


class _Waiting:
    """A client whose deployment waits for its user, and then completes."""

    def __init__(self) -> None:
        self.left = ["Waiting for promotion: 1 of 1 new replicas ready", "Deployment completed"]

    async def events(self, **options: Any) -> AsyncIterator[None]:
        for _ in self.left:
            yield None

    async def get(self, path: str) -> dict[str, Any]:
        message = self.left.pop(0)
        status = "in_progress" if self.left else "completed"
        counts = {"current_step": 1, "total_steps": 2, "current_replicas": 1, "target_replicas": 2}
        return {"status": status, "message": message, **counts}


@pytest.mark.slow
async def test_progress_shows_the_command_that_a_deployment_waits_for(capsys: pytest.CaptureFixture[str]) -> None:
    client: Any = _Waiting()
    with show_bar("starting") as progress:
        assert (await poll_deployment(client, "d1", 60.0, progress))["status"] == "completed"
    assert "; `hivemind deployment promote d1` continues\n" in capsys.readouterr().err


def test_finished_pulls_still_count_in_the_total_progress() -> None:
    first, second = ({"node_id": node, "image": "web:1", "current": 10, "total": 50} for node in ("n1", "n2"))
    sizes: dict[tuple[str, str], int] = {}
    assert sum_pull_progress([first, second], sizes) == (20, 100)
    assert sum_pull_progress([second], sizes) == (60, 100)
    assert sum_pull_progress([], sizes) == (100, 100)

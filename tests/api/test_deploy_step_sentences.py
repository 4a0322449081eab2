"""The progress of a deploy's services is told in sentences."""

from __future__ import annotations

import pytest

from api.views.deploy_steps import summarize_service_progress

ROLLOUT = "Deploying new containers: 0 of 1 new replicas ready"


@pytest.mark.parametrize(
    ("state", "message", "is_migration", "sentence"),
    [
        ("waiting", "running", True, "The migration x is running."),
        ("waiting", ROLLOUT, True, "The migration x is running."),
        ("ready", "completed", True, "The migration x has completed."),
        ("waiting", "waits for db (0 of 1 healthy); release (0 of 1 completed)", False, "x waits for db and release."),
        ("waiting", f"{ROLLOUT}; waits for release (0 of 1 completed)", False, "x waits for release."),
        ("waiting", ROLLOUT.replace("0 of 1", "1 of 3"), False, "x is starting (1 of 3 replicas ready)."),
        (
            "waiting",
            "Watching all replicas: 1 of 1 new replicas ready",
            False,
            "x is up, and is being watched for failures.",
        ),
        ("waiting", "Stopping the old replicas", False, "x is not ready yet: stopping the old replicas."),
        ("waiting", "", False, "x is starting."),
        ("paused", "1 replica fails", False, "The update of x is paused: 1 replica fails."),
        ("failed", "exited with code 3", False, "x has failed: exited with code 3."),
    ],
)
def test_a_message_becomes_a_sentence(state, message, is_migration, sentence):
    assert summarize_service_progress("x", state, message, is_migration=is_migration) == sentence

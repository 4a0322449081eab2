"""What completion offers after the first word of another tool, such as ``get``."""

from __future__ import annotations

from collections.abc import Sequence

import click

KINDS = (
    "configmaps", "cronjobs", "deployments", "events", "ingresses", "jobs", "namespaces", "nodes", "pods", "pvc",
    "secrets", "services",
)  # fmt: skip
PROJECT = (
    "config", "cp", "down", "events", "exec", "images", "kill", "logs", "ls", "port", "ps", "restart", "run", "scale",
    "start", "stats", "stop", "top", "up",
)  # fmt: skip
"""Commands of docker compose."""
_AFTER = {
    "compose": PROJECT,
    "describe": KINDS,
    "get": KINDS,
    "rollout": ("history", "restart", "status", "undo"),
    "set": ("env", "image", "resources"),
}


def find_continuations(words: Sequence[str]) -> click.Group | None:
    """Return a group with the words that may follow, if `words` is only such a first word."""
    if len(words) != 1 or words[0] not in _AFTER:
        return None
    return click.Group(words[0], commands={name: click.Command(name) for name in _AFTER[words[0]]})

"""Shell completion for the word that follows another tool's verb, such as kubectl's ``get``."""

from collections.abc import Sequence

import click

KINDS = (
    "configmaps", "cronjobs", "deployments", "events", "ingresses", "jobs", "namespaces", "nodes", "pods", "pvc",
    "secrets", "services",
)  # fmt: skip
COMPOSE_COMMANDS = (
    "config", "cp", "down", "events", "exec", "images", "kill", "logs", "ls", "port", "ps", "restart", "run", "scale",
    "start", "stats", "stop", "top", "up",
)  # fmt: skip
"""The docker compose subcommands to offer."""
_CANDIDATES_BY_VERB = {
    "compose": COMPOSE_COMMANDS,
    "describe": KINDS,
    "get": KINDS,
    "rollout": ("history", "restart", "status", "undo"),
    "set": ("env", "image", "resources"),
}


def find_verb_completions(words: Sequence[str]) -> click.Group | None:
    """Return a group of completion candidates if `words` is just one such verb, and otherwise None."""
    if len(words) != 1 or words[0] not in _CANDIDATES_BY_VERB:
        return None
    return click.Group(words[0], commands={name: click.Command(name) for name in _CANDIDATES_BY_VERB[words[0]]})

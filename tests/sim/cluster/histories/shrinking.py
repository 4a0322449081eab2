"""Shortens a history while it keeps failing in the same way."""

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.sim.cluster.histories.notation import VOLUME_KINDS, History


def shrink(history: History, fails: Callable[[History], bool]) -> History:
    """Return a history from which no step, edit or node can be removed. `fails` is called once for each."""
    tried = {history}
    while True:
        for candidate in _list_simpler(history):
            if candidate not in tried:
                tried.add(candidate)
                if fails(candidate):
                    history = candidate
                    break
        else:
            return history


def _list_simpler(history: History) -> Iterator[History]:
    """Yield first what makes the later attempts cheaper."""
    steps = history.steps
    if history.nodes > 1:
        yield replace(history, nodes=1, volume="pooled" if history.volume == "copies" else history.volume)
    size = len(steps)
    while size:
        for start in reversed(range(0, len(steps), size)):
            yield replace(history, steps=steps[:start] + steps[start + size :])
        size //= 2
    for position, step in enumerate(steps):
        for edit in step[1:] if step[0] == "deploy" else ():
            shorter = tuple(word for word in step if word != edit)
            yield replace(history, steps=(*steps[:position], shorter, *steps[position + 1 :]))
    for volume in VOLUME_KINDS[: VOLUME_KINDS.index(history.volume)]:
        yield replace(history, volume=volume)
    yield replace(history, has_migration=False)
    yield replace(history, start="")
    yield replace(history, is_git=False)
    yield replace(history, has_port=False)
    yield replace(history, seed=0)

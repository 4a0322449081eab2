"""The ways forward after a deploy was refused because of a mount."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from api.http.errors import ApiError, DecisionNeeded
from api.interfaces.next_step import CHOOSE_A_STEP, FOLLOW_THE_STEPS, NextStep
from consensus.model.mount_source import is_path_source
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume

if TYPE_CHECKING:
    from api.formats.compose.mounts.facts import SourceHome

_UNCHANGED = "Nothing was changed."
_MAX_MENTIONS = 20


def make_refusal(problem: str, steps: Sequence[NextStep]) -> DecisionNeeded:
    """Return the error for a refused deploy. `steps` are alternatives.

    The message lists them, too, for older clients and for the logs of git deploys.
    """
    steps = [replace(step, is_alternative=number > 0) for number, step in enumerate(steps)]
    return _list_steps(f"{problem}. {_UNCHANGED} {CHOOSE_A_STEP}", steps)


def make_refusal_with_sequence(problem: str, steps: Sequence[NextStep]) -> DecisionNeeded:
    """Return the error for a refused deploy whose last step is the alternative to all others."""
    steps = [*steps[:-1], replace(steps[-1], is_alternative=True)]
    return _list_steps(f"{problem}. {_UNCHANGED} {FOLLOW_THE_STEPS}", steps)


def mention_other_refusals(first: ApiError, others: Sequence[ApiError]) -> ApiError:
    """Return `first` with the problems and commands of `others`, so that a user can decide them all at once."""
    problem, _, rest = first.message.partition(_UNCHANGED)
    by_steps = {tuple(each.next_steps): each for each in others if each.next_steps != first.next_steps}
    for each in list(by_steps.values())[:_MAX_MENTIONS]:
        problem += f"Also, {each.message.partition(_UNCHANGED)[0].removesuffix('. ')}"
        commands = (step for step in each.next_steps if step.command)
        for number, step in enumerate(commands):
            joint = ": run" if number == 0 else ", or" if step.is_alternative else " and"
            problem += f"{joint} `hivemind {shlex.join(step.command or ())}`"
        problem += ". "
    return DecisionNeeded(f"{problem}{_UNCHANGED}{rest}", first.next_steps)


def _list_steps(heading: str, steps: Sequence[NextStep]) -> DecisionNeeded:
    lines = [heading]
    for number, step in enumerate(steps, 1):
        lines.append(
            f"Step {number}: {step.text}" + (f" Run `hivemind {shlex.join(step.command)}`" if step.command else "")
        )
    return DecisionNeeded("\n".join(lines), steps)


def bind_source(stack: str, source: str, home: SourceHome) -> NextStep:
    name = source if is_path_source(source) else f"the named volume {source}"
    inner = ("--subpath", home.sub_path) if home.sub_path else ()
    command = ("volume", "bind", home.volume, source, "-n", stack, *inner)
    return NextStep(action="choose_data", text=f"Use the data in volume {home.address} for {name}.", command=command)


def create_home(stack: str, source: str, home: SourceHome) -> NextStep:
    step = bind_source(stack, source, home)
    text = f"Give {source} a new volume, which starts with your local files."
    return replace(step, text=text, command=(*(step.command or ()), "--create"))


def separate_source(stack: str, source: str, volume: Volume) -> NextStep:
    name, other = strip_namespace(volume.name), () if volume.namespace == stack else ("--stack", stack)
    text = f"Go on without that data, which stays in volume {name}."
    return NextStep(
        action="choose_data", text=text, command=("volume", "separate", name, source, "-n", volume.namespace, *other)
    )


def share_volume(volume: Volume) -> NextStep:
    text = "Move the live files back to the folder on the node, so that both stacks use it."
    command = ("volume", "share", strip_namespace(volume.name), "-n", volume.namespace)
    return NextStep(action="choose_data", text=text, command=command)


def keep_stack_name(stack: str) -> NextStep:
    text = (
        f"Keep the stack's name, with the options that you gave. `name: {stack}` in the compose file makes that last."
    )
    return NextStep(action="deploy", text=text, command=("stack", "deploy", stack))


def add_mount(service: str, mount: str) -> NextStep:
    text = f"Add the mount `{mount}` to the service {service}."
    return NextStep(action="edit_source", text=text, person="correct_code", service=service)


def ask_person(text: str) -> NextStep:
    return NextStep(action="edit_source", text=text, person="correct_code")

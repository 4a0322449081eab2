"""The ways forward after a deploy was refused because of a mount."""

import shlex
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from api.http.errors import DecisionNeeded
from api.interfaces.next_step import CHOOSE_A_STEP, FOLLOW_THE_STEPS, NextStep
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume

_MAX_MENTIONS = 20


def make_refusal(problem: str, steps: Sequence[NextStep]) -> DecisionNeeded:
    """Return the error for a refused deploy. `steps` are alternatives.

    The message lists them, too, for older clients and for the logs of git deploys.
    """
    return make_combined_refusal([(problem, mark_alternatives(steps))])


def make_combined_refusal(problems: Sequence[tuple[str, Sequence[NextStep]]]) -> DecisionNeeded:
    """Return the error for several problems, so that a user can decide them all at once.

    It has the steps of the first problem, and mentions the commands of the others. Alternatives must be marked.
    """
    (text, steps), *others = problems
    by_steps = {tuple(ways): problem for problem, ways in others if ways != steps}
    for ways, problem in list(by_steps.items())[:_MAX_MENTIONS]:
        text += f". Also, {problem}"
        for number, step in enumerate(each for each in ways if each.command):
            joint = ": run" if number == 0 else ", or" if step.is_alternative else " and"
            text += f"{joint} `hivemind {shlex.join(step.command or ())}`"
    is_choice = all(step.is_alternative for step in steps[1:])
    return _list_steps(f"{text}. Nothing was changed. {CHOOSE_A_STEP if is_choice else FOLLOW_THE_STEPS}", steps)


def mark_alternatives(steps: Iterable[NextStep]) -> list[NextStep]:
    return [replace(step, is_alternative=number > 0) for number, step in enumerate(steps)]


def _list_steps(heading: str, steps: Sequence[NextStep]) -> DecisionNeeded:
    lines = [heading]
    for number, step in enumerate(steps, 1):
        lines.append(
            f"Step {number}: {step.text}" + (f" Run `hivemind {shlex.join(step.command)}`" if step.command else "")
        )
    return DecisionNeeded("\n".join(lines), steps)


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


def connect_to_database() -> NextStep:
    return ask_person("A managed database cannot share its files. Remove the mount, and connect to the database.")


def keep_stack_name(stack: str) -> NextStep:
    text = (
        f"Keep the stack's name, with the options that you gave. `name: {stack}` in the compose file makes that last."
    )
    return NextStep(action="deploy", text=text, command=("stack", "deploy", stack))


def deploy_as_stack(stack: str) -> NextStep:
    """Return the step for a project that may be the one of `stack`."""
    text = f"If it is that project, deploy it under that name. Later deploys need `name: {stack}` in the file."
    return NextStep(action="deploy", text=text, command=keep_stack_name(stack).command)


def add_mount(service: str, mount: str) -> NextStep:
    text = f"Add the mount `{mount}` to the service {service}."
    return NextStep(action="edit_source", text=text, person="correct_code", service=service)


def ask_person(text: str) -> NextStep:
    return NextStep(action="edit_source", text=text, person="correct_code")

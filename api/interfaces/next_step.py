"""The type of a recommended step. The CLI prints steps, the dashboard adds buttons, and tests follow them."""

from typing import Literal

from msgspec import Struct

StepAction = Literal[
    "deploy",
    "start",
    "roll_back",
    "roll_back_with_data",
    "restore",
    "recover",
    "reset_volume",
    "add_database",
    "choose_data",
    "edit_variables",
    "edit_service",
    "edit_domains",
    "edit_source",
    "registry_login",
    "view_nodes",
    "view_logs",
    "view_alerts",
]
CHOOSE_A_STEP = "Choose one step, and then deploy again."
"""Introduces the steps in the message of a refused deploy. A git deploy's run stores only that message."""
FOLLOW_THE_STEPS = "Take all steps but the last, or only the last, and then deploy again."
"""Used in place of `CHOOSE_A_STEP` if the first way forward has several steps."""
PersonTask = Literal["correct_code", "correct_setting", "supply_value", "provide_node", "investigate"]


class NextStep(Struct, frozen=True, kw_only=True):
    """A recommended step. It has either a `command` to run, or a task for a `person`.

    Attributes:
        action: the operation or page that a user interface can offer for it.
        text: a sentence without commands.
        command: the arguments of a `hivemind` command that can run as it is; null if a person must act.
        person: what a person must do; null if `command` is enough.
        template: the arguments of the `hivemind` command with which the person completes the step, or null. Words such
            as `VALUE` and `SERVICE` are placeholders.
        service: the service that the step is about, or null.
        is_alternative: whether the step replaces the earlier ones, instead of following them.
        loses: the data that the step discards; empty if it discards none.
    """

    action: StepAction
    text: str
    command: tuple[str, ...] | None = None
    person: PersonTask | None = None
    template: tuple[str, ...] | None = None
    service: str | None = None
    is_alternative: bool = False
    loses: str = ""

    def __post_init__(self) -> None:
        if (self.command is None) == (self.person is None):
            raise ValueError("a step needs either a command or a task for a person")

"""The projects in `projects/`: a compose file, its steps, and what to observe after each step."""

from pathlib import Path
from typing import Literal

import msgspec
import yaml
from msgspec import Struct


class Behaviour(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An observation. Without `run`, `inspect` and `host`, it is the step's result: ``succeeds`` or ``fails``.

    Attributes:
        what: the row of the manual's table.
        service: whose container `run` and `inspect` concern. Without a running one, they observe ``not running``.
        run: a shell command in the container.
        inspect: a template for `docker inspect`.
        host: a shell command on the container's machine.
        expect: a regular expression for the whole output under docker compose, with white space collapsed. It keeps
            two equal errors from counting as the same behaviour.
        instead: the same for Hivemind, if it differs. Then the deploy must have said `announced` before it acted.
        difference: a sentence for the table.
    """

    what: str
    service: str = ""
    run: str = ""
    inspect: str = ""
    host: str = ""
    expect: str
    instead: str | None = None
    announced: str = ""
    difference: str = ""

    def __post_init__(self) -> None:
        if len({self.instead is None, not self.announced, not self.difference}) > 1:
            raise ValueError("expected all or none of instead, announced and difference")


class Step(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a user does. First `files` are written and the commands of `before` run, by service.

    A file whose text starts with ``#!`` is executable, and one whose name ends in ``.key`` has mode 600.
    """

    do: Literal["up", "restart", "stop and start", "power cut", "wait"] = "up"
    files: dict[str, str] = {}
    before: dict[str, str] = {}
    see: list[Behaviour] = []


class Project(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    title: str
    compose: str
    steps: list[Step]


def read_projects() -> dict[str, Project]:
    paths = sorted(Path(__file__).with_name("projects").glob("*.yaml"))
    return {path.stem: msgspec.convert(yaml.safe_load(path.read_text()), Project) for path in paths}

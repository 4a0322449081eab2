"""Test cases from the API reference: `reference/*.yaml` describe each operation and how to test it on a live cluster.

The key `live` of a case holds what the API reference does not say:

status      the status of a successful response (default: 200)
given       headings of operations to run first, with the request of their example
before      requests that remove conflicting objects first; their responses are ignored
variables   the path's variables: a text, `world.<name>`, or `<heading>.<field>` of a `given` operation's response
values      values of the query parameters; a list must then contain exactly the items with that value
fields      the item's field that a filter compares, if its name differs from the parameter's
body        fields that replace those of the example request
required    required fields of the body
open        the operation ignores unknown fields of the body
own         fields of the body whose content is free, or whose errors are reported within the response
echoes      expected values of response fields
errors      refused requests: body, status, code, and a text that the message must contain
nullable    response fields that may be null; `empty`: lists that may be empty; `numbers`: integers that may be
            fractions; `why`: the reason
public      the operation needs no credentials; `viewer`: the viewer role is sufficient
elsewhere   the test that compares an answer with the example, because the cluster of these tests cannot give one
stream      the response does not end; `token: fresh`: the request uses a new token
"""

from functools import cache
from pathlib import Path
from typing import Any

import msgspec
import yaml
from msgspec import Struct, field

REFERENCE = Path(__file__).parent / "reference"


class Refused(Struct, frozen=True, forbid_unknown_fields=True):
    status: int
    code: str
    body: dict[str, Any] | None = None
    again: bool = False
    names: str = ""


class Step(Struct, frozen=True, forbid_unknown_fields=True):
    method: str
    path: str
    body: dict[str, Any] | None = None


class Live(Struct, frozen=True, forbid_unknown_fields=True):
    status: int = 200
    given: list[str] = field(default_factory=list)
    before: list[Step] = field(default_factory=list)
    after: list[Step] = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    values: dict[str, str] = field(default_factory=dict)
    fields: dict[str, str] = field(default_factory=dict)
    body: dict[str, Any] = field(default_factory=dict)
    required: list[str] = field(default_factory=list)
    open: bool = False
    own: list[str] = field(default_factory=list)
    echoes: dict[str, Any] = field(default_factory=dict)
    errors: list[Refused] = field(default_factory=list)
    nullable: list[str] = field(default_factory=list)
    empty: list[str] = field(default_factory=list)
    numbers: list[str] = field(default_factory=list)
    why: str = ""
    public: bool = False
    viewer: bool = False
    elsewhere: str = ""
    stream: bool = False
    token: str = ""


class Operation(Struct, frozen=True, forbid_unknown_fields=True):
    """One operation. Its example is the envelope's `data` (`response`), a whole JSON body (`raw`) or a `text`."""

    heading: str
    method: str
    path: str
    parameters: dict[str, str] = field(default_factory=dict)
    request: dict[str, Any] | None = None
    response: dict[str, Any] | None = None
    raw: dict[str, Any] | None = None
    text: str | None = None
    live: Live = Live()

    @property
    def name(self) -> str:
        return f"{self.method} {self.path}"

    @property
    def list_key(self) -> str | None:
        """The field that contains the items, if the response is a list."""
        if self.method != "GET" or self.response is None or "{" in self.path.rpartition("/")[2]:
            return None
        lists = [key for key, value in self.response.items() if isinstance(value, list)]
        others = [key for key in self.response if key not in lists and key != "total"]
        return lists[0] if len(lists) == 1 and not others else None


@cache
def operations() -> tuple[Operation, ...]:
    """All operations, in the order of the files."""
    return tuple(
        operation
        for path in sorted(REFERENCE.glob("*.yaml"))
        if path.name != "headings.yaml"
        for operation in msgspec.convert(yaml.safe_load(path.read_text()), list[Operation])
    )


@cache
def by_heading() -> dict[str, Operation]:
    return {operation.heading: operation for operation in operations()}


class Heading(Struct, frozen=True, forbid_unknown_fields=True):
    """A heading of the API reference: it has an operation, tests of a convention, or only groups other headings."""

    heading: str
    operation: str | None = None
    tests: list[str] = field(default_factory=list)
    group: bool = False


@cache
def headings() -> tuple[Heading, ...]:
    content = yaml.safe_load((REFERENCE / "headings.yaml").read_text())
    return tuple(msgspec.convert(content, list[Heading]))

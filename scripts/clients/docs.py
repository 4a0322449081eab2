"""From the docstring of a Struct to the comment of a Go type."""

import re
import textwrap
from collections.abc import Mapping

from msgspec import Struct

from scripts.clients.catalog import ClientType
from scripts.clients.operations import Operation
from scripts.clients.structs import Use, info

_WIDTH = 120
_ATTRIBUTE = re.compile(r"(?P<names>\w+(?:, \w+)*): (?P<text>.*)")
_NOUN_PHRASE = ("A ", "An ", "The ", "How ")
"""A docstring that begins so says what its Struct is."""


class Doc(Struct, frozen=True):
    """`text` describes the whole Struct, `attributes` some of its fields."""

    text: str
    attributes: Mapping[str, str]


def doc_of(kind: type[Struct]) -> Doc:
    """The docstring, with the section "Attributes" taken apart."""
    if "__doc__" not in vars(kind) or not kind.__doc__:
        return Doc("", {})
    text, _, section = textwrap.dedent("    " + kind.__doc__).partition("Attributes:\n")
    attributes: dict[str, str] = {}
    last: list[str] = []
    for line in textwrap.dedent(section).splitlines():
        if (match := _ATTRIBUTE.fullmatch(line)) is not None:
            last = match["names"].split(", ")
            attributes |= dict.fromkeys(last, match["text"])
        elif line.startswith(" "):
            attributes |= {name: f"{attributes[name]} {line.strip()}" for name in last}
    return Doc(" ".join(text.split()), attributes)


def _summary(kind: ClientType) -> str:
    """The text of the first Struct that has one."""
    return next((text for each in kind.kinds if (text := doc_of(each).text)), "")


def go_comment(kind: ClientType, fields: Mapping[str, str]) -> str:
    """A comment that begins with the type's name. `fields` are the Go names by those in JSON."""
    tagged = {str(tag): doc_of(each).text for each in kind.kinds if (tag := info(each).tag) is not None}
    text = "" if tagged else _in_go(_summary(kind), fields)
    if text.startswith(_NOUN_PHRASE):
        text = f"{kind.name} is {text[0].lower()}{text[1:]}"
    else:
        text = f"{kind.name} {_place(kind.places[0])}. {text}"
    items = (_comment(_in_go(text, fields), start=f"//   - {tag}: ", indent="//     ") for tag, text in tagged.items())
    return _comment(text.strip()) + "".join(items)


def _place(use: Use) -> str:
    if use.part_of is not None:
        return f"is part of what {use.operation} {'takes' if use.body else 'returns'}"
    return f"is the body of {use.operation}" if use.body else f"is returned by {use.operation}"


def _in_go(text: str, fields: Mapping[str, str]) -> str:
    text = re.sub(r"``(.+?)``", r"\1", text)
    return re.sub(r"`(\w+)`", lambda match: fields.get(match[1], match[1]), text).replace("`", "")


def go_field_comment(name: str, text: str, fields: Mapping[str, str]) -> str:
    # A tab is as wide as four characters.
    return _comment(f"{name}: {_in_go(text, fields)}", start="\t// ", width=_WIDTH - 3)


def python_docstring(kind: ClientType) -> str:
    """A docstring of a class, with an empty line after it; "" where the API's Structs have none."""
    docs = [doc_of(each) for each in kind.kinds]
    text = _summary(kind)
    attributes = {name: note for doc in docs for name, note in doc.attributes.items()}
    if not text:
        return ""
    indent = "    "
    lines = textwrap.fill(f'"""{text}', _WIDTH - 3, initial_indent=indent, subsequent_indent=indent)
    if attributes:
        notes = (
            textwrap.fill(f"{name}: {note}", _WIDTH, initial_indent=indent * 2, subsequent_indent=indent * 3)
            for name, note in attributes.items()
        )
        lines += f"\n\n{indent}Attributes:\n" + "\n".join(notes) + f"\n{indent}"
    elif "\n" in lines:
        lines += f"\n{indent}"
    return lines + '"""\n\n'


def go_method_comment(operation: Operation) -> str:
    """``Scale changes the number of replicas of an app.``"""
    verb, _, rest = operation.first_paragraph.partition(" ")
    verb = re.sub("y$", "ie", verb.lower()) if verb.endswith(("ly", "py")) else verb.lower()
    ending = "es" if verb.endswith(("sh", "ss", "o")) else "s"
    return _comment(f"{operation.name} {verb}{ending} {_in_go(rest, {})}")


def python_method_docstring(operation: Operation) -> str:
    indent = " " * 8
    first, *others = (
        textwrap.fill(paragraph, _WIDTH - 3, initial_indent=indent, subsequent_indent=indent)
        for paragraph in f'"""{operation.text}'.split("\n\n")
    )
    text = "\n\n".join([first, *others])
    return f'{text}\n{indent}"""\n' if "\n" in text else f'{text}"""\n'


def _comment(text: str, *, start: str = "// ", indent: str = "", width: int = _WIDTH) -> str:
    return textwrap.fill(text, width, initial_indent=start, subsequent_indent=indent or start) + "\n"

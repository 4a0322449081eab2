"""The parts of the manual that follow from the code, such as the fields of files and the commands.

A page has such a part between the comments ``<!-- generated: NAME -->`` and ``<!-- end -->``.
"""

import re
from annotationlib import Format, get_annotations
from collections.abc import Iterable, Iterator
from inspect import cleandoc
from pathlib import Path
from typing import Any

import click
from msgspec import NODEFAULT, Struct, inspect, structs

from api.events.payload_schemas import EVENTS
from consensus.authorization.access import NAMESPACED, RESOURCES, VERBS
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.forward_auth import ForwardAuth
from consensus.model.health_check import GrpcProbe, HttpProbe, TcpProbe
from consensus.model.http_route import HttpRoute
from consensus.model.job import JobSpec, KeptRuns
from consensus.model.mounts import DataMount
from consensus.model.route_headers import Cors
from consensus.model.route_login import RouteLogin
from consensus.model.side_container import SideContainer
from consensus.model.update_strategy import ABTesting, BaseStrategy, BlueGreen
from consensus.model.volume_group import PolicyRequest
from consensus.model.workload import WorkloadSpec
from hivemind.cli.main import cli
from hivemind.config import DaemonConfig
from hivemind.manual.markdown import make_heading_anchor
from hivemind.settings import FIRST_START_SETTINGS, SETTINGS, RateLimits
from scripts.clients.docs import doc_of
from scripts.clients.structs import alternatives, info, is_nullable, structs_in

_PART = re.compile(r"(<!-- generated: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
_TITLES = {
    AppSpec: "Apps",
    JobSpec: "Jobs",
    WorkloadSpec: "Apps and jobs",
    ContainerSettings: "All containers",
    BaseStrategy: "All strategies",
    BlueGreen: "Blue-green",
    ABTesting: "A/B testing",
    Cors: "CORS",
    HttpRoute: "Route",
    RouteLogin: "Route login",
    ForwardAuth: "Forward authentication",
    SideContainer: "Sidecar or init container",
    DataMount: "Secret or config mount",
    PolicyRequest: "Replication policy",
    KeptRuns: "Run history",
    HttpProbe: "HTTP probe",
    TcpProbe: "TCP probe",
    GrpcProbe: "gRPC probe",
}
_JSON_TYPES: dict[type[inspect.Type], str] = {
    inspect.IntType: "integer",
    inspect.FloatType: "number",
    inspect.BoolType: "boolean",
    inspect.ListType: "list",
    inspect.DictType: "object",
}
_DURATION = frozenset({inspect.StrType, inspect.IntType, inspect.FloatType})
_SET_BY_CLUSTER = ("pinned", "skipped")


def manual_files(folder: Path) -> dict[str, str]:
    """The pages in `folder` with generated parts, by name."""
    texts = {path.name: path.read_text() for path in folder.glob("*.md")}
    return {name: _PART.sub(_part, text) for name, text in texts.items() if _PART.search(text)}


def _part(match: re.Match[str]) -> str:
    lines = {
        "fields": field_lines,
        "settings": setting_lines,
        "commands": command_lines,
        "permissions": permission_lines,
        "events": event_lines,
    }
    return f"{match[1]}\n" + "\n".join(lines[match[2]]()) + f"\n{match[3]}"


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def event_lines() -> Iterator[str]:
    yield from ("| type | meaning | fields of `data` |", "| --- | --- | --- |")
    for name, (kind, meaning) in EVENTS.items():
        fields = (_event_field(field) for field in info(kind).fields if field.name != "timestamp")
        yield f"| `{name}` | {meaning} | {', '.join(fields)} |"
    yield ""


def _event_field(field: inspect.Field) -> str:
    notes = [_JSON_TYPES[type(each)] for each in alternatives(field.type) if not isinstance(each, inspect.StrType)]
    notes += ["nullable"] * is_nullable(field.type) + ["optional"] * (not field.required)
    return f"`{field.name}` ({', '.join(notes)})" if notes else f"`{field.name}`"


def permission_lines() -> Iterator[str]:
    """What the permissions of roles consist of."""
    yield from ("| part | words |", "| --- | --- |")
    others = [name for name in RESOURCES if name not in NAMESPACED]
    for part, words in (
        ("resource, also with a scope", [name for name in RESOURCES if name in NAMESPACED]),
        ("resource of the whole cluster", others),
        ("verb", VERBS),
    ):
        yield f"| {part} | {', '.join(f'`{word}`' for word in words)} |"
    yield ""


# ---- the fields of files


def field_lines() -> Iterator[str]:
    """A section for each Struct, with the fields of its own."""
    todo: list[type[Struct]] = [WorkloadSpec, AppSpec, JobSpec]
    for kind in todo:
        yield from _section(kind)
        nested = [each for field in _own(kind) for each in structs_in(field.type)]
        todo += [each for each in dict.fromkeys([*_bases(kind), *nested]) if each not in todo]


def _title(kind: type[Struct]) -> str:
    return _TITLES.get(kind) or re.sub(r"(?<=[a-z])(?=[A-Z])", " ", kind.__name__).capitalize()


def _link(kind: type[Struct]) -> str:
    title = _title(kind)
    return f"[{title}](#{make_heading_anchor(title)})"


def _bases(kind: type[Struct]) -> list[type[Struct]]:
    return [base for base in kind.__bases__ if base is not Struct and issubclass(base, Struct)]


def _own(kind: type[Struct]) -> list[inspect.Field]:
    names = get_annotations(kind, format=Format.FORWARDREF)
    return [field for field in info(kind).fields if field.name in names]


def _section(kind: type[Struct]) -> Iterator[str]:
    doc = doc_of(kind)
    yield f"## {_title(kind)}"
    yield ""
    tag = info(kind).tag
    also = "".join(f" Inherits from {_link(base)}." for base in _bases(kind))
    text = f"{'' if tag is None else f'`type: {tag}`. '}{'' if kind in (AppSpec, JobSpec) else _code(doc.text)}{also}"
    if text.strip():
        yield from (text.strip(), "")
    missing = {field.name for field in _own(kind)} - {*doc.attributes, *_SET_BY_CLUSTER}
    if missing:
        raise SystemExit(f"the docstring of {kind.__name__} does not describe {', '.join(sorted(missing))}")
    if _own(kind):
        yield from ("| field | type | default | meaning |", "| --- | --- | --- | --- |")
        rows: dict[str, list[str]] = {}
        for field in sorted(_own(kind), key=lambda field: (not field.required, field.name)):
            if field.name not in _SET_BY_CLUSTER:
                note = _note(doc.attributes[field.name])
                rows.setdefault(f"{_type(field.type)} | {_default(field)} | {note}", []).append(f"`{field.name}`")
        yield from (f"| {', '.join(names)} | {row} |" for row, names in rows.items())
        yield ""


def _note(text: str) -> str:
    """One sentence has no full stop."""
    return _cell(_code(text if ". " in text else text.removesuffix(".")))


def _code(text: str) -> str:
    return text.replace("``", "`")


def _type(kind: inspect.Type) -> str:
    kinds = alternatives(kind)
    if {type(each) for each in kinds} == _DURATION:
        return "duration"
    if len(kinds) > 1 and all(isinstance(each, inspect.StructType) and each.tag for each in kinds):
        return " or ".join(_link(each.cls) for each in kinds if isinstance(each, inspect.StructType))
    return " or ".join(dict.fromkeys(map(_name, kinds)))


def _name(kind: inspect.Type) -> str:
    match kind:
        case inspect.StructType():
            return _link(kind.cls)
        case inspect.ListType() | inspect.VarTupleType():
            return f"list of {_type(kind.item_type)}"
        case inspect.DictType():
            return f"map of {_type(kind.value_type)}"
        case inspect.LiteralType():
            return ", ".join(f"`{value}`" for value in kind.values)
        case inspect.BoolType():
            return "boolean"
        case inspect.IntType() | inspect.FloatType():
            return "number"
        case inspect.StrType():
            return "string"
    raise TypeError(kind)


def _default(field: inspect.Field) -> str:
    if field.required:
        return "required"
    if field.default is NODEFAULT or field.default is None or field.default == "" or isinstance(field.default, Struct):
        return ""
    return _value(field.default)


# ---- the daemon's settings


def setting_lines() -> Iterator[str]:
    defaults = {field.name: field.default for field in structs.fields(DaemonConfig)}
    yield from ("| setting | value | default | meaning |", "| --- | --- | --- | --- |")
    for setting in SETTINGS:
        default = _value(defaults.get(setting.field) or "")
        yield f"| `{setting.name}` | {_cell(setting.expected)} | {default} | {_cell(setting.help.removesuffix('.'))} |"
    yield ""
    yield f"Only for the first start: {', '.join(f'`{name}`' for name in FIRST_START_SETTINGS)}."
    yield ""


def _value(default: Any) -> str:
    match default:
        case RateLimits():
            return f"`{default.per_address_per_minute}/minute,{default.per_user_per_hour}/hour`"
        case bool():
            return f"`{str(default).lower()}`"
        case float():
            return f"`{default:.10g}`"
    return "" if default in (NODEFAULT, "", ()) else f"`{default}`"


# ---- the commands

_FEWEST_LINKED = 3
"""Fewer flags are quicker to read in place than to look up."""


class _Flag(Struct, frozen=True):
    name: str
    usage: str
    help: str


def command_lines() -> Iterator[str]:
    shared, lists = _flags_of("status"), _flags_of("namespace", "ls")
    yield from ("Almost all commands have these flags:", "", *_table(map(_flag, shared.values())))
    yield from ("All lists also have these:", "", *_table(_flag(lists[name]) for name in lists if name not in shared))
    described: dict[_Flag, str] = {}
    for name, command in sorted(cli.commands.items()):
        yield from _command(f"hivemind {name}", command, {*shared, *lists}, described, "##")


def _flags_of(*path: str) -> dict[str, click.Option]:
    command: Any = cli
    for name in path:
        command = command.commands[name]
    return {each.opts[0]: each for each in command.params if isinstance(each, click.Option) and not each.hidden}


def _command(
    path: str, command: click.Command, shared: set[str], described: dict[_Flag, str], heading: str
) -> Iterator[str]:
    """Yield a section for the command and for each subcommand.

    Args:
        shared: the flags that the top of the page describes.
        described: flag → the first command whose section describes it. This function adds to it.
    """
    yield from (f"{heading} {path}", "")
    if isinstance(command, click.Group):
        yield from _help(command)
        for name, each in sorted(command.commands.items()):
            yield from _command(f"{path} {name}", each, shared, described, "###")
        return
    usage = command.collect_usage_pieces(click.Context(command, info_name=path))
    if usage != [command.options_metavar]:
        yield from ("```text", " ".join([path, *usage]).rstrip(), "```", "")
    yield from _help(command)
    if "Short for `" not in (command.help or ""):
        options = (each for each in command.params if isinstance(each, click.Option) and not each.hidden)
        yield from _flag_lines(path, [_flag(each) for each in options if each.opts[0] not in shared], described)


def _flag_lines(path: str, flags: list[_Flag], described: dict[_Flag, str]) -> Iterator[str]:
    """Yield a table of the flags. A group that an earlier section describes is only named, with a link."""
    earlier: dict[str, list[_Flag]] = {}
    for flag in flags:
        if flag in described:
            earlier.setdefault(described[flag], []).append(flag)
    linked = {other: group for other, group in earlier.items() if len(group) >= _FEWEST_LINKED}
    own = [flag for flag in flags if described.get(flag) not in linked]
    yield from _table(own)
    for other, group in linked.items():
        names = ", ".join(f"`{flag.name}`" for flag in group)
        yield from (f"As for [`{other.removeprefix('hivemind ')}`](#{make_heading_anchor(other)}): {names}.", "")
    for flag in own:
        described.setdefault(flag, path)


def _help(command: click.Command) -> Iterator[str]:
    """The help text. Paragraphs that click must not fold are examples."""
    for paragraph in cleandoc(command.help or "").split("\n\n"):
        if paragraph.startswith("\b\n"):
            lines = paragraph.splitlines()[1:]
            examples = all(line.startswith("hivemind ") for line in lines)
            yield "```console" if examples else "```text"
            # What follows a gap explains the command.
            yield from (re.sub(r"(?<=\S)  +", r"\g<0># ", f"$ {line}", count=1) if examples else line for line in lines)
            yield "```"
        else:
            yield " ".join(paragraph.split())
        yield ""


def _flag(option: click.Option) -> _Flag:
    record = option.get_help_record(click.Context(cli))
    assert record is not None
    return _Flag(max(option.opts, key=lambda name: name.startswith("--")), *record)


def _table(flags: Iterable[_Flag]) -> Iterator[str]:
    if rows := [f"| `{_cell(flag.usage)}` | {_cell(flag.help)} |" for flag in flags]:
        yield from ("| flag | meaning |", "| --- | --- |", *rows, "")

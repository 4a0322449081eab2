"""Translate kubectl commands whose flags differ from Hivemind's into Hivemind commands. Does no I/O.

The other kubectl commands are translated in translation_rules.py.
"""

import re
from collections.abc import Callable, Sequence

from hivemind.cli.compat.translation_rules import CommandTranslation, strip_kubectl_kind

_SWITCHES = ("--all", "--list", "--overwrite", "--record", "-d")
"""The flags of these commands that take no value. All other flags take one."""
_FLAGS_WITH_VALUE = (
    "--cascade", "--context", "--field-selector", "--file", "--filename", "--filter", "--format", "--grace-period",
    "--namespace", "--output", "--selector", "--server", "--sort-by", "--template", "--timeout", "--token",
    "-f", "-l", "-n", "-o",
)  # fmt: skip
"""The flags of ``get``, ``describe`` and ``delete`` that take the next word as their value."""
_LIST_ONLY_FLAGS = {"-w", "--watch", "--no-headers", "--show-labels"}
"""The flags of ``get`` that Hivemind supports only when listing resources."""
_BARE_FORMAT = re.compile(r"(-o=?|--output=)?(?:(?:go-)?template(?:-?file)?|jsonpath)")
"""Matches an output format, such as ``-o jsonpath``, that is missing its template."""
_IGNORED_FLAGS = ("--current-replicas", "--overwrite", "--record")
_RESOURCE_FLAGS = {
    "requests": {"cpu": "--cpu", "memory": "--memory"},
    "limits": {"cpu": "--cpu-limit", "memory": "--memory-limit"},
}


def split_command_by_kind(words: Sequence[str], is_kind: Callable[[str], bool]) -> list[list[str]]:
    """Split a kubectl command that names several resource kinds into one command per kind.

    Examples are ``get deploy,svc web`` and ``get deploy/web svc/web``. Every resulting command gets the same flags,
    placed after the names. Any other ``get``, ``describe`` or ``delete`` stays a single command. ``delete web`` becomes
    ``rm web``.
    """
    verb, names, flags, left = words[0], list[str](), list[str](), list(words[1:])
    while left:
        word = left.pop(0)
        if not word.startswith("-"):
            names.append(word)
        elif word in _FLAGS_WITH_VALUE and left:
            flags += [f"{word}={left.pop(0)}"] if word.startswith("--") else [word, left.pop(0)]
        else:
            flags.append(word)
    flags = _translate_template_flag(flags)
    if verb == "describe" and len(names) == 1 and "/" not in names[0]:
        verb = "get"
    if (verb, names) == ("get", ["all"]):
        names = ["pods,services,deployments,jobs"]
    if verb == "delete" and len(names) == 1 and not any(flag.startswith(("-f", "--file")) for flag in flags):
        is_app = names[0] != "all" and not any(map(is_kind, _parse_resource_kind(names[0]).split(",")))
        verb = "rm" if is_app else verb
    groups = dict[str, list[str]]()
    if names and all("/" in name and is_kind(_parse_resource_kind(name)) for name in names):
        for name in names:
            groups.setdefault(_parse_resource_kind(name), []).append(name.partition("/")[2])
    elif names:
        groups = dict.fromkeys(names[0].split(","), names[1:])
    else:
        return [[verb, *flags]]
    if verb == "delete":
        # One name per command: a second name would be read as a job's run, and deleting an app may also delete its
        # services.
        singles = [(kind, [name]) for kind, group in groups.items() for name in group]
        return [[verb, kind, *group, *flags] for kind, group in singles or groups.items()]
    if verb == "get" and _LIST_ONLY_FLAGS.intersection(flags) and all(len(group) < 2 for group in groups.values()):
        groups = {kind: [f"--filter=name={name}" for name in group] for kind, group in groups.items()}
    return [[verb, kind, *group, *flags] for kind, group in groups.items()]


def _translate_template_flag(flags: list[str]) -> list[str]:
    """Turn ``--template T`` into ``--output=go-template=T``, or append T to an ``-o`` flag that has none."""
    templates = [flag.partition("=")[2] for flag in flags if flag.startswith("--template=")]
    if not templates:
        return flags
    others = [flag for flag in flags if not flag.startswith("--template=")]
    for place, flag in enumerate(others):
        bare = _BARE_FORMAT.fullmatch(flag)
        if bare is not None and (bare[1] or others[place - 1] == "-o"):
            others[place] += f"={templates[-1]}"
            return others
    return [*others, f"--output=go-template={templates[-1]}"]


def _parse_resource_kind(name: str) -> str:
    """Return the resource kind of a kubectl name: ``deployments`` for ``deployments.apps/web``."""
    return name.partition("/")[0].partition(".")[0]


def translate_kubectl(words: Sequence[str]) -> CommandTranslation | None:
    """Translate kubectl's ``set …``, ``autoscale``, ``expose``, ``label`` or ``scale`` to a Hivemind command.

    Returns None if there is no translation.
    """
    length = 2 if words[0] == "set" else 1
    flags, names = _split_flags_and_positionals(words[length:])
    names = strip_kubectl_kind(names)
    if not names or "--all" in flags:
        return None
    app, others = names[0], names[1:]
    match list(words[:length]):
        case ["set", "image"] if len(others) == 1 and "=" in others[0] and not flags:
            return CommandTranslation(["app", "update", app, "--image", others[0].partition("=")[2]])
        case ["set", "env"] if "--list" in flags:
            return CommandTranslation(["inspect", app, "--format", "{{.env}}"])
        case ["set", "env"] if others and not flags:
            return CommandTranslation(["app", "update", app, *_translate_assignments(others, "--env", "--env-rm")])
        case ["set", "resources"] if flags and flags.keys() <= {"--limits", "--requests"}:
            return _translate_set_resources(app, flags)
        case ["autoscale"] if "--max" in flags:
            percent = (flags.get("--cpu-percent") or flags.get("--cpu") or "80").rstrip("%")
            return CommandTranslation(
                ["app", "update", app, "--autoscale", f"{flags.get('--min', '1')}-{flags['--max']}@{percent}"]
            )
        case ["expose"] if flags.get("--type") in ("NodePort", "LoadBalancer") and "--port" in flags:
            port = f"{flags['--port']}:{flags.get('--target-port', flags['--port'])}"
            return CommandTranslation(["app", "update", app, "--add", "--publish", port])
        case ["label"] if others and words[1].partition("/")[0].rstrip("s") not in ("node", "no"):
            return CommandTranslation(
                ["app", "update", app, *_translate_assignments(others, "--label", "--unset", "labels.")]
            )
        case ["scale"] if "--replicas" in flags and flags.keys() <= {"--replicas", "--timeout", "-d"}:
            others = [f"{flag}={flags[flag]}" if flags[flag] else flag for flag in ("--timeout", "-d") if flag in flags]
            return CommandTranslation(["scale", *(f"{name}={flags['--replicas']}" for name in names), *others])
    return None


def _split_flags_and_positionals(words: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """Split arguments into a mapping of flags to values, and a list of positional arguments."""
    flags, names, left = dict[str, str](), list[str](), list(words)
    while left:
        word = left.pop(0)
        flag, equals, value = word.partition("=")
        if not word.startswith("-"):
            names.append(word)
        elif equals or flag in _SWITCHES or not left:
            flags[flag] = value
        else:
            flags[flag] = left.pop(0)
    return {flag: value for flag, value in flags.items() if flag not in _IGNORED_FLAGS}, names


def _translate_assignments(words: Sequence[str], sets: str, removes: str, prefix: str = "") -> list[str]:
    """Translate kubectl assignments to flags: ``A=1`` uses the flag `sets`, and ``A-`` uses the flag `removes`."""
    return [
        part for word in words for part in ((sets, word) if "=" in word else (removes, prefix + word.removesuffix("-")))
    ]


def _translate_set_resources(app: str, flags: dict[str, str]) -> CommandTranslation | None:
    update = ["app", "update", app]
    for flag, values in flags.items():
        for text in values.split(","):
            name, _, value = text.partition("=")
            if (own := _RESOURCE_FLAGS[flag.lstrip("-")].get(name)) is None:
                return None
            update += [own, value]
    return CommandTranslation(update)

"""Commands of docker compose, and what they mean here. Pure.

A project is a stack. Namespaces with a dot are those of compose files: ``.`` of the one in this directory.
"""

from __future__ import annotations

from collections.abc import Sequence

from hivemind.cli.compat.commands import Meaning

_NAME, _FILE = ("-p", "--project-name"), ("-f", "--file")
_OF_PROJECT = (*_NAME, *_FILE, "--env-file", "--profile")
"""Flags before the command, each with a value."""
_NEEDLESS = ("--remove-orphans", "--wait", "--quiet-pull", "--no-color", "--no-log-prefix", "--no-recreate", "-y")
_NEEDLESS_VALUES = ("-t", "--timeout", "--rmi", "--wait-timeout")
"""Flags for what happens anyway, or never: containers have a grace period of their own."""
_VALUES = (*_NEEDLESS_VALUES, "--format", "--filter", "--status", "--scale", "--pull")
_EXEC_VALUES = ("-e", "--env", "-u", "--user", "-w", "--workdir", "--index")
_SAME = {
    "images": "image ls",
    "ls": "stack ls",
    "version": "version",
}
_OF_SERVICES = {"cp": "cp", "events": "events", "port": "app ports", "scale": "scale", "stats": "stats", "top": "stats"}
_OF_ALL_OR_SOME = {"kill": "stop", "restart": "restart", "start": "start", "stop": "stop"}
_ANSWERS = {
    "build": "`hivemind stack deploy --build` builds the images, and runs them",
    "pull": "nodes pull the images that containers need; `hivemind image pull NAME` pulls one now",
    "push": "`hivemind image push NAME` gives an image to the cluster",
    "rm": "`hivemind rm -n {stack} SERVICE` deletes a service",
}


def translate_compose(words: Sequence[str], *, on_terminal: bool) -> Meaning | None:
    """Return what ``compose …``, ``up`` or ``down`` mean here; None for other words.

    `on_terminal`: whether input and output are a terminal, which `exec` passes on.
    """
    if words[0] not in ("compose", "up", "down"):
        return None
    left = list(words[1:] if words[0] == "compose" else words)
    project: list[tuple[str, str]] = []
    while len(left) > 1 and left[0].partition("=")[0] in _OF_PROJECT:
        flag, equals, value = left.pop(0).partition("=")
        project.append((flag, value if equals else left.pop(0)))
    if not left:
        return None
    names = [value for flag, value in project if flag in _NAME]
    stack = [*names, *(value for flag, value in project if flag in _FILE), "."][0]
    verb, given = left[0], left[1:]
    flags, services = _split_flags(given)
    of_stack = ["--namespace", stack]
    match verb:
        case "down" if services:
            return Meaning(
                answer=f"`down` is for all services of a file: `hivemind rm -n {stack} {services[0]}` deletes one"
            )
        case "up" | "config" | "convert":
            others = [part for flag, value in project if flag not in _NAME for part in (flag, value)]
            chosen = [part for service in services for part in ("--only", service)]
            flags += ["--prune"] if verb == "up" and "--remove-orphans" in given else []
            return Meaning(["stack", "deploy" if verb == "up" else "config", *names[:1], *others, *flags, *chosen])
        case "down":
            return Meaning(["stack", "rm", stack, *flags], may_lack=True)
        case "ps" if "--services" in flags:
            return Meaning(["app", "ls", *of_stack, "--quiet"])
        case "ps":
            return Meaning(["container", "ls", *of_stack, *(["--app", services[0]] if services else []), *flags])
        case "logs":
            return Meaning(["stack", "logs", stack, *(word for word in given if word not in _NEEDLESS)])
        case "run":
            return Meaning(["stack", "run", *of_stack, *given])
        case "exec":
            return Meaning(["exec", *of_stack, *_translate_exec(given, on_terminal=on_terminal)])
        case _ if verb in _SAME:
            return Meaning([*_SAME[verb].split(), *given])
        case _ if verb in _OF_SERVICES:
            return Meaning([*_OF_SERVICES[verb].split(), *of_stack, *given])
        case _ if verb in _OF_ALL_OR_SOME:
            return Meaning([_OF_ALL_OR_SOME[verb], *of_stack, *(services or ["--all"]), *flags])
    answer = _ANSWERS.get(verb)
    return None if answer is None else Meaning(answer=answer.format(stack=stack))


def _split_flags(given: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the flags that matter here, with their values, and the services."""
    flags, services, left = list[str](), list[str](), list(given)
    while left:
        word = left.pop(0)
        value = [left.pop(0)] if word in _VALUES and left else []
        if not word.startswith("-"):
            services.append(word)
        elif word.partition("=")[0] not in (*_NEEDLESS, *_NEEDLESS_VALUES):
            flags += [word, *value]
    return flags, services


def _translate_exec(given: Sequence[str], *, on_terminal: bool) -> list[str]:
    """Translate `exec`, which has a terminal unless ``-T`` is given, as in docker compose."""
    place = 0
    while place < len(given) and given[place].startswith("-"):
        place += 2 if given[place] in _EXEC_VALUES else 1
    options = [word for word in given[:place] if word not in ("-T", "--no-tty", "--no-TTY")]
    terminal = on_terminal and len(options) == place
    return ["-it" if terminal else "-i", *options, *given[place:]]

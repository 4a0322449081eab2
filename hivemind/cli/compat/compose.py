"""Translates docker compose commands to Hivemind commands.

A Compose project corresponds to a stack. The translated commands may pass the path of a Compose file in place of a
namespace, which selects that file's project. A path is recognised by containing a dot, and ``.`` alone means the
project in the current directory.
"""

from collections.abc import Sequence

from hivemind.cli.compat.translation_rules import CommandTranslation

_NAME, _FILE = ("-p", "--project-name"), ("-f", "--file")
_GLOBAL_FLAGS = (*_NAME, *_FILE, "--env-file", "--profile")
"""Compose's global flags, which come before the subcommand and each take a value."""
REDUNDANT_FLAGS = ("--remove-orphans", "--wait", "--quiet-pull", "--no-color", "-y")
"""Flags that are dropped silently, because they ask for what Hivemind does anyway."""
_GRACE = "containers get the time of their `stop_grace_period`"
_IGNORED = {
    "-t": _GRACE,
    "--timeout": _GRACE,
    "--rmi": "nodes delete the images that nothing uses; `hivemind image prune` does so now",
    "--no-recreate": "services that differ from the files are updated; name the others to start only those",
    "--no-log-prefix": "`hivemind logs SERVICE` shows lines without a prefix",
}
"""Flags that have no effect, each with an explanation of what happens instead."""
_LONG = {"-f": "--file"}
_RENAMED = {"--wait-timeout": "--timeout"}
_FLAGS_WITH_VALUE = (
    "-t",
    "--timeout",
    "--rmi",
    "--wait-timeout",
    "--format",
    "--filter",
    "--status",
    "--scale",
    "--pull",
)
_EXEC_FLAGS_WITH_VALUE = ("-e", "--env", "-u", "--user", "-w", "--workdir", "--index")
_FILE_READING_COMMANDS = ("up", "config", "convert")
"""The subcommands that read the project's files."""
_DIRECT_COMMANDS = {
    "ls": "stack ls",
    "version": "version",
}
_SERVICE_COMMANDS = {
    "cp": "cp",
    "events": "events",
    "port": "app ports",
    "scale": "scale",
    "stats": "stats",
    "top": "stats",
}
_LIFECYCLE_COMMANDS = {"kill": "stop", "restart": "restart", "start": "start", "stop": "stop"}
_HINTS = {
    "build": "`hivemind stack deploy --build` builds the images, and runs them",
    "pull": "nodes pull the images that containers need; `hivemind image pull NAME` pulls one now",
    "push": "`hivemind image push NAME` uploads an image to the cluster",
    "rm": "`hivemind rm -n {stack} SERVICE` deletes a service",
}


def translate_compose(words: Sequence[str], *, on_terminal: bool) -> CommandTranslation | None:
    """Translate ``compose …``, ``up`` or ``down``. Return None for any other command.

    `on_terminal` says whether input and output are a terminal, in which case `exec` allocates a TTY.
    """
    if words[0] not in ("compose", "up", "down"):
        return None
    left = list(words[1:] if words[0] == "compose" else words)
    project: list[tuple[str, str]] = []
    while len(left) > 1 and left[0].partition("=")[0] in (*_GLOBAL_FLAGS, "--dry-run"):
        if left[0] == "--dry-run":
            left = [*left[1:], left[0]] if left[1] != "--dry-run" and left[-1] != "--dry-run" else left[1:]
            continue
        flag, equals, value = left.pop(0).partition("=")
        project.append((flag, value if equals else left.pop(0)))
    if not left:
        return None
    verb, given = left[0], left[1:]
    meaning = _translate_subcommand(verb, given, project, on_terminal=on_terminal)
    if meaning is None:
        return None
    # `run` and `exec` are skipped, because they have their own flags followed by the container's command. For `logs`,
    # -t is a different flag.
    named = [] if verb in ("run", "exec") else [word.partition("=")[0] for word in given]
    ignored = {flag: _IGNORED[flag] for flag in named if flag in _IGNORED and (verb, flag) != ("logs", "-t")}
    if verb not in (*_FILE_READING_COMMANDS, "run"):
        unread = (flag for flag, _ in project if flag not in (*_NAME, *_FILE))
        ignored |= dict.fromkeys(unread, f"`{verb}` acts on the stack as it is deployed")
    return meaning._replace(
        warnings=[*meaning.warnings, *(f"{flag} is ignored: {why}" for flag, why in ignored.items())]
    )


def _translate_subcommand(
    verb: str, given: Sequence[str], project: Sequence[tuple[str, str]], *, on_terminal: bool
) -> CommandTranslation | None:
    """Translate the Compose subcommand `verb` with its arguments `given`.

    `project` has the global flags that preceded it, with their values.
    """
    names = [value for flag, value in project if flag in _NAME]
    stack = [*names, *(value for flag, value in project if flag in _FILE), "."][0]
    flags, services = _split_flags_and_services(given)
    of_stack = ["--namespace", stack]
    of_file = [*names[:1], *(part for flag, value in project if flag not in _NAME for part in (flag, value))]
    match verb:
        case "down" if services:
            return CommandTranslation(
                answer=f"`down` is for all services of a file: `hivemind rm -n {stack} {services[0]}` deletes one"
            )
        case "up" if "--dry-run" in given:
            ignored = [f"{each} is ignored: all services are compared" for each in services]
            return CommandTranslation(["stack", "diff", *of_file], warnings=ignored)
        case _ if "--dry-run" in flags and verb not in ("run", "exec"):
            return CommandTranslation(answer="only `up` has a dry run, which is `hivemind stack diff`")
        case "images":
            return CommandTranslation(["stack", "info", stack, *flags])
        case _ if verb in _FILE_READING_COMMANDS:
            chosen = [part for service in services for part in ("--only", service)]
            flags += ["--prune"] if verb == "up" and "--remove-orphans" in given else []
            flags = [flag for flag in flags if "--wait" not in given or flag not in ("-d", "--detach")]
            return CommandTranslation(["stack", "deploy" if verb == "up" else "config", *of_file, *flags, *chosen])
        case "down":
            return CommandTranslation(["stack", "rm", stack, *flags], may_lack=True)
        case "ps" if "--services" in flags:
            others = [flag for flag in flags if flag.startswith("-") and flag not in ("--services", "-a", "--all")]
            warnings = [f"{flag} is ignored: --services lists all services" for flag in others]
            return CommandTranslation(["app", "ls", *of_stack, "--quiet"], warnings=warnings)
        case "ps":
            words = ["container", "ls", *of_stack, *(["--app", services[0]] if services else []), *flags]
            return CommandTranslation(
                words, warnings=[f"{each} is ignored: name one service, or none" for each in services[1:]]
            )
        case "logs":
            kept = [word for word in given if word not in (*REDUNDANT_FLAGS, "--no-log-prefix")]
            return CommandTranslation(["stack", "logs", stack, *_translate_tail_flag(kept)])
        case "run":
            flags = [word for flag, value in project if flag not in _NAME for word in (_LONG.get(flag, flag), value)]
            return CommandTranslation(["stack", "compose-run", *(of_stack if names else ()), *flags, *given])
        case "exec":
            return CommandTranslation(["exec", *of_stack, *_translate_exec_arguments(given, on_terminal=on_terminal)])
        case _ if verb in _DIRECT_COMMANDS:
            return CommandTranslation([*_DIRECT_COMMANDS[verb].split(), *given])
        case _ if verb in _SERVICE_COMMANDS:
            return CommandTranslation([*_SERVICE_COMMANDS[verb].split(), *of_stack, *given])
        case "kill" | "start" | "stop" if not (services or flags):
            # Use the stack's own commands, because they also suspend and resume scheduled services.
            return CommandTranslation(["stack", _LIFECYCLE_COMMANDS[verb], stack], may_lack=verb != "start")
        case _ if verb in _LIFECYCLE_COMMANDS:
            return CommandTranslation([_LIFECYCLE_COMMANDS[verb], *of_stack, *(services or ["--all"]), *flags])
    answer = _HINTS.get(verb)
    return None if answer is None else CommandTranslation(answer=answer.format(stack=stack))


def _split_flags_and_services(given: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into the flags that Hivemind uses, with their values, and the service names."""
    flags, services, left = list[str](), list[str](), list(given)
    while left:
        word = left.pop(0)
        value = [left.pop(0)] if word in _FLAGS_WITH_VALUE and left else []
        if not word.startswith("-"):
            services.append(word)
        elif (flag := word.partition("=")[0]) not in (*REDUNDANT_FLAGS, *_IGNORED):
            flags += [_RENAMED.get(flag, flag) + word.removeprefix(flag), *value]
    return flags, services


def _translate_tail_flag(words: Sequence[str]) -> list[str]:
    """Translate ``-n 5`` to ``--tail 5``. With any other value, -n names a namespace, as in all Hivemind commands."""
    pairs = zip(words, [*words[1:], ""], strict=False)
    return ["--tail" if word == "-n" and (after.isdecimal() or after == "all") else word for word, after in pairs]


def _translate_exec_arguments(given: Sequence[str], *, on_terminal: bool) -> list[str]:
    """Translate the arguments of `exec`, which allocates a TTY unless ``-T`` is given, as in docker compose."""
    place = 0
    while place < len(given) and given[place].startswith("-"):
        place += 2 if given[place] in _EXEC_FLAGS_WITH_VALUE else 1
    options = [word for word in given[:place] if word not in ("-T", "--no-tty", "--no-TTY")]
    terminal = on_terminal and len(options) == place
    return ["-it" if terminal else "-i", *options, *given[place:]]

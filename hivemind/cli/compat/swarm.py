"""Translate ``docker service create`` and ``docker service update`` to Hivemind commands. Does no I/O."""

import re
import shlex
from collections.abc import Sequence

from hivemind.cli.compat.translation_rules import CommandTranslation

_RENAMED_FLAGS = {
    "--config-add": "--config",
    "--container-label": "--label",
    "--container-label-add": "--label",
    "--dns-add": "--dns",
    "--env-add": "--env",
    "--group": "--group-add",
    "--host": "--add-host",
    "--host-add": "--add-host",
    "--label-add": "--label",
    "--mount-add": "--mount",
    "--network-add": "--network",
    "--publish-add": "--publish",
    "--restart-condition": "--restart",
    "--secret-add": "--secret",
    "--update-delay": "--batch-delay",
    "--update-failure-action": "--on-failure",
    "--update-order": "--order",
    "--update-parallelism": "--max-surge",
}
_SWITCHES = (
    "--detach", "--force", "--init", "--no-healthcheck", "--no-resolve-image", "--quiet", "--read-only", "--rollback",
    "--tty", "--with-registry-auth", "-d", "-q", "-t",
)  # fmt: skip
"""The Swarm flags that take no value. All other flags take one."""
_IGNORED_FLAGS = ("--force", "--quiet", "--with-registry-auth", "-q")
"""Flags that are dropped as redundant: any update that changes the app already behaves as they request."""
_CONSTRAINTS = ("--constraint", "--constraint-add")
_CONSTRAINT = re.compile(r"node\.(?:labels\.)?(?P<label>[\w./-]+?)\s*(?P<operator>==|!=)\s*(?P<value>.+)")
_NODE_LABEL_ALIASES = {"hostname": "node.id", "id": "node.id", "platform.arch": "node.arch"}
_RESTART_POLICIES = {"any": "always", "none": "no"}
_NAMESPACE_FLAGS = {"-n", "--namespace"}
_SWARM_ONLY_FLAGS = {
    *_RENAMED_FLAGS,
    *_CONSTRAINTS,
    "--args",
    "--force",
    "--label-rm",
    "--mode",
    "--with-registry-auth",
}


def translate_swarm(words: Sequence[str]) -> CommandTranslation | None:
    """Translate ``service create`` or ``service update`` to a Hivemind command.

    Returns None for other commands, and if no Swarm-specific flag is used.
    """
    if tuple(words[:2]) not in (("service", "create"), ("service", "update")):
        return None
    creates, left = words[1] == "create", list(words[2:])
    flags, args, affinity, is_swarms = list[str](), list[str](), list[str](), False
    # For `create`, the flags end at the image. For `update`, the service name may appear anywhere.
    while left and left[0] != "--" and (left[0].startswith("-") or not creates):
        word = left.pop(0)
        flag, equals, value = word.partition("=")
        is_swarms = is_swarms or flag in _SWARM_ONLY_FLAGS
        if not flag.startswith("-") or flag in _SWITCHES:
            if flag not in _IGNORED_FLAGS and value != "false":
                flags.append(flag)
            continue
        if not equals:
            if not left:
                return None
            value = left.pop(0)
        if flag in _CONSTRAINTS:
            affinity += _constraint_to_node_affinity(value)
        elif flag == "--mode":
            flags += ["--global"] if value == "global" else []
        elif flag == "--args":
            args = shlex.split(value)
        elif flag == "--restart-condition":
            flags += ["--restart", _RESTART_POLICIES.get(value, value)]
        elif flag == "--label-rm":
            flags += ["--unset", f"labels.{value}"]
        else:
            flags += [_RENAMED_FLAGS.get(flag, flag), value]
    if not is_swarms:
        return None
    others = [flag for flag in flags if flag not in ("-d", "--detach")]
    if "--force" in words and not (affinity or args or {flag for flag in others if flag[0] == "-"} - _NAMESPACE_FLAGS):
        return CommandTranslation(["restart", *others])
    if affinity:
        flags += ["--node-affinity", ",".join(affinity)]
    return CommandTranslation(
        [*(["run"] if creates else ["app", "update", "--add"]), *flags, *left, *(["--", *args] if args else [])]
    )


def _constraint_to_node_affinity(constraint: str) -> list[str]:
    """Translate a Swarm constraint to node affinity: ``node.labels.disk==ssd`` becomes ``disk=ssd``.

    Role constraints are dropped, because all Hivemind nodes have the same role.
    """
    match = _CONSTRAINT.fullmatch(constraint.strip())
    if match is None:
        return [constraint]
    if match["label"] == "role":
        return []
    return [
        f"{_NODE_LABEL_ALIASES.get(match['label'], match['label'])}{match['operator'].replace('==', '=')}"
        f"{match['value']}"
    ]

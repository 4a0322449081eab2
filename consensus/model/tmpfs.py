"""Parses Docker's ``--tmpfs`` syntax.

The CLI imports this module at startup, so it must not import other modules.
"""

from typing import Any

_DEFAULTS = ("", "rw", "noexec", "nosuid", "nodev", "mode=1777", "mode=01777")
"""Options that have no effect, because they are the container engine's defaults."""


def parse_tmpfs(text: str) -> tuple[dict[str, Any], list[str]]:
    """Parse ``/tmp`` or ``/tmp:exec,size=64m,uid=1000`` into `ScratchMount` fields and unknown options.

    Raises:
        ValueError: an option has no value, or an owner is not a number. The message begins with the option's name.
    """
    path, _, options = text.partition(":")
    fields: dict[str, Any] = {"mount_path": path, "memory": True}
    unknown = []
    for option in options.split(","):
        name, _, value = option.partition("=")
        if option in _DEFAULTS:
            continue
        if option == "exec":
            fields["executable"] = True
        elif name in ("size", "mode"):
            if not value:
                raise ValueError(f"{name}: expected a value, got {option!r}")
            fields[name] = value
        elif name in ("uid", "gid"):
            if not value.isdecimal():
                raise ValueError(f"{name}: expected a whole number, got {value!r}")
            fields[name] = int(value)
        else:
            unknown.append(option)
    return fields, unknown

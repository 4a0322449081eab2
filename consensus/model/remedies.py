"""The next step for a container that fails, chosen by the reason. The API and the CLI give the same advice."""

from __future__ import annotations

ADVICE = "`hivemind "
"""Marks a reason that names its own next step."""
_FULL = "o space left on device"
"""The text of ENOSPC, which C programs begin with a capital and Go programs without."""
_IN_STACK = " (in a stack, use `hivemind set {app}` instead, or edit the compose file)"
"""The next deploy of a stack reverts what `app update` has changed."""
CANNOT_RUN_IMAGE = "the process engine cannot run the image"
_USE_DOCKER = "start a node with Docker or Podman (--runtime docker), or try hivemind/whoami as a web service"
_STEPS = (
    (CANNOT_RUN_IMAGE, _USE_DOCKER),
    (
        _FULL,
        "a volume or a disk is full: `hivemind volume ls{scope}` shows the size limits, and `hivemind node ls` full"
        " disks; `hivemind help disk-space` says how to free space",
    ),
    ("pull", "check the image's name; `hivemind registry login HOST` gives access to a private registry"),
    (
        "no node fits",
        "`hivemind node ls` shows what is free; `hivemind app update {app}` changes the app's requirements" + _IN_STACK,
    ),
    ("nothing listens on", "set the route or the published port to the port that the program listens on, at 0.0.0.0"),
    (
        "health check",
        "`hivemind logs {app}` shows its output, `hivemind app update {app} --health-http [PORT]/PATH` changes it"
        + _IN_STACK,
    ),
    ("exited with code", "`hivemind logs {app}` shows the whole output"),
    ("memory", "`hivemind app update {app} --memory-limit SIZE` gives it more" + _IN_STACK),
)
"""A part of the reason → what to do next."""
_CORRECTIONS = (
    ((CANNOT_RUN_IMAGE,), _USE_DOCKER),
    (("nothing listens on",), "set the port that the program listens on"),
    (("out of memory",), "raise the memory limit"),
    (("pull", "no image"), "correct the image's name, or log in to its registry with `hivemind registry login HOST`"),
    (("exited with code 126", "exited with code 127"), "correct the command, which the image cannot run"),
    (("exited with code",), "check the logs for a wrong variable, config file or command, and correct it"),
)
"""Parts of the reason for a rollback → what to change."""


def suggest_next_step(app: str, reason: str) -> str:
    """Return the command that helps with a problem of an app; empty if `reason` names one."""
    if ADVICE in reason:
        return ""
    return _find_remedy(app, reason) or f"`hivemind app info {app}` shows more"


def suggest_correction(reason: str) -> str:
    """Return what to do after a rollback. The mistake is in the user's file or flags, since the app is as before."""
    known = (correction for parts, correction in _CORRECTIONS if any(part in reason for part in parts))
    return f"{next(known, 'correct the cause that is shown above')}, then deploy again"


def suggest_remedy(app: str, reason: str, output: str) -> str:
    """Return the command for a container with this reason and these last lines; empty if there is none."""
    return _find_remedy(app, _FULL if _FULL in output and ADVICE not in reason else reason)


def _find_remedy(app: str, reason: str) -> str:
    """Return the command for this kind of problem; empty if there is none."""
    if ADVICE in reason:
        return ""
    scope = "".join(app.partition(" ")[1:]) or (f" -n {app.partition('/')[0]}" if "/" in app else "")
    return next((step for part, step in _STEPS if part in reason), "").format(app=app, scope=scope)

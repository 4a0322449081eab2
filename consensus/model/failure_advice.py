"""Suggests how to fix a failing container, based on its failure reason. The API and the CLI share this advice."""

ADVICE = "`hivemind "
"""A failure reason that contains this text already suggests a command, and needs no further advice."""
HOST_ADVICE = "if the app restricts its allowed hosts, "
"""The start of the clause with which a node explains how to fix a rejected HTTP check."""
_DISK_FULL_TEXT = "o space left on device"
"""The message of ENOSPC without its first letter, which C programs capitalize and Go programs do not."""
_IN_STACK = " (in a stack, use `hivemind set {app}` instead, or edit the compose file)"
"""A note for advice that suggests `app update`, whose changes the next deploy of a stack reverts."""
CANNOT_RUN_IMAGE = "the process engine cannot run the image"
_USE_DOCKER = "start a node with Docker or Podman (--runtime docker), or try hivemind/whoami as a web service"
PUSH_COMMAND = "`hivemind image push "
PUSH_ADVICE = f"; run {PUSH_COMMAND}"
"""The start of the clause with which a node explains how to get an image that it must not pull."""
_SEE_LOGS = "`hivemind logs {app}` shows the whole output"
_SIGKILL_EXIT_CODE = 137
_REMEDIES = (
    (CANNOT_RUN_IMAGE, _USE_DOCKER),
    (
        _DISK_FULL_TEXT,
        "a volume or a disk is full: `hivemind volume ls{scope}` shows the size limits, and `hivemind node ls` full"
        " disks; `hivemind help disk-space` says how to free space",
    ),
    (
        "pull",
        "check the image's name; `hivemind registry login HOST` gives access to a private registry, and"
        " `hivemind image push IMAGE{scope}` gives all nodes an image that only one machine has",
    ),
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
    ("exited with code", _SEE_LOGS),
    ("memory", "`hivemind app update {app} --memory-limit SIZE` gives it more" + _IN_STACK),
)
"""Pairs of a substring of a failure reason and the advice for it. The first match applies."""
_CORRECTIONS = (
    ((CANNOT_RUN_IMAGE,), _USE_DOCKER),
    (("nothing listens on",), "set the port that the program listens on"),
    (("out of memory",), "raise the memory limit"),
    (("pull", "no image"), "correct the image's name, or log in to its registry with `hivemind registry login HOST`"),
    (("exited with code 126", "exited with code 127"), "correct the command, which the image cannot run"),
    (("exited with code",), "check the logs for a wrong variable, config file or command, and correct it"),
)
"""Pairs of substrings of a rollback's reason and the correction to suggest. The first match applies."""


def advise_image_push(image: str, namespace: str, *, is_local: bool) -> str:
    """Return the advice to store an image in the cluster. `is_local` says that it cannot come from a registry."""
    step = f"run `hivemind image push {image} -n {namespace}` on the machine that has it"
    return step if is_local else f"if the image was built locally, {step}"


def suggest_next_step(app: str, reason: str) -> str:
    """Return advice for an app's failure `reason`, by default `app info`; "" if the reason already has advice."""
    if ADVICE in reason or HOST_ADVICE in reason:
        return ""
    return _find_remedy(app, reason) or f"`hivemind app info {app}` shows more"


def is_killed_from_outside(reason: str, exit_code: int | None) -> bool:
    """Return whether a replica was removed or got a SIGKILL, and not for a known cause such as its memory limit."""
    return exit_code in (None, _SIGKILL_EXIT_CODE) and _find_remedy("", reason) in ("", _SEE_LOGS.format(app=""))


def suggest_manual_start(app: str, reason: str, exit_code: int | None) -> str:
    """Return advice for a failed replica that its restart policy will not start again.

    The logs are not suggested after a SIGKILL. They do not explain it, and `docker rm --force` deletes them.
    """
    remedy = "" if is_killed_from_outside(reason, exit_code) else _find_remedy(app, reason)
    start = f"its restart policy does not start it again, but `hivemind start {app}` does"
    return f"{remedy}; {start}" if remedy else start


def suggest_fix_after_rollback(reason: str) -> str:
    """Return advice on what to correct after a rollback.

    The mistake is in the user's file or flags, since the rollback has restored the app's previous spec.
    """
    if HOST_ADVICE in reason:
        return f"{HOST_ADVICE}{reason.partition(HOST_ADVICE)[2].partition('; ')[0]}, then repeat the change"
    if PUSH_ADVICE in reason:
        push = PUSH_COMMAND + reason.partition(PUSH_ADVICE)[2].partition("; ")[0]
        return f"correct the image's name, or run {push}, then deploy again"
    known = (correction for parts, correction in _CORRECTIONS if any(part in reason for part in parts))
    return f"{next(known, 'correct the cause that is shown above')}, then deploy again"


def suggest_remedy(app: str, reason: str, output: str) -> str:
    """Return advice for a container's failure `reason` and last log lines (`output`), or "" if there is none."""
    return _find_remedy(app, _DISK_FULL_TEXT if _DISK_FULL_TEXT in output and ADVICE not in reason else reason)


def _find_remedy(app: str, reason: str) -> str:
    """Return the advice in `_REMEDIES` that matches `reason`; "" if none matches or the reason already has advice."""
    if ADVICE in reason or HOST_ADVICE in reason:
        return ""
    scope = "".join(app.partition(" ")[1:]) or (f" -n {app.partition('/')[0]}" if "/" in app else "")
    return next((step for part, step in _REMEDIES if part in reason), "").format(app=app, scope=scope)

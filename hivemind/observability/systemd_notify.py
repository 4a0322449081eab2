"""Notify systemd of the daemon's state (sd_notify(3)), and query systemd. Does nothing without systemd.

A daemon that is waiting for other machines counts as started, so that `systemctl start` on one machine does not block
on another.
"""

import os
import socket
import subprocess

import structlog
import trio

log = structlog.get_logger()

LEAVING = "leaving the cluster"
_QUERY_TIMEOUT_S = 5.0


def is_service() -> bool:
    """Return whether a service manager started this daemon, in which case no user is watching its output."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify_started(status: str) -> None:
    """Notify systemd that the daemon is ready. `systemctl status` shows the text `status`."""
    _send_sd_notify(f"READY=1\nSTATUS={_collapse_whitespace(status)}")


def notify_leaving() -> None:
    """Notify systemd that the node is leaving its cluster and will then exit.

    `hivemind.machine.systemd_service` waits while this status is set.
    """
    _send_sd_notify(f"STATUS={LEAVING}")


def notify_stopping() -> None:
    _send_sd_notify("STOPPING=1\nSTATUS=stopping")


def extend_stop_timeout(status: str, seconds: float) -> None:
    """Notify systemd that the daemon is stopping and needs up to `seconds` more, overriding `TimeoutStopSec`."""
    _send_sd_notify(f"STOPPING=1\nSTATUS={_collapse_whitespace(status)}\nEXTEND_TIMEOUT_USEC={round(seconds * 1e6)}")


async def is_machine_stopping() -> bool:
    """Return whether the machine is rebooting or powering off. False if systemd is absent or does not respond."""
    return await _query_systemctl("is-system-running") == "stopping"


async def is_stopping_without_restart() -> bool:
    """Return whether the daemon is being stopped by `systemctl stop` or a shutdown, rather than restarted."""
    # The columns are the job's number, its unit, its type and its state.
    job = (await _query_systemctl("list-jobs", "--no-legend", "--full", "hivemind.service")).split()
    return job[2:3] == ["stop"] or await is_machine_stopping()


async def is_service_main_process() -> bool:
    """Return whether this is the main process of the systemd service `hivemind`.

    NOTIFY_SOCKET does not prove this, because every child of a service inherits it.
    """
    return await _query_systemctl("show", "--property", "MainPID", "--value", "hivemind.service") == str(os.getpid())


async def _query_systemctl(*arguments: str) -> str:
    """Run systemctl and return its output.

    Returns "" if systemd is absent, did not start the daemon, or does not respond.
    """
    if not is_service():
        return ""
    try:
        with trio.fail_after(_QUERY_TIMEOUT_S):
            # Ignore the exit status: `is-system-running` fails in every state except `running`.
            done = await trio.run_process(
                ["systemctl", *arguments], capture_stdout=True, stderr=subprocess.DEVNULL, check=False
            )
    except (OSError, trio.TooSlowError) as error:
        log.warning("service_manager_not_asked", reason=str(error) or "no answer")
        return ""
    return done.stdout.decode(errors="replace").strip()


def _send_sd_notify(message: str) -> None:
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK) as notifier:
        try:
            notifier.sendto(message.encode(), "\0" + address[1:] if address.startswith("@") else address)
        except OSError as error:
            log.warning("service_manager_not_reached", socket=address, reason=str(error))


def _collapse_whitespace(text: str) -> str:
    return " ".join(text.split())

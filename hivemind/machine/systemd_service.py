"""Install and remove the daemon's systemd unit."""

import os
import re
import shlex
import subprocess
import sys
import time
from importlib.resources import files
from pathlib import Path

from hivemind.config import ConfigError, DaemonConfig, default_data_dir, load
from hivemind.machine.keepalived_control import stop_keepalived
from hivemind.node.host import stored_engine
from hivemind.observability.systemd_notify import LEAVING
from hivemind.system.interruptible import run_interruptible
from runtime.engine.docker_api import local_engine
from runtime.network.dns.standby_keeper import get_standby_socket_path, terminate_standby

NAME = "hivemind.service"
UNITS = Path("/etc/systemd/system")
_SYSTEMD_RUNTIME_DIR = Path("/run/systemd/system")
_DOCKER_UNIT, _PODMAN_UNIT = "docker.service", "podman.socket"
_POLL_INTERVAL_S = 0.5
_INITIAL_CONFIG = """\
# Settings of this node: `hivemind daemon --help` lists all. The same file fits all machines:
#
# join: [10.0.0.1, 10.0.0.2, 10.0.0.3]
# cluster_secret: …        # openssl rand -hex 32
# admin_password: …
"""


class ServiceError(Exception):
    """The unit could not be installed or removed. The message is meant for the user."""


def render_unit(config: Path, engine_unit: str = _DOCKER_UNIT) -> str:
    """Return the text of a systemd unit that runs this installation of Hivemind with the settings in `config`.

    The unit also starts `engine_unit`, unless that is "".
    """
    template = files(__package__).joinpath(NAME).read_text()
    values = {
        "@PROGRAM@": " ".join(map(_quote_for_systemd, _find_hivemind_command())),
        "@CONFIG@": _quote_for_systemd(str(config)),
        "@ENGINE@": f" {engine_unit}".rstrip(),
    }
    # Replace in a single pass, because a path may look like a placeholder.
    return re.sub("|".join(values), lambda found: values[found[0]], template)


def install(config: Path) -> DaemonConfig:
    """Write the unit, then enable and start the service. Return the daemon's settings.

    The config file is created if it is missing. An existing service is restarted with the new unit.

    Raises:
        ServiceError, ConfigError: either nothing was changed, or systemd could not start the service.
    """
    _require_root_and_systemd()
    if not config.exists():
        config.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
        # Keep the file private, because it will contain secrets.
        config.touch(mode=0o600)
        config.write_text(_INITIAL_CONFIG)
    settings = load({}, {}, config)
    (UNITS / NAME).write_text(render_unit(config, _find_container_engine_unit(settings)))
    _systemctl("daemon-reload")
    _systemctl("enable", NAME)
    restart()
    return settings


def is_running() -> bool:
    """Return whether systemd runs the daemon. Raises ServiceError."""
    return _SYSTEMD_RUNTIME_DIR.is_dir() and _read_service_property("ActiveState") == "active"


def restart() -> None:
    """Start the service, after stopping it if it runs. Raises ServiceError."""
    try:
        _systemctl("restart", NAME)
    except ServiceError as error:
        reason = _read_last_journal_line()
        raise ServiceError(f"the daemon does not start: {reason}" if reason else str(error)) from error


def stop() -> None:
    """Stop the service. Its daemon first hands over its replicated volumes. Raises ServiceError."""
    _systemctl("stop", NAME)


def stop_daemon(pid: int) -> None:
    """Stop the service, whose daemon must be the process `pid`. Raises ServiceError."""
    if not _SYSTEMD_RUNTIME_DIR.is_dir() or _read_service_property("MainPID") != str(pid):
        raise ServiceError(f"a daemon uses the data directory (pid {pid}): stop it first")
    stop()


def uninstall() -> None:
    """Stop the service, its standby DNS server and its keepalived, and remove the unit.

    Settings and data are kept. If the node is leaving its cluster, wait for that to finish first.

    Raises:
        ServiceError: there is no unit, or systemd could not stop it.
    """
    _require_root_and_systemd()
    if not (UNITS / NAME).exists():
        raise ServiceError(f"{UNITS / NAME} does not exist: the service is not installed by this command")
    while _read_service_property("ActiveState") == "active" and _read_service_property("StatusText") == LEAVING:
        time.sleep(_POLL_INTERVAL_S)
    _systemctl("disable", "--now", NAME)
    run_interruptible(terminate_standby, get_standby_socket_path())
    stop_keepalived(read_data_dir())
    (UNITS / NAME).unlink()
    _systemctl("daemon-reload")


def read_data_dir() -> Path:
    """Return the data directory of the installed service. Raises OSError."""
    return _find_data_dir((UNITS / NAME).read_text())


def _find_data_dir(unit_text: str) -> Path:
    """Return the data directory of the unit's daemon, or the default if its settings cannot be read."""
    found = re.search(r"^ExecStart=.* --config (.+)$", unit_text, re.MULTILINE)
    try:
        config = None if found is None else Path(shlex.split(found[1])[0].replace("%%", "%").replace("$$", "$"))
        return load({}, {}, config).data_dir
    except ConfigError, ValueError:
        return default_data_dir()


def uses_process_engine(settings: DaemonConfig) -> bool:
    """Return whether a daemon with these settings uses, or will choose, the containerless process engine."""
    if settings.runtime != "auto" or settings.docker_host:
        return settings.runtime == "process"
    if memory := stored_engine.load(settings.data_dir):
        return memory.facts.engine == "process"
    return local_engine.find_installed_engine() is None and not os.path.exists(local_engine.DOCKER_SOCKET)


def _find_container_engine_unit(settings: DaemonConfig) -> str:
    """Return the systemd unit of the node's container engine, or "" for the process engine or a custom address."""
    if uses_process_engine(settings):
        return ""
    memory = stored_engine.load(settings.data_dir)
    host = settings.docker_host or (memory.docker_host if memory else "") or local_engine.find_local_socket_url()
    match host.replace("///var/run/", "///run/"):
        case "unix:///run/podman/podman.sock":
            return _PODMAN_UNIT
        case "unix:///run/docker.sock":
            # The package podman-docker links this path to Podman's socket.
            return _PODMAN_UNIT if local_engine.find_installed_engine() == "podman" else _DOCKER_UNIT
        case _:
            return ""


def _read_last_journal_line() -> str:
    """Return the daemon's last journal line without its "hivemind: " prefix, or "" if there is none."""
    options = ["--unit", NAME, "--identifier", "hivemind", "--lines", "1", "--output", "cat", "--quiet", "--no-pager"]
    done = subprocess.run(["journalctl", *options], capture_output=True, text=True, check=False)
    return done.stdout.strip().removeprefix("hivemind: ")


def _read_service_property(name: str) -> str:
    return _systemctl("show", "--property", name, "--value", NAME)


def _require_root_and_systemd() -> None:
    if os.geteuid() != 0:
        raise ServiceError("root is required, because the unit is in /etc/systemd/system")
    if not _SYSTEMD_RUNTIME_DIR.is_dir():
        raise ServiceError("systemd does not run on this machine. `--print` shows the unit, as an example for others")


def _find_hivemind_command() -> list[str]:
    started = Path(sys.argv[0])
    if started.name == "hivemind" and os.access(started, os.X_OK):
        # Do not resolve the symlink, because upgrades may change its target.
        return [str(started.absolute())]
    return [sys.executable, "-m", "hivemind"]


def _quote_for_systemd(text: str) -> str:
    """Quote `text` as one word of a unit's command line (systemd.syntax(7), systemd.service(5))."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%").replace("$", "$$")
    escaped = re.sub(r"[\x00-\x1f\x7f]", lambda found: f"\\x{ord(found[0]):02x}", escaped)
    return text if re.fullmatch(r"[\w./-]+", text) else f'"{escaped}"'


def _systemctl(*arguments: str) -> str:
    """Run systemctl and return its output. Raises ServiceError if it fails."""
    done = subprocess.run(["systemctl", *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        reason = done.stderr.strip() or f"status {done.returncode}"
        raise ServiceError(f"systemctl {' '.join(arguments)}: {reason}")
    return done.stdout.strip()

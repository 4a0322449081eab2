"""One host of the lab: namespaces that look like a separate machine, its engine, and fault injection."""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tests.lab.cgroups import Cgroups
from tests.lab.commands import (
    LabError,
    first_child,
    is_running,
    process_name,
    run,
    send_signal,
    wait_for,
)
from tests.lab.engines import INSTALLED, EngineRelease
from tests.lab.loop_devices import find_loop_devices, is_attached, unplug
from tests.lab.process import HostProcess
from tests.lab.switch import Switch
from tests.support.engine_api import EngineApi

_HERE = Path(__file__).parent
_INIT_TIMEOUT_S = 60.0
_STOP_TIMEOUT_S = 60.0
_ENGINE_STOP_TIMEOUT_S = 90.0
"""Docker gives its containers 10 s to stop, and waits for 5 s more; a busy machine adds to that."""
_DISKS = ("containerd", "docker", "log", "run")


class Host:
    """`Lab.up` creates the host's network namespace and disks; `start_host` powers it on."""

    def __init__(
        self,
        number: int,
        switch: Switch,
        cgroups: Cgroups,
        dockerd_args: Sequence[str] = (),
        release: EngineRelease = INSTALLED,
    ) -> None:
        self.number = number
        self.name = f"h{number}"
        self.address = switch.address(number)
        self.folder = switch.place.root / self.name
        self.docker_host = f"unix://{self.folder}/run/docker.sock"
        self.engine = EngineApi(self.docker_host)
        self.engine_timeout_s = 120.0
        self._switch = switch
        self._cgroups = cgroups
        self._dockerd_args = tuple(dockerd_args)
        self.release = release
        self._first: subprocess.Popen[bytes] | None = None
        self._processes: list[HostProcess] = []
        self._is_cut = False

    # ---- power

    def start_host(self) -> None:
        """Powers the host on: starts its init process, but no engine. Raises LabError."""
        self._switch.boot(self.number)
        self._switch.set_port(self.number, up=not self._is_cut)
        for disk in _DISKS:
            (self.folder / disk).mkdir(parents=True, exist_ok=True)
        run(["mount", "-t", "tmpfs", "-o", "mode=755", self._switch.netns(self.number), self.folder / "run"])
        entrances = [str(path) for path in self._cgroups.make(self.name)]
        enter = 'while [ "$1" != -- ]; do echo 0 > "$1"; shift; done; shift; exec "$@"'
        first = [
            *("nsenter", f"--net=/run/netns/{self._switch.netns(self.number)}"),
            *("unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork"),
            *("--kill-child=KILL", "--propagation", "private"),
            *(str(_HERE / "hostinit.sh"), self.name, str(self.folder)),
            *(self._switch.place.gateway, self._cgroups.mounts()),
        ]
        log_path = self.folder / "log" / "host.log"
        with log_path.open("ab") as log:
            self._first = subprocess.Popen(
                ["sh", "-c", enter, "sh", *entrances, "--", *first],
                start_new_session=True,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._first_pid_file.write_text(str(self._first.pid))

        def booted() -> bool:
            if self._first is not None and self._first.poll() is not None:
                raise LabError(f"{self.name} did not start: {log_path.read_text()[-500:]}")
            init = self.init_pid()
            return init is not None and process_name(init) == "tini"

        wait_for(booted, _INIT_TIMEOUT_S, f"init of {self.name}")

    def kill_host(self) -> None:
        """Powers the host off without a last packet: kills all of its processes. The disks are kept.

        With the link up, the kernel would close their connections, and go on to refuse new ones.
        """
        if self._switch.has_port(self.number):
            self._switch.set_port(self.number, up=False)
        self.resume()
        init = self.init_pid()
        if init is not None:
            send_signal(init, signal.SIGKILL)
            wait_for(lambda: not is_running(init), _STOP_TIMEOUT_S, f"the end of {self.name}")
        if self._first is not None:
            self._first.wait(_STOP_TIMEOUT_S)
            self._first = None
        for process in self._processes:
            process.wait(_STOP_TIMEOUT_S)
        self._processes.clear()
        self._first_pid_file.unlink(missing_ok=True)
        self._switch.forget_host_state(self.number)
        self._cgroups.remove(self.name)
        if (self.folder / "run").is_mount():
            run(["umount", "-l", self.folder / "run"])

    def cut_power(self, disks_below: Path) -> None:
        """Like `kill_host`, but the loop devices that are mounted below `disks_below` lose what was not written."""
        init = self.init_pid()
        devices = [] if init is None else find_loop_devices(init, disks_below)
        if devices:
            # No program may live to see the errors of its disk.
            self._cgroups.freeze(self.name, True)
            files = [unplug(device) for device in devices]
            for pid in self.all_pids():
                send_signal(pid, signal.SIGKILL)
        self.kill_host()
        if devices:
            wait_for(lambda: not any(map(is_attached, files)), _STOP_TIMEOUT_S, f"the release of {self.name}'s disks")

    def init_pid(self) -> int | None:
        """The pid on this machine of the host's init process; None while the host is off."""
        try:
            first = int(self._first_pid_file.read_text())
        except OSError, ValueError:
            return None
        return first_child(first)

    @property
    def _first_pid_file(self) -> Path:
        return self.folder / "first.pid"

    # ---- programs

    def argv(self, argv: Sequence[str]) -> list[str]:
        """The command line that runs `argv` on the host, in its namespaces and cgroups."""
        enter = ["nsenter", "-t", str(self._require_init()), "-m", "-u", "-i", "-n", "-p", "-C", "--"]
        return [*enter, "sh", "-c", f'{self._cgroups.join}; exec "$@"', "sh", *argv]

    def _require_init(self) -> int:
        if (init := self.init_pid()) is None:
            raise LabError(f"{self.name} is off")
        return init

    def exec(self, *argv: str, stdin: str | None = None, check: bool = True) -> str:
        """Runs a program on the host and returns its output. Raises LabError if it fails, unless `check` is False."""
        return run(self.argv(argv), stdin=stdin, check=check)

    def popen(
        self,
        argv: Sequence[str],
        env: Mapping[str, str] | None = None,
        *,
        log: Path | None = None,
        fork: bool = False,
    ) -> HostProcess:
        """Starts a program on the host, which runs until it ends, is killed, or the host is powered off.

        `env` is added to this process's environment. Output goes to `log`, by default a file in the host's log folder.
        With `fork`, `python -m …` is forked from a server that has imported Hivemind (see `tests.support.forked`).
        """
        log = log or self.folder / "log" / f"{Path(argv[0]).name}.log"
        if fork and tuple(argv[:2]) == (sys.executable, "-m"):
            command = [*argv[:2], "tests.lab.enter", str(self._require_init()), self._cgroups.join_files, *argv[2:]]
        else:
            command = self.argv(argv)
        process = HostProcess(command, {**os.environ, **(env or {})}, log, server=self.number)
        self._processes.append(process)
        return process

    def pids(self, program: str) -> list[int]:
        """The pids on this machine of the host's processes with this name, of which the kernel keeps 15 characters."""
        return [pid for pid in self.all_pids() if process_name(pid) == program]

    def all_pids(self) -> list[int]:
        """The pids on this machine of all processes of the host, including those in its containers."""
        return list(self._cgroups.pids(self.name))

    # ---- the engine

    def start_engine(self) -> None:
        """Starts the engine (and containerd) if it does not run, and waits until it answers."""
        if self.release.podman:
            self.exec(str(_HERE / "engineroot.sh"), str(self.release.root()), str(self._engine_folder))
            self._start_podman()
        else:
            self._start_docker()
        log = self.folder / "log" / f"{self._program}.log"
        wait_for(self.engine.answers, self.engine_timeout_s, f"engine of {self.name}; see {log}", 0.02)

    def _start_docker(self) -> None:
        if not self.pids("containerd"):
            self._spawn(
                "containerd --address /run/containerd/containerd.sock"
                " --root /var/lib/containerd --state /run/containerd"
            )
            socket_path = self.folder / "run" / "containerd" / "containerd.sock"
            wait_for(socket_path.exists, self.engine_timeout_s, f"containerd of {self.name}")
        if not self.pids("dockerd"):
            # Pids repeat in a pid namespace, so a stale pid file may name an existing process.
            (self.folder / "run" / "docker.pid").unlink(missing_ok=True)
            if self.release.firewall_backend == "nftables":
                # With this back end, Docker does not enable forwarding, and does not start without it.
                self.exec("sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
            (self.folder / "run" / "daemon.json").write_text(json.dumps(self.release.settings))
            self._spawn(
                "dockerd -H unix:///run/docker.sock --containerd /run/containerd/containerd.sock"
                " --config-file /run/daemon.json"
                " --data-root /var/lib/docker --exec-root /run/docker --pidfile /run/docker.pid"
                f" --bip 172.30.{self.number}.1/24 --mtu 1450 --ip-masq=false --ip6tables=false"
                " --exec-opt native.cgroupdriver=cgroupfs"
                f" {' '.join(self._dockerd_args)}"
            )

    def _start_podman(self) -> None:
        if not self.pids("podman"):
            (self.folder / "run" / "docker.sock").unlink(missing_ok=True)
            self._spawn(
                "podman --root /var/lib/docker/storage --runroot /run/containers --cgroup-manager cgroupfs"
                " --events-backend file system service --time 0 unix:///run/docker.sock"
            )

    @property
    def _program(self) -> str:
        return "podman" if self.release.podman else "dockerd"

    @property
    def _engine_folder(self) -> Path:
        """The directory for Podman's root file system."""
        return self.folder / "engine"

    def kill_engine(self) -> None:
        """Kills the engine with SIGKILL. containerd and the containers keep running."""
        self._end_engine(signal.SIGKILL)

    def stop_engine(self) -> None:
        """Stops the engine, as a package upgrade does. Without --live-restore, Docker also stops its containers."""
        self._end_engine(signal.SIGTERM)

    def _end_engine(self, number: signal.Signals) -> None:
        for pid in self.pids(self._program):
            send_signal(pid, number)
        wait_for(lambda: not self.pids(self._program), _ENGINE_STOP_TIMEOUT_S, f"the end of {self.name}'s engine")

    def docker(self, *args: str, check: bool = True) -> str:
        """Runs this machine's docker command with the host's engine."""
        return run(["docker", "-H", self.docker_host, *args], check=check)

    def _spawn(self, command: str) -> None:
        """Starts a daemon as a child of the host's init, so that it outlives this process."""
        log = self.folder / "log" / f"{command.split()[0]}.log"
        if self.release.podman:
            command = f"nsenter -t $(cat /run/engineroot.pid) -m {command}"
        elif programs := self.release.programs():
            command = f'env PATH={shlex.quote(str(programs))}:"$PATH" {command}'
        # Without this, swarm mode asks a registry before it uses a local image.
        offline = "export DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1"
        run(self.argv(["sh", "-c", f"{offline}; setsid {command} >>{log} 2>&1 </dev/null &"]))

    # ---- faults

    def cut(self) -> None:
        """Disconnects the host from the network."""
        self._is_cut = True
        self._switch.set_port(self.number, up=False)

    def heal(self) -> None:
        """Connects the host to the network again."""
        self._is_cut = False
        self._switch.set_port(self.number, up=True)

    def reload_firewall(self) -> None:
        """Deletes all packet rules, including the engine's, and restores those of the host's own firewall."""
        self._switch.reload_firewall(self.number)

    def loss(self, percent: float) -> None:
        self._switch.loss(self.number, percent)

    def delay(self, delay_ms: float, jitter_ms: float = 0, loss_percent: float = 0) -> None:
        self._switch.delay(self.number, delay_ms, jitter_ms, loss_percent)

    def rate(self, mbit: float) -> None:
        self._switch.rate(self.number, mbit)

    def pause(self, what: str = "engine") -> None:
        """Freezes the whole "host", or stops its "engine" with SIGSTOP."""
        if what == "host":
            self._cgroups.freeze(self.name, True)
        elif what == "engine":
            for pid in self.pids(self._program):
                send_signal(pid, signal.SIGSTOP)
        else:
            raise ValueError(f'expected "host" or "engine", got {what!r}')

    def resume(self) -> None:
        """Ends a pause of the host or of the engine."""
        with suppress(FileNotFoundError):
            self._cgroups.freeze(self.name, False)
        for pid in self.pids(self._program):
            send_signal(pid, signal.SIGCONT)

    def cpu(self, percent: float) -> None:
        """Limits the whole host to this share of one core; 0 removes the limit."""
        self._cgroups.limit_cpu(self.name, percent)

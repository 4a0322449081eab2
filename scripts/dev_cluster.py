"""A local cluster for development: N daemons on 127.0.0.1 … 127.0.0.N, until Ctrl-C.

Run by `scripts/dev`. Each daemon is a separate process with its own data-dir, started with the same command as on N
machines.
"""

import argparse
import json
import os
import secrets
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from hivemind.peer.identity import Identity
from runtime.data_mounts.memory_folder import node_memory_folder
from runtime.labels import CLUSTER
from runtime.peers.errors import IdentityBroken, IdentityMissing
from tests.support.addresses import is_free
from tests.support.engine_api import NOT_UP, EngineApi, EngineRefused
from tests.support.processes import end_processes_of

API_PORT = 4483
PEER_PORT = 7946
REGISTRY_PORT = 4484
MAX_NODES = 9
READY_TIMEOUT_S = 60
STOP_TIMEOUT_S = 15.0
WATCH_S = 0.5
LOG_LINES = 20
SYSTEM_ENGINE = "unix:///var/run/docker.sock"
DEMO_FILE = Path(__file__).with_name("demo") / "compose.yaml"
DEMO_STACK = "demo"
DEMO_PORT = 8080
DEMO_NODES = 3


class DevError(RuntimeError):
    """The cluster could not start. The message is shown to the user."""


@dataclass(frozen=True)
class Settings:
    nodes: int
    runtime: str
    data_dir: Path
    keep: bool
    docker_host: str
    network: str
    hivemind: str
    demo: bool


class Daemon:
    """Node K of the cluster."""

    def __init__(self, number: int, network: str, data_dir: Path) -> None:
        self.name = f"node-{number}"
        self.address = f"{network}.{number}"
        self.url = f"http://{self.address}:{API_PORT}"
        # Always on 127.0.0.1, which all nodes share.
        self.registry_port = REGISTRY_PORT + number - 1
        self.data_dir = data_dir / self.name
        self.log = data_dir / f"{self.name}.log"
        self.argv: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, environment: dict[str, str]) -> None:
        """Starts the daemon or, after its end, restarts it with the same command and data."""
        with self.log.open("ab") as log:
            # In its own session it gets no signal on Ctrl-C: `DevCluster.stop` ends it in an orderly way.
            self.process = subprocess.Popen(
                self.argv,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def end(self) -> str:
        """How its process ended; empty while it runs."""
        status = None if self.process is None else self.process.poll()
        if status is None:
            return ""
        return f"was ended by {signal.Signals(-status).name}" if status < 0 else f"ended with {status}"

    def log_tail(self) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-LOG_LINES:])


class Keyboard:
    """Lines that the user enters in the terminal."""

    def __init__(self) -> None:
        self._ended = False

    @property
    def is_available(self) -> bool:
        """False at the end of the input, and in a background job of a shell, which must not read from the terminal."""
        return not self._ended and (not os.isatty(0) or os.tcgetpgrp(0) == os.getpgrp())

    def entered(self, timeout_s: float) -> bool:
        """Waits up to `timeout_s`, and returns whether the user entered a line."""
        if not self.is_available:
            time.sleep(timeout_s)
            return False
        if not select.select([0], [], [], timeout_s)[0]:
            return False
        self._ended = not os.read(0, 4096)
        return not self._ended


class DevCluster:
    """Call `start`, then `watch`. Call `stop` in any case, even if `start` failed."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.daemons = [Daemon(number, settings.network, settings.data_dir) for number in range(1, settings.nodes + 1)]
        self.password = ""

    def start(self) -> None:
        """Founds the cluster, joins the other nodes, and waits until all are ready. Raises DevError.

        With an existing data-dir all nodes start at once, because a single one would wait for the others.
        """
        ports = (API_PORT, PEER_PORT, DEMO_PORT) if self.settings.demo else (API_PORT, PEER_PORT)
        for daemon in self.daemons:
            for port in ports:
                if not is_free(daemon.address, port):
                    raise DevError(f"{daemon.address}:{port} is in use; stop what listens there (another scripts/dev?)")
        self.settings.data_dir.mkdir(parents=True, exist_ok=True)
        password_file = self._secret("admin-password", secrets.token_urlsafe(12))
        self.password = password_file.read_text().strip()
        founder, *joiners = self.daemons
        self._start(founder, "--admin-password-file", str(password_file))
        token_file = self._secret("join-token")
        if not token_file.read_text():
            self._wait_ready(1)
            token_file.write_text(self._client("cluster", "token"))
        for joiner in joiners:
            self._start(joiner, "--join", f"{founder.address}:{PEER_PORT}", "--token-file", str(token_file))
        self._wait_ready(len(self.daemons))

    def deploy_demo(self) -> None:
        """Deploys the demo stack, and waits until it serves. Raises DevError."""
        self._client("stack", "deploy", "--file", str(DEMO_FILE))

    def watch(self) -> None:
        """Reports daemons that end, and restarts them when the user presses Enter. Never returns."""
        keyboard, ended = Keyboard(), set[Daemon]()
        while True:
            for daemon in self.daemons:
                if daemon.end and daemon not in ended:
                    ended.add(daemon)
                    restart = "press Enter" if keyboard.is_available else shlex.join(daemon.argv)
                    say(f"\n{_describe_end(daemon, restart)}")
            if keyboard.entered(WATCH_S):
                for daemon in ended:
                    self._start_again(daemon)
                ended.clear()

    def stop(self) -> None:
        """Ends all daemons and the tasks that they leave running, and removes the data unless it is to be kept."""
        running = [daemon.process for daemon in self.daemons if daemon.process is not None]
        for process in running:
            process.terminate()
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        for process in running:
            try:
                process.wait(max(0.1, deadline_s - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        end_processes_of(self.settings.data_dir)
        if self.settings.runtime == "docker":
            self._remove_containers()
        self._remove_secrets()
        for root in self.settings.data_dir.glob("*/pool/root"):
            if root.is_mount():
                subprocess.run(["umount", "--lazy", root], check=True)
        if not self.settings.keep:
            shutil.rmtree(self.settings.data_dir, ignore_errors=True)

    def describe(self) -> str:
        """The message to the user once the cluster is ready."""
        lines = ["", f"{len(self.daemons)} nodes are ready. Containers run by: {self.settings.runtime}", ""]
        for daemon in self.daemons:
            pid = daemon.process.pid if daemon.process else 0
            lines.append(f"  {daemon.name}  {daemon.url}  pid {pid}  log {daemon.log}")
        lines += ["", *(self._describe_demo() if self.settings.demo else self._describe_empty()), ""]
        if self.settings.runtime == "process":
            lines.append(
                "Without Docker, the only image is hivemind/whoami. `./scripts/dev --runtime docker` runs any."
            )
        lines.append("If a node ends, you can restart it here. Ctrl-C stops the cluster.")
        return "\n".join(lines)

    def _describe_empty(self) -> list[str]:
        first = self.daemons[0]
        if self.settings.runtime == "docker":
            deploy = "stack deploy --file path/to/compose.yaml"
        else:
            deploy = f"stack deploy --file {shlex.quote(_for_typing(str(DEMO_FILE)))}"
        commands = (self._make_login(first), deploy, "status")
        return [self._describe_dashboard(first), "", "Try:", *(f"  {self._program} {each}" for each in commands)]

    def _describe_demo(self) -> list[str]:
        """The demo's URLs and tour. They name a follower, so they keep working after the leader is killed."""
        name = json.loads(self._client("cluster", "status", "-o", "json"))["leader"]
        leader = next((daemon for daemon in self.daemons if daemon.name == name), None)
        if leader is None or leader.process is None:
            raise DevError("the cluster has lost its leader")
        follower, hivemind = next(daemon for daemon in self.daemons if daemon is not leader), self._program
        return [
            f"  Site:       http://{follower.address}:{DEMO_PORT}/  (reload it: three replicas take turns)",
            self._describe_dashboard(follower),
            "",
            "Take the tour in a second terminal:",
            f"  # 1. Call the REST API at {follower.name}, a follower.",
            f"  {hivemind} {self._make_login(follower)}",
            f"  {hivemind} api /stacks",
            "  # 2. Follow the event stream, in a third terminal.",
            f"  {hivemind} events --follow",
            f"  # 3. Kill the leader, {leader.name}. The others elect a new one, and take over its replica.",
            f"  kill -9 {leader.process.pid}",
            "  # 4. Change a variable, and reload the site.",
            f"  {hivemind} env set -n {DEMO_STACK} GREETING=Bonjour",
            "  # 5. Roll back.",
            f"  {hivemind} rollback {DEMO_STACK}",
        ]

    def _describe_dashboard(self, daemon: Daemon) -> str:
        return f"  Dashboard:  {daemon.url}/  user: admin   password: {self.password}"

    def _make_login(self, daemon: Daemon) -> str:
        return f"login --server {daemon.url} --username admin --password {shlex.quote(self.password)}"

    @property
    def _program(self) -> str:
        return shlex.quote(_for_typing(self.settings.hivemind))

    def _start(self, daemon: Daemon, *options: str) -> None:
        argv = [self.settings.hivemind, "daemon", "--name", daemon.name]
        argv += ["--bind", daemon.address, "--advertise", daemon.address]
        argv += ["--data-dir", str(daemon.data_dir), "--runtime", self.settings.runtime]
        argv += ["--registry-port", str(daemon.registry_port)]
        if self.settings.runtime == "docker":
            argv += ["--docker-host", self.settings.docker_host]
        daemon.argv = [*argv, *options]
        daemon.start(_environment())

    def _start_again(self, daemon: Daemon) -> None:
        daemon.start(_environment())
        assert daemon.process is not None
        say(f"{daemon.name} is started again, with pid {daemon.process.pid}")

    def _check_alive(self) -> None:
        for daemon in self.daemons:
            if daemon.end:
                raise DevError(f"{daemon.name} {daemon.end}. The end of its log:\n{daemon.log_tail()}")

    def _wait_ready(self, nodes: int) -> None:
        waiting = subprocess.Popen(
            [self.settings.hivemind, "wait", "--nodes", str(nodes), "--timeout", str(READY_TIMEOUT_S)],
            env=self._client_environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        with waiting:
            try:
                while waiting.poll() is None:
                    self._check_alive()
                    time.sleep(0.1)
            finally:
                waiting.kill()
            assert waiting.stdout is not None
            answer = waiting.stdout.read().decode(errors="replace").strip()
        if waiting.returncode != 0:
            logs = "\n".join(f"{daemon.name}:\n{daemon.log_tail()}" for daemon in self.daemons if daemon.process)
            raise DevError(f"{nodes} nodes were not ready within {READY_TIMEOUT_S} s: {answer}\n{logs}")

    def _client(self, *arguments: str) -> str:
        done = subprocess.run(
            [self.settings.hivemind, *arguments],
            env=self._client_environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if done.returncode != 0:
            raise DevError(f"hivemind {' '.join(arguments)}: {done.stdout}{done.stderr}")
        return done.stdout

    def _client_environment(self) -> dict[str, str]:
        environment = _environment()
        # Do not change the user's own ~/.hivemind.
        environment["HOME"] = str(self.settings.data_dir)
        environment["HIVEMIND_SERVER"] = self.daemons[0].url
        environment["HIVEMIND_USERNAME"] = "admin"
        environment["HIVEMIND_PASSWORD"] = self.password
        return environment

    def _remove_containers(self) -> None:
        try:
            cluster_id = Identity.load(self.daemons[0].data_dir).cluster_id
        except IdentityBroken, IdentityMissing:
            return
        engine, labels = EngineApi(self.settings.docker_host), {CLUSTER: cluster_id}
        try:
            engine.remove_containers(labels)
            if not self.settings.keep:
                engine.remove_volumes(labels)
        except (*NOT_UP, EngineRefused) as error:
            say(f"containers with the label {labels} may be left: {error}")

    def _remove_secrets(self) -> None:
        """Remove the files of secrets from the machine's memory. Daemons write them again before a container starts."""
        for daemon in self.daemons:
            try:
                identity = Identity.load(daemon.data_dir)
                for name in (identity.node_id, f"proxy-{identity.node_id}"):
                    node_memory_folder(identity.cluster_id, name).remove()
            except IdentityBroken, IdentityMissing:
                continue
            except OSError as error:
                say(f"files of secrets may be left in memory: {error}")

    def _secret(self, name: str, value: str = "") -> Path:
        """The path of a private file in the data-dir, which is created with `value` if it does not exist."""
        path = self.settings.data_dir / name
        if not path.exists():
            path.touch(mode=0o600)
            path.write_text(value)
        return path


def _describe_end(daemon: Daemon, restart: str) -> str:
    crashed = daemon.process is not None and daemon.process.returncode > 0
    log = f" The end of its log:\n{daemon.log_tail()}\n" if crashed else " "
    return f"{daemon.name} {daemon.end}.{log}Its data is kept. To restart it: {restart}"


def say(message: str) -> None:
    print(message, flush=True)


def parse(arguments: Sequence[str]) -> Settings:
    """Parses the command line. Without --runtime, selects docker if an engine answers, else process."""
    parser = argparse.ArgumentParser(prog="scripts/dev", description="A Hivemind cluster on this machine.")
    parser.add_argument("--demo", action="store_true", help="deploy an example stack, and print a tour")
    parser.add_argument("--nodes", type=int, default=3, choices=range(1, MAX_NODES + 1), metavar="N")
    parser.add_argument("--runtime", choices=["docker", "process"], help="default: docker if an engine answers")
    parser.add_argument("--data-dir", type=Path, help="default: a temporary one, removed at the end")
    parser.add_argument("--keep", action="store_true", help="keep the data-dir")
    parser.add_argument("--network", default="127.0.0", help="the first three numbers of the nodes' addresses")
    program = str(Path(sys.executable).with_name("hivemind"))
    parser.add_argument("--hivemind", default=program, help="the hivemind program to run")
    options = parser.parse_args(arguments)
    if options.demo:
        if options.runtime == "docker":
            parser.error("--demo uses an image of the process engine: omit --runtime docker")
        if options.nodes < DEMO_NODES:
            parser.error(f"--demo needs at least {DEMO_NODES} nodes, because its tour kills the leader")
        options.runtime = "process"
    docker_host = os.environ.get("DOCKER_HOST") or SYSTEM_ENGINE
    runtime: str = options.runtime or ("docker" if EngineApi(docker_host).answers() else "process")
    if options.runtime == "docker" and not EngineApi(docker_host).answers():
        parser.error(f"no engine answers at {docker_host}; set DOCKER_HOST to use another")
    return Settings(
        nodes=options.nodes,
        runtime=runtime,
        data_dir=(options.data_dir or Path(tempfile.mkdtemp(prefix="hivemind-dev-"))).resolve(),
        keep=options.keep or options.data_dir is not None,
        docker_host=docker_host,
        network=options.network,
        hivemind=options.hivemind,
        demo=options.demo,
    )


def _environment() -> dict[str, str]:
    """This process's environment without HIVEMIND_ variables: the user may have set them for another cluster.

    Chart repositories to try may be on this machine.
    """
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("HIVEMIND_")}
    return {**inherited, "HIVEMIND_ALLOWED_TARGETS": "127.0.0.0/8"}


def _for_typing(program: str) -> str:
    return min(os.path.relpath(program), program, key=len) if os.path.isabs(program) else program


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise KeyboardInterrupt


def main(arguments: Sequence[str]) -> int:
    """Returns the exit status: 0 after Ctrl-C or SIGTERM, 1 if the cluster could not start."""
    settings = parse(arguments)
    signal.signal(signal.SIGTERM, _interrupt)
    # A shell ignores SIGINT on behalf of background jobs, so the handler must be set explicitly.
    signal.signal(signal.SIGINT, _interrupt)
    cluster = DevCluster(settings)
    status = 0
    try:
        say(f"starting {settings.nodes} nodes with the {settings.runtime} engine in {settings.data_dir}")
        cluster.start()
        if settings.demo:
            say(f"deploying {_for_typing(str(DEMO_FILE))}")
            cluster.deploy_demo()
        say(cluster.describe())
        cluster.watch()
    except KeyboardInterrupt:
        say("\nstopping")
    except DevError as error:
        print(f"error: {error}", file=sys.stderr)
        status = 1
    finally:
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, signal.SIG_IGN)
        cluster.stop()
    if settings.keep:
        say(f"the data is in {settings.data_dir}")
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""The old daemon's part in upgrading a machine: download and verify another node's version of Hivemind.

It then hands over to the watcher, a separate process that switches versions (a "swap") and can roll back.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import msgspec
import structlog
import trio

from consensus.log import feature_levels
from hivemind.installation import method, program, watcher
from hivemind.installation.services import FETCH_PROGRAM, Installation, Swap, SwapRequest, SwapState
from runtime import oom_scores
from runtime.container_access import GatewayError
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

_MIN_FREE_MIB = 600
"""The free disk space that an upgrade needs. install.sh uses the same value."""
_PREPARE_TIMEOUT_S = 540.0
"""The timeout for download and unpacking.

It is shorter than the timeout of the `BEGIN_SWAP` call, so that no upgrade starts after its caller has given up.
"""
_HERE = Path(__file__).parent


class Swapper:
    """Handles the `INSTALLATION` and `BEGIN_SWAP` peer services on this node.

    Args:
        home: the running version's folder, or None if the install script did not install it.
    """

    def __init__(self, nodes: NodeRpc, version: str, home: Path | None) -> None:
        self._nodes = nodes
        self._version = version
        self._home = home
        self._digest = ""
        self._installed_at_s: float | None = None
        self._beginning = trio.Lock()

    async def describe(self, _: None = None) -> Installation:
        if not self._digest:
            try:
                # Use the folder's mtime, because installers preserve the timestamps of files but not of folders.
                self._installed_at_s = (await trio.Path(_HERE).stat()).st_mtime
                self._digest = await trio.to_thread.run_sync(program.compute_digest)
            except OSError as error:
                raise GatewayError(f"the files of the program cannot be read: {error}") from error
        return Installation(
            method=method.detect_install_method(),
            version=self._version,
            digest=self._digest,
            feature_level=feature_levels.LEVEL,
            obstacle=await self._find_upgrade_blocker(),
            swap=await self._read_swap_status(),
            installed_at_s=self._installed_at_s,
        )

    async def begin(self, request: SwapRequest) -> Swap:
        async with self._beginning:
            own = await self.describe()
            if own.swap is not None and not own.swap.state.is_final:
                if own.swap.digest == request.digest and own.swap.state is SwapState.TRYING:
                    return own.swap
                raise GatewayError("another upgrade of this machine is in progress")
            if own.obstacle:
                raise GatewayError(own.obstacle)
            if own.digest == request.digest:
                raise GatewayError("it already runs this version")
            assert self._home is not None
            try:
                with trio.fail_after(_PREPARE_TIMEOUT_S):
                    new = await self._download_and_unpack(self._home, request)
                arguments = [str(new.parent), new.name, self._home.name, request.digest, str(method.COMMAND)]
                await _run_script(self._home, "watcher.py", "begin", *arguments, _find_config_path())
            except trio.TooSlowError as error:
                raise GatewayError(
                    f"the new version was not downloaded and unpacked within {_PREPARE_TIMEOUT_S:g} s"
                ) from error
            except OSError as error:
                raise GatewayError(f"the new version cannot be installed: {error}") from error
            log.info("swap_begun", source=request.source, digest=request.digest, folder=str(new))
            swap = await self._read_swap_status()
            if swap is None:
                raise GatewayError("the upgrade was stopped on the machine")
            return swap

    async def _find_upgrade_blocker(self) -> str:
        if self._home is None:
            return "it was not installed by the install script"
        try:
            pid = await _run_command("systemctl", "show", "--property", "MainPID", "--value", watcher.SERVICE)
        except (GatewayError, OSError) as error:
            return f"systemd does not run its daemon: {error}"
        if pid != str(os.getpid()) or not _find_config_path():
            return f"its daemon does not run as {watcher.SERVICE}: see `hivemind admin install-service`"
        if method.COMMAND.resolve().parent.parent != self._home.resolve():
            return f"{method.COMMAND} differs from the version that its daemon runs: restart the daemon"
        if (free_mib := shutil.disk_usage(self._home).free >> 20) < _MIN_FREE_MIB:
            return f"expected {_MIN_FREE_MIB} MiB of free space in {self._home.parent}, got {free_mib} MiB"
        return ""

    async def _read_swap_status(self) -> Swap | None:
        if self._home is None:
            return None
        try:
            record = await trio.to_thread.run_sync(watcher.read_record, self._home.parent)
        except watcher.SwapError as error:
            raise GatewayError(str(error)) from error
        if record is None:
            return None
        return msgspec.convert(record, Swap, from_attributes=True)

    async def _download_and_unpack(self, home: Path, request: SwapRequest) -> Path:
        """Download and unpack the new version next to the running one, and return its folder."""
        # Use an unnamed file, so that the archive is removed even if the daemon is killed.
        with tempfile.TemporaryFile(dir=home.parent) as archive:
            try:
                async with self._nodes.call_streaming(request.source, FETCH_PROGRAM, None) as pieces:
                    async for piece in pieces:
                        await trio.to_thread.run_sync(archive.write, piece)
            except GatewayError as error:
                # Do not propagate NodeUnreachable, or the caller would blame this node for the source's failure.
                raise GatewayError(f"the new version cannot be downloaded: {error}") from error
            archive.flush()
            path = f"/proc/{os.getpid()}/fd/{archive.fileno()}"
            new = Path(await _run_script(home, "unpack.py", str(home.parent), path))
        try:
            await _verify_digest(new, request)
        except GatewayError:
            # Delete the folder, or the next attempt would reuse it.
            if new != home:
                await trio.to_thread.run_sync(shutil.rmtree, new)
            raise
        # Precompile now, so that the cluster does not wait for the new daemon to do it. Ignore the exit status, because
        # some libraries include files for other Python versions.
        compile_all = oom_scores.unprotected([str(new / "bin/python"), "-I", "-m", "compileall", "-qq", str(new)])
        await trio.run_process(compile_all, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
        if shutil.which("restorecon"):
            # Fix the SELinux labels. systemd will not start a program with the label that the files inherited.
            await _run_command("restorecon", "-R", str(new))
        return new


async def _verify_digest(new: Path, request: SwapRequest) -> None:
    """Raise GatewayError unless the files in `new` have the requested digest."""
    try:
        # Let the new version compute its own digest, since it may consist of different packages.
        digest = await _run_command(str(new / "bin/python"), "-I", "-m", program.__name__, "--digest")
    except GatewayError as error:
        raise GatewayError(f"the new version does not run on this machine: {error}") from error
    if digest != request.digest:
        raise GatewayError(f"expected build {request.digest[:12]} from node {request.source}, got {digest[:12]}")


def _find_config_path() -> str:
    """Return the config file path from the daemon's command line, as its systemd unit passes it, or ""."""
    match sys.argv[1:]:
        case ["daemon", "--config", path]:
            return path
        case _:
            return ""


async def _run_script(home: Path, name: str, *arguments: str) -> str:
    """Run a script of this package with the private interpreter, which no distribution upgrade removes."""
    return await _run_command(str(home / "bin/python"), "-I", str(_HERE / name), *arguments)


async def _run_command(*command: str) -> str:
    """Run a command and return its output. Raises GatewayError with the last line of its stderr, or OSError."""
    # With NOTIFY_SOCKET set, systemctl would report its own exit status to systemd as the daemon's.
    env = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
    done = await trio.run_process(
        oom_scores.unprotected(command), capture_stdout=True, capture_stderr=True, check=False, env=env
    )
    if done.returncode != 0:
        last = done.stderr.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("error: ")
        raise GatewayError(last or f"{command[0]} exited with status {done.returncode}")
    return done.stdout.decode().strip()

"""Switch a machine to a new Hivemind version (a "swap"), and roll back unless the new daemon rejoins.

    python3 watcher.py begin FOLDER NEW PREVIOUS DIGEST COMMAND CONFIG    starts a systemd unit for the swap
    python3 watcher.py watch FOLDER                                       performs the swap, inside that unit
    python3 watcher.py wait FOLDER                                        waits for the outcome, and prints it

The script needs only the standard library, and runs from a copy of the previous version's file, on that version's
Python. Neither a broken new version nor a network failure can therefore prevent a rollback. Its unit stays enabled
until the swap ends. Each step is idempotent and is recorded before it runs, so a swap resumes after a power cut.

It must also run on Python 3.11: when a node returns to 0.9.0, that version's install script runs it with that Python.

Different versions share these arguments and the files in FOLDER, which must therefore stay compatible:

- `current`: a symlink to the active version's folder, NEW or PREVIOUS
- `swap.json`: the `Record` of the last swap. Only this module writes it.
- `heartbeat`: rewritten by the new daemon every second while it is a cluster member. It starts with the daemon's pid.
"""

import fcntl
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path

SERVICE = "hivemind.service"
WATCHER = "hivemind-swap.service"
HEARTBEAT = "heartbeat"
TRYING, CONFIRMED, ROLLING_BACK, ROLLED_BACK = "trying", "confirmed", "rolling_back", "rolled_back"
REJOIN_S = 180.0
"""The time allowed for the old daemon to stop and the new daemon to rejoin.

systemd allows 60 s for the stop alone.
"""
SETTLE_S = 20.0
"""How long the new daemon must keep running after it rejoins.

By then, all its components have done some work.
"""
MOST_TRIALS = 2
"""The maximum number of interrupted trials.

A trial is an attempt to run the new version. One interruption may be a power cut, but a second may be caused by the new
version.
"""
_COMMAND_S = 120.0
_LOOK_S = 0.5
_LOG_LINES = 20
_LINE_LENGTH = 500
_UNIT = """\
[Unit]
Description=Hivemind, the watcher of an upgrade
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart="{python}" -I -S "{folder}/watcher.py" watch "{folder}"
Restart=on-failure
RestartSec=5
OOMScoreAdjust=-900

[Install]
WantedBy=multi-user.target
"""


class SwapError(Exception):
    """A swap step failed. The message is meant for the user, and `output` is the failed command's output."""

    def __init__(self, message: str, output: str = "") -> None:
        super().__init__(message)
        self.output = output


@dataclass(frozen=True)
class Record:
    """The persistent record of a swap.

    Attributes:
        new: the name of the new version's folder.
        previous: the name of the folder to roll back to.
        command: the path of the `hivemind` command, which resolves through the symlink `current`.
        config: the path of the daemon's config file.
        unit: the text of the daemon's systemd unit before the swap.
        trials: how many times the watcher has started trying the new version.
    """

    state: str
    digest: str
    began_at_s: float
    new: str
    previous: str
    command: str
    config: str
    unit: str
    trials: int = 0
    reason: str = ""
    log: tuple[str, ...] = ()

    @property
    def is_final(self) -> bool:
        return self.state in (CONFIRMED, ROLLED_BACK)


def read_record(folder: Path) -> Record | None:
    """Read the record of the last swap, or return None if there is none. Raises SwapError."""
    path = folder / "swap.json"
    try:
        stored = json.loads(path.read_bytes())
        record = Record(**{field.name: stored[field.name] for field in fields(Record) if field.name in stored})
        return replace(record, log=tuple(record.log))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError) as error:
        raise SwapError(f"{path} cannot be read ({error}): delete it") from error


class Host:
    """The watcher's access to the machine: running commands, reading the clock and writing files."""

    units = Path("/etc/systemd/system")

    def run(self, *command: str, timeout_s: float = _COMMAND_S) -> str:
        """Run a command, and return its output. Raises SwapError."""
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout_s, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise SwapError(f"`{' '.join(command)}` did not finish within {timeout_s:g} s") from error
        except OSError as error:
            raise SwapError(f"{command[0]} does not run: {error}") from error
        if done.returncode != 0:
            output = done.stderr.decode(errors="replace").strip()
            last = output.rpartition("\n")[2].removeprefix("hivemind: ")[:_LINE_LENGTH]
            raise SwapError(last or f"`{' '.join(command)}` exited with status {done.returncode}", output)
        return done.stdout.decode(errors="replace").strip()

    def read_clock(self) -> float:
        return time.monotonic()

    def pause(self) -> None:
        time.sleep(_LOOK_S)

    def read_command_line(self, pid: str) -> str:
        """Return a process's NUL-terminated arguments, or "" if it has exited."""
        with suppress(FileNotFoundError, ProcessLookupError):
            return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes())
        return ""

    def write(self, path: Path, text: str, mode: int = 0o644) -> None:
        """Replace a file atomically and durably, so that a crash leaves either the old or the new content."""
        unfinished = path.with_name(f".{path.name}.unfinished")
        with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        _rename(unfinished, path)

    def link(self, path: Path, target: str) -> None:
        """Replace a symbolic link atomically and durably."""
        unfinished = path.with_name(f".{path.name}.unfinished")
        unfinished.unlink(missing_ok=True)
        unfinished.symlink_to(target)
        _rename(unfinished, path)


def _rename(source: Path, target: Path) -> None:
    source.replace(target)
    descriptor = os.open(target.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class Watcher:
    """Performs swaps between the versions installed in `folder`. Methods may raise SwapError or OSError."""

    def __init__(self, folder: Path, host: Host) -> None:
        self._folder = folder
        self._host = host

    def begin(self, new: str, previous: str, digest: str, command: str, config: str) -> None:
        """Record a swap, and start the systemd unit that performs it. If this fails, the daemon is unaffected."""
        host = self._host
        self._refuse_second_swap()
        with self._lock():
            self._refuse_second_swap()
            unit = (host.units / SERVICE).read_text(encoding="utf-8")
            record = Record(TRYING, digest, time.time(), new, previous, command, config, unit)
            host.write(self._folder / "watcher.py", Path(__file__).read_text(encoding="utf-8"))
            host.write(host.units / WATCHER, _UNIT.format(python=Path(sys.executable).resolve(), folder=self._folder))
            host.run("systemctl", "enable", WATCHER)
            # Flush to disk: the new version and the symlink that enables the unit may still be only in memory.
            host.run("sync", "-f", str(self._folder), str(host.units))
            self._save(record)
            try:
                # Use restart, because the previous swap's watcher may have released the lock but not exited yet.
                host.run("systemctl", "restart", WATCHER)
            except SwapError as error:
                self._save(replace(record, state=ROLLED_BACK, reason=f"its watcher does not start: {error}"))
                raise

    def watch(self) -> None:
        """Run the recorded swap to completion from its current step, and then remove the watcher's unit."""
        with self._lock():
            record = read_record(self._folder)
            if record is not None and record.state == TRYING:
                record = self._judge(record)
            if record is not None and record.state == ROLLING_BACK:
                record = self._roll_back(record)
            self._host.run("systemctl", "disable", WATCHER)
            (self._host.units / WATCHER).unlink(missing_ok=True)
            (self._folder / HEARTBEAT).unlink(missing_ok=True)
            self._host.run("systemctl", "daemon-reload")
            # Do this last, so that a folder that cannot be removed does not make the unit restart forever.
            if record is not None and record.state == CONFIRMED:
                self._remove_other_programs(record)

    def wait(self) -> Record:
        """Wait until the swap has ended, and return its record."""
        while True:
            # Check this before reading the record, because the watcher may finish the swap and exit between the two.
            is_watched = self._is_watching()
            record = read_record(self._folder)
            if record is not None and record.is_final:
                # Wait for the lock, so that a script's next command does not run while the watcher is still cleaning
                # up.
                with self._lock():
                    return record
            if record is None or not is_watched:
                raise SwapError(f"the upgrade was stopped externally: see `journalctl -u {WATCHER}`")
            self._host.pause()

    def _refuse_second_swap(self) -> None:
        record = read_record(self._folder)
        if record is not None and not record.is_final and self._is_watching():
            raise SwapError("another upgrade of this machine is in progress")

    def _is_watching(self) -> bool:
        return self._ask(WATCHER, "ActiveState") in ("active", "activating")

    def _judge(self, record: Record) -> Record:
        """Try the new version, and record whether it is confirmed or must be rolled back."""
        try:
            if record.trials >= MOST_TRIALS:
                raise SwapError(f"the verification of the new version was interrupted {record.trials} times")
            record = self._save(replace(record, trials=record.trials + 1))
            self._try(record)
        except (SwapError, OSError) as error:
            log = self._read_log(record, error.output if isinstance(error, SwapError) else "")
            record = replace(record, state=ROLLING_BACK, reason=str(error), log=log)
            # The new version may have filled the disk, so ignore a failure to save. The rollback needs no space, and it
            # raises the error again when it saves its own record.
            with suppress(OSError):
                self._save(record)
            return record
        return self._save(replace(record, state=CONFIRMED))

    def _try(self, record: Record) -> None:
        host = self._host
        deadline_s = host.read_clock() + REJOIN_S
        (self._folder / HEARTBEAT).unlink(missing_ok=True)
        host.link(self._folder / "current", record.new)
        # The new version writes its own unit, and restarts the daemon.
        host.run(record.command, "admin", "install-service", "--config", record.config, timeout_s=REJOIN_S)
        host.run("sync", "-f", str(host.units))
        pid, last, joined_at_s = self._ask(SERVICE, "MainPID"), "", None
        while pid != "0" and self._ask(SERVICE, "MainPID") == pid:
            now_s, beat = host.read_clock(), self._read_heartbeat()
            if beat != last and beat.startswith(f"{pid} "):
                last, joined_at_s = beat, now_s if joined_at_s is None else joined_at_s
                if now_s - joined_at_s >= SETTLE_S:
                    return
            if joined_at_s is None and now_s >= deadline_s:
                raise SwapError(f"the new daemon did not rejoin its cluster within {REJOIN_S:g} s")
            if now_s >= deadline_s + 2 * SETTLE_S:
                raise SwapError("the new daemon rejoined its cluster, but then hung or lost contact with it")
            host.pause()
        raise SwapError("the new daemon exited soon after its start")

    def _read_heartbeat(self) -> str:
        try:
            return (self._folder / HEARTBEAT).read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def _read_log(self, record: Record, output: str) -> tuple[str, ...]:
        """Return the last lines of the daemon's journal since the swap began, followed by `output`."""
        # With --since, journalctl's --lines would give the first lines.
        options = ["--since", f"@{int(record.began_at_s)}", "--output", "cat", "--quiet"]
        try:
            self._host.run("journalctl", "--sync", timeout_s=10.0)
            journal = self._host.run("journalctl", "--unit", SERVICE, *options, timeout_s=10.0)
        except SwapError as error:
            journal = f"the journal cannot be read: {error}"
        return tuple(line[:_LINE_LENGTH] for line in [*journal.splitlines(), *output.splitlines()][-_LOG_LINES:])

    def _roll_back(self, record: Record) -> Record:
        host = self._host
        host.link(self._folder / "current", record.previous)
        if not (host.units / SERVICE).exists():
            return self._save(replace(record, state=ROLLED_BACK, reason="the service was uninstalled"))
        try:
            host.write(host.units / SERVICE, record.unit)
            host.run("systemctl", "daemon-reload")
        except (SwapError, OSError) as error:
            # Carry on: the new version's unit also runs the command through the symlink `current`.
            record = replace(record, reason=f"{record.reason}; the previous unit was not restored: {error}")
        # If the new version failed immediately, the previous daemon is still running and needs no restart.
        runs = host.read_command_line(self._ask(SERVICE, "MainPID"))
        if not runs.startswith(f"{self._folder / record.previous}/") or self._ask(SERVICE, "ActiveState") != "active":
            try:
                host.run("systemctl", "restart", SERVICE, timeout_s=REJOIN_S)
            except SwapError as error:
                # systemd keeps retrying, and there is no other version to roll back to.
                record = replace(record, reason=f"{record.reason}; the previous version did not start either: {error}")
        return self._save(replace(record, state=ROLLED_BACK))

    def _remove_other_programs(self, record: Record) -> None:
        kept = {record.new, record.previous, (self._folder / "current").resolve().name}
        for path in self._folder.iterdir():
            # `unpack` names its temporary folder after its pid.
            is_unpacking = path.name.startswith(".new-") and self._host.read_command_line(path.name[len(".new-") :])
            if path.is_dir() and not path.is_symlink() and path.name not in kept and not is_unpacking:
                with suppress(FileNotFoundError):
                    shutil.rmtree(path)

    def _ask(self, unit: str, name: str) -> str:
        return self._host.run("systemctl", "show", "--property", name, "--value", unit)

    def _save(self, record: Record) -> Record:
        # Keep the file private, because it contains lines from the daemon's log.
        self._host.write(self._folder / "swap.json", json.dumps(asdict(record), indent=1), 0o600)
        return record

    @contextmanager
    def _lock(self) -> Iterator[None]:
        descriptor = os.open(self._folder / "swap.lock", os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)


def main() -> None:
    action, folder, *arguments = sys.argv[1:]
    watcher = Watcher(Path(folder), Host())
    try:
        if action == "begin":
            watcher.begin(*arguments)
        elif action == "watch":
            watcher.watch()
        elif (record := watcher.wait()).state == ROLLED_BACK:
            sys.exit("\n".join([*record.log, f"Rolled back this machine to its previous version: {record.reason}"]))
    except (SwapError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit("The upgrade continues in the background.")


if __name__ == "__main__":
    main()

"""What only a container's own node knows of it: its log, statistics, probe results, and commands that run in it.

The gateways that fetch these from any node raise GatewayErrors:

GatewayError           the node's answer cannot be read
├── NodeUnreachable    temporary: the container's node does not answer
├── ContainerGone      the container does not exist, or does not run
├── FileMissing        the container has no such file or directory
├── EngineRefusal      the container's engine refuses the request for good; the text is the engine's
└── EngineTrouble      temporary: the container's engine fails or does not answer
"""

from __future__ import annotations

from typing import ClassVar, Literal, Protocol

from msgspec import Struct

from consensus.model.task import Health

LogStreamName = Literal["stdout", "stderr"]


class LayerRequest(Struct, frozen=True, kw_only=True):
    """Asks for the data in a container's own layer.

    Attributes:
        wait_s: how long to wait for a scan, before an earlier result is returned.
        is_fresh: whether to scan again even if the last result is recent.
    """

    task_id: str
    wait_s: float
    is_fresh: bool = False


class LayerData(Struct, frozen=True, kw_only=True):
    """A database or an upload folder in a container's own layer.

    `folder` is where a volume would keep it; "" for a database that shares its folder with the image's code.
    """

    kind: Literal["database", "uploads"]
    path: str
    folder: str


class GatewayError(Exception):
    """Base; the text is for the user, the code for the node that asked."""

    code: ClassVar[str] = "error"


class NodeUnreachable(GatewayError):
    """The container's node does not answer."""

    code: ClassVar[str] = "unreachable"


class ContainerGone(GatewayError):
    """The container does not exist (any more, or yet), or does not run and therefore has no such data."""

    code: ClassVar[str] = "gone"


class FileMissing(GatewayError):
    """The container has no such file or directory."""

    code: ClassVar[str] = "file"


class EngineRefusal(GatewayError):
    """The container's engine refuses the request, and a retry cannot succeed; the text is the engine's."""

    code: ClassVar[str] = "refused"


class EngineTrouble(GatewayError):
    """The container's engine fails or does not answer; the text is the engine's."""

    code: ClassVar[str] = "engine"


class LogLine(Struct, frozen=True, omit_defaults=True):
    """A line as it was written, without its line end.

    `timestamp_s` is Unix time. `source` names the container where the lines of several are merged.
    """

    stream: LogStreamName
    timestamp_s: float
    text: bytes
    source: str = ""


class LogSearch(Struct, frozen=True):
    """Selects the lines that contain a fixed text."""

    text: str
    ignore_case: bool = False


LogLines = list[LogLine]
"""All lines that could be read without waiting for more; never empty."""


class ContainerStats(Struct, frozen=True, kw_only=True):
    """One sample. `cpu_percent` is of one core. Byte counters count since the start; None: the engine has no figure."""

    timestamp_s: float
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int | None
    network_rx_bytes: int | None
    network_tx_bytes: int | None
    block_read_bytes: int | None
    block_write_bytes: int | None


class HealthRecord(Struct, frozen=True):
    """One probe, and the container's health after it. `message` is empty where the probe passed."""

    timestamp_s: float
    health: Health
    message: str = ""


class HealthReport(Struct, frozen=True, kw_only=True):
    """The probes of a task's container; the newest record comes first."""

    health: Health
    last_check_s: float | None = None
    consecutive_failures: int = 0
    history: list[HealthRecord] = []


class ExecStream(Protocol):
    """A running command with its input and output open (`docker exec -i`)."""

    async def send(self, data: bytes) -> None:
        """Write to the command's stdin."""

    async def send_eof(self) -> None:
        """Close the command's stdin; its output stays open."""

    async def receive(self) -> tuple[LogStreamName, bytes]:
        """The next piece of output; `("stdout", b"")` at the end. With a tty all output is stdout."""

    async def resize(self, *, columns: int, rows: int) -> None:
        """Set the terminal's size; does nothing without a tty, or if the command has ended."""

    async def exit_code(self) -> int | None:
        """The command's exit code, None while it runs."""


LINES = 20
TEXT_LENGTH = 2000
"""The maximum length of all lines together, if they become part of the replicated state."""


def shortened(lines: list[str]) -> list[str]:
    """The last lines that fit into TEXT_LENGTH. If the last one alone is too long, only its beginning."""
    kept: list[str] = []
    left = TEXT_LENGTH
    for line in reversed(lines[-LINES:]):
        if len(line) > left:
            if not kept:
                kept.append(f"{line[:left]}…")
            break
        kept.append(line)
        left -= len(line)
    return kept[::-1]

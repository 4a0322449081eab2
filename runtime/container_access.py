"""Types for accessing a container on any node: its log, statistics, probe results and exec sessions.

Only the container's own node has this data. The gateways that fetch it raise these errors:

GatewayError           the node's response cannot be read
├── NodeUnreachable    temporary: the container's node is not responding
├── ContainerGone      the container does not exist or is not running
├── FileMissing        the container has no such file or directory
├── EngineRefusal      the container engine permanently refuses the request; the message is the engine's
├── EngineTrouble      temporary: the container engine is failing or not responding
├── ScannerMissing     no node can scan an image for vulnerabilities at the moment
└── ImageNotScanned    the image cannot be scanned
"""

from typing import ClassVar, Literal, Protocol

from msgspec import Struct

from consensus.model.task import Health

LogStreamName = Literal["stdout", "stderr"]


class WritableLayerScanRequest(Struct, frozen=True, kw_only=True):
    """A request to scan a container's writable layer for data that should be in a volume.

    Attributes:
        wait_s: how long to wait for a scan before returning an earlier result.
        is_fresh: whether to scan again even if the last result is recent.
        is_php_site: whether the container runs a generated PHP image, where any written file may be data.
    """

    task_id: str
    wait_s: float
    is_fresh: bool = False
    is_php_site: bool = False


OTHER_SITE_FILES = "/app"
"""The path of the `LayerData` that stands for a PHP site's written files beyond the number that is listed."""


class LayerData(Struct, frozen=True, kw_only=True):
    """A database or upload folder that was found in a container's writable layer.

    `folder` is the path at which a volume would preserve it. It is "" for a database that shares its folder with the
    image's code. `is_site_file` marks anything else that a PHP site has written; `kind` is then for older nodes.
    `is_project_file` marks such a file that later versions of the project may change, so that nothing should hide it.
    """

    kind: Literal["database", "uploads"]
    path: str
    folder: str
    is_site_file: bool = False
    is_project_file: bool = False


class GatewayError(Exception):
    """The base class for errors in accessing a container.

    The message is for the user, `code` is for the calling node.
    """

    code: ClassVar[str] = "error"


class NodeUnreachable(GatewayError):
    """The container's node is not responding."""

    code: ClassVar[str] = "unreachable"


class ContainerGone(GatewayError):
    """The container does not exist, or is not running and therefore has no such data."""

    code: ClassVar[str] = "gone"


class FileMissing(GatewayError):
    """The container has no such file or directory."""

    code: ClassVar[str] = "file"


class EngineRefusal(GatewayError):
    """The container engine refused the request, and a retry cannot succeed. The message is the engine's."""

    code: ClassVar[str] = "refused"


class EngineTrouble(GatewayError):
    """The container engine is failing or not responding. The message is the engine's."""

    code: ClassVar[str] = "engine"


class ScannerMissing(GatewayError):
    """No node can scan the image at the moment. The message explains how to fix that."""

    code: ClassVar[str] = "scanner_missing"


class ImageNotScanned(GatewayError):
    """This image cannot be scanned. The message gives the reason."""

    code: ClassVar[str] = "image_not_scanned"


class LogLine(Struct, frozen=True, omit_defaults=True):
    """One line of a container's log, without its line ending.

    `timestamp_s` is Unix time. `source` names the container when the logs of several are merged.
    """

    stream: LogStreamName
    timestamp_s: float
    text: bytes
    source: str = ""


class LogSearch(Struct, frozen=True):
    """A filter that selects the log lines containing a fixed string."""

    text: str
    ignore_case: bool = False


LogLines = list[LogLine]
"""A non-empty batch of all the lines that were available without waiting."""


class ContainerStats(Struct, frozen=True, kw_only=True):
    """One sample of a container's resource usage.

    `cpu_percent` is relative to one core. Byte counters are totals since the container started, or None if the engine
    does not report them.
    """

    timestamp_s: float
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int | None
    network_rx_bytes: int | None
    network_tx_bytes: int | None
    block_read_bytes: int | None
    block_write_bytes: int | None


class HealthProbeRecord(Struct, frozen=True):
    """One health probe, with the container's health after it. `message` is empty if the probe passed."""

    timestamp_s: float
    health: Health
    message: str = ""


class HealthReport(Struct, frozen=True, kw_only=True):
    """The health probe results of a task's container, newest record first."""

    health: Health
    last_check_s: float | None = None
    consecutive_failures: int = 0
    history: list[HealthProbeRecord] = []


class ExecStream(Protocol):
    """A running command with its input and output open (`docker exec -i`)."""

    async def send(self, data: bytes) -> None:
        """Write to the command's stdin."""

    async def send_eof(self) -> None:
        """Close the command's stdin; its output stays open."""

    async def receive(self) -> tuple[LogStreamName, bytes]:
        """Return the next chunk of output, or `("stdout", b"")` at the end. With a tty, all output is stdout."""

    async def resize(self, *, columns: int, rows: int) -> None:
        """Set the terminal's size; does nothing without a tty, or if the command has ended."""

    async def exit_code(self) -> int | None:
        """Return the command's exit code, or None while it is running."""


LINES = 20
TEXT_LENGTH = 2000
"""The maximum total length of log lines that are stored in the replicated state."""


def truncate_log_tail(lines: list[str]) -> list[str]:
    """Return the last lines that fit in TEXT_LENGTH. If the last line alone is too long, it is truncated."""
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

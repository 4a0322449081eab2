"""A daemon with small log segments and frequent snapshots: `python -m tests.support.small_log_daemon daemon …`.

After a few hundred writes, its disk has the same kinds of files as that of a real daemon after months.
"""

import msgspec

import hivemind.node.assembly
from consensus.raft import RaftConfig
from hivemind.cli.main import main


class _SmallLog:
    """Replaces RaftConfig in `hivemind.node.assembly`."""

    def __new__(cls) -> RaftConfig:  # type: ignore[misc]
        return _small(RaftConfig())

    @staticmethod
    def local() -> RaftConfig:
        return _small(RaftConfig.local())


def _small(config: RaftConfig) -> RaftConfig:
    return msgspec.structs.replace(config, segment_bytes=4096, snapshot_after_entries=200, tail_entries_kept=100)


if __name__ == "__main__":
    hivemind.node.assembly.RaftConfig = _SmallLog  # type: ignore[assignment, attr-defined]
    main()

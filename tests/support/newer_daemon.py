"""Simulates a daemon of the next version: `python -m tests.support.newer_daemon daemon …`.

It supports one more feature level, which `RotateTokenKey` requires.
"""

from __future__ import annotations

from consensus.commands import RotateTokenKey
from consensus.log import features
from hivemind.cli.main import main

if __name__ == "__main__":
    features.LEVEL += 1
    features.COMMANDS_SINCE = {RotateTokenKey: features.LEVEL}
    main()

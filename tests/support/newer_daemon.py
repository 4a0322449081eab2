"""Simulates a daemon of the next version: `python -m tests.support.newer_daemon daemon …`.

It supports one more feature level, which `RotateTokenKey` requires.
"""

from consensus.commands import RotateTokenKey
from consensus.log import feature_levels
from hivemind.cli.main import main

if __name__ == "__main__":
    feature_levels.LEVEL += 1
    feature_levels.COMMANDS_SINCE = {RotateTokenKey: feature_levels.LEVEL}
    main()

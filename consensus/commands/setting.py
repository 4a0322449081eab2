"""Raft commands that change cluster-wide settings."""

from collections.abc import Mapping

from consensus.commands.base import Command
from consensus.model.setting import Value


class SetSetting(Command, frozen=True):
    key: str
    value: Value


class UnsetSetting(Command, frozen=True):
    """Reset a setting to its default."""

    key: str


class ChangeSettings(Command, frozen=True):
    """Set several settings atomically, or none if any is invalid. None resets a setting to its default."""

    values: Mapping[str, Value | None]

"""The exceptions of the deploy library, with messages meant for users.

API requests raise ClientError instead.

DeployError       a step has failed, such as a build or the copy of a folder
├── InvalidInput  a file or an option is wrong; nothing was changed
└── SyncBlocked   a volume cannot take its folder's edits now; nothing was changed
"""


class DeployError(Exception):
    """A step of a deploy has failed."""


class ImageNotBuilt(DeployError):
    """A build has failed. `summary` is the message without the build's last output, for callers that show the log."""

    def __init__(self, image: str, reason: str, advice: str = "") -> None:
        prefix, suffix = f"{image} was not built: ", f"; {advice}" if advice else ""
        # The reason may end with a program's output.
        super().__init__(prefix + reason + (f"\n{advice}" if advice and "\n" in reason else suffix))
        self.summary = prefix + reason.partition("\n")[0] + suffix


class SyncBlocked(DeployError):
    """A folder's volume is unreachable, missing or busy. A later attempt may succeed."""


class InvalidInput(DeployError):
    """A file or an option is wrong. The message names it."""

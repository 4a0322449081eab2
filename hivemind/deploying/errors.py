"""The errors of this package, with messages for users. Requests raise ClientError.

DeployError       a step has failed, such as a build or the copy of a folder
└── InvalidInput  a file or an option is wrong; nothing was changed
"""


class DeployError(Exception):
    """A step of a deploy has failed."""


class InvalidInput(DeployError):
    """A file or an option is wrong. The message names it."""

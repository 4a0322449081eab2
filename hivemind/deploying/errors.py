"""The exceptions of the deploy library, with messages meant for users.

API requests raise ClientError instead.

DeployError       a step has failed, such as a build or the copy of a folder
└── InvalidInput  a file or an option is wrong; nothing was changed
"""


class DeployError(Exception):
    """A step of a deploy has failed."""


class InvalidInput(DeployError):
    """A file or an option is wrong. The message names it."""

"""The fatal error that terminates the daemon with a message for the user."""


class StartupError(Exception):
    """The daemon cannot start or cannot continue. The message is written for the user."""

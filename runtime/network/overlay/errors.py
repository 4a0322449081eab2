"""The exception raised when the overlay network cannot be set up or repaired."""


class OverlayError(Exception):
    """A part of the overlay does not work now. The message is shown to users."""

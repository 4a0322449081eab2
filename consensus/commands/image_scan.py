"""The Raft command that stores the results of image vulnerability scans."""

from consensus.commands.base import Command
from consensus.model.image_scan import ImageScan


class RecordImageScan(Command, frozen=True):
    """Store a scan result, unless one from a newer vulnerability database exists.

    The scan's `later` field is filled in when the command is applied.
    """

    scan: ImageScan

"""The install script for new machines: `install.sh` with what it needs of this node."""

from __future__ import annotations

from functools import cache
from importlib.resources import files


def script(server: str = "", join: str = "", ca: str = "") -> str:
    """
    Args:
        server: the address of the node that gives the program; empty if the user names a source.
        join: HOST:PORT of the member that admits new nodes.
        ca: the cluster's CA certificate (PEM), by which the script verifies that node.
    """
    return _template().replace("@SERVER@", server).replace("@JOIN@", join).replace("@CA@", ca)


@cache
def _template() -> str:
    folder = files(__package__)
    return folder.joinpath("install.sh").read_text().replace("@UNPACK@\n", folder.joinpath("unpack.py").read_text())

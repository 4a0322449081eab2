"""Render the install script for new machines: `install.sh`, with this node's settings filled in."""

import re
from collections.abc import Mapping
from functools import cache
from importlib.resources import files


def script(server: str = "", join: str = "", ca: str = "") -> str:
    """Return the install script with its settings filled in.

    Args:
        server: the URL of the node to download Hivemind from. Empty if the user supplies a source.
        join: HOST:PORT of the member that admits new nodes.
        ca: the cluster's CA certificate (PEM), with which the script verifies that node.
    """
    return fill_placeholders(
        _read_script_template(),
        {"'@SERVER@'": quote_shell_word(server), "'@JOIN@'": quote_shell_word(join), "'@CA@'": quote_shell_word(ca)},
    )


def quote_shell_word(text: str) -> str:
    """Quote `text` as one shell word, always using single quotes."""
    return "'" + text.replace("'", "'\\''") + "'"


def fill_placeholders(template: str, values: Mapping[str, str]) -> str:
    """Replace the placeholders in `template` in a single pass, because a value may look like a placeholder."""
    return re.sub("|".join(map(re.escape, values)), lambda found: values[found[0]], template)


@cache
def _read_script_template() -> str:
    folder = files(__package__)
    unpack = folder.joinpath("unpack.py").read_text("utf-8")
    return folder.joinpath("install.sh").read_text("utf-8").replace("@UNPACK@\n", unpack)

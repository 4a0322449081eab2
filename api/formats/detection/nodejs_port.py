"""Finds the hard-coded port of a Node server whose code ignores the PORT variable."""

import re

from api.formats.detection.project_folder import BoundedProjectFolder
from api.formats.detection.recipe import is_safe_copy_path, parse_port

_MAX_WORDS = 50
_PORT_MENTION = re.compile(r"(?:\.listen\(\s*|\bport\s*[=:]\s*)([0-9]{2,5})\b", re.IGNORECASE)
_LISTEN = re.compile(
    r"(?:\.listen\(\s*+(?!\{)|\b(?:listen|serve)\(\s*+\{[^{}]{0,200}?\b(?=port\b)(?:port\s*:\s*+)?)([\w.$]*)"
)
"""Matches a call that starts listening, and captures the first word of the port expression."""
_CONSTANT = re.compile(r"(?<![\w.$])([\w$]++)(?:\s*+:\s*+number)?\s*+=\s*+([0-9]{2,5})\b")
_READS_PORT = re.compile(r"""env\[["'`]PORT|\bPORT\b[^{}]{0,200}\}\s*+=\s*+(?:process\.)?env\b""")
_CLIENT_PORTS = frozenset({25, 465, 587, 1025, 1433, 1883, 3306, 5432, 5672, 6379, 6543, 9092, 9200, 11211, 27017})
"""Well-known ports of mail servers, databases and queues, which the code probably connects to."""


def find_hard_coded_port(folder: BoundedProjectFolder, command: str) -> int | None:
    """Return the first hard-coded port in the source files that `command` names, or None."""
    for name in filter(is_safe_copy_path, command.split()[1:_MAX_WORDS]):
        source = folder.read_for_search(name)
        if "env.PORT" not in source and (found := _find_port_in_source(source)):
            return parse_port(found)
    return None


def _find_port_in_source(source: str) -> str:
    """Return the first port that the code mentions, unless the server clearly listens on another.

    A server that reads PORT works with any number, and its existing domains are routed to the first port.
    """
    mentioned: list[str] = _PORT_MENTION.findall(source)
    if _READS_PORT.search(source):
        return next(iter(mentioned), "")
    constants = dict(reversed(_CONSTANT.findall(source)))
    listened: list[str] = [word if parse_port(word) else constants.get(word, "") for word in _LISTEN.findall(source)]
    if listened and all(listened):
        return mentioned[0] if mentioned and mentioned[0] in listened else listened[0]
    return next((each for each in mentioned if int(each) not in _CLIENT_PORTS), next(iter(mentioned), ""))

"""Print the failure impact report, which shows what stops if a node fails."""

from collections.abc import Mapping
from itertools import groupby
from typing import Any

import click

from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.printing import print_in_output_format


def print_failure_impact(output: str, answer: Mapping[str, Any], *, is_qualified: bool) -> None:
    """Print the impact of each node's failure. With `is_qualified`, names include their namespaces."""
    if output != "table":
        print_in_output_format(output, answer)
        return
    lines = [] if answer["fates"] else ["Nothing stops, because nothing runs there."]
    for node_id, fates in groupby(
        sorted(answer["fates"], key=lambda each: each["node_id"]), lambda each: each["node_id"]
    ):
        lines.append(f"If {node_id} fails:")
        for fate in fates:
            name = f"{fate['namespace']}/{fate['name']}" if is_qualified and fate["name"] else fate["name"]
            lines.append(f"  {fate['outcome']:9} {fate['kind']}{name and f' {name}'}: {fate['message']}")
            if fate["kind"] == "volume":
                lines.append(
                    f"  {'':9} Last backup: {fate['backed_up_at'] or 'none'}; verified:"
                    f" {fate['verified_at'] or 'never'}"
                )
            if fate["remedy"]:
                lines.append(f"  {'':9} Next: {fate['remedy']}")
    click.echo("\n".join(map(escape_control_sequences, lines)))

"""Hooks for schemathesis: they limit generated replicas to what the machine can run, and insert existing names."""

import json
import os
from typing import Any
from zlib import crc32

import schemathesis

MOST_REPLICAS = 2
KNOWN: dict[str, str] = json.loads(os.environ.get("HIVEMIND_SCHEMA_VALUES", "{}"))
"""An existing object for each path variable. It replaces about half of the generated values."""


def _bounded(value: Any) -> Any:
    if isinstance(value, list):
        return [_bounded(item) for item in value]
    if not isinstance(value, dict):
        return value
    bounded = {key: _bounded(item) for key, item in value.items()}
    replicas = bounded.get("replicas")
    if isinstance(replicas, int) and not isinstance(replicas, bool) and replicas > MOST_REPLICAS:
        bounded["replicas"] = replicas % (MOST_REPLICAS + 1)
    return bounded


@schemathesis.hook
def map_body(context: Any, body: Any) -> Any:
    return _bounded(body)


@schemathesis.hook
def before_call(context: Any, case: Any, kwargs: Any) -> None:
    """Remove the parameters `follow` and `wait`, whose responses end late or never.

    This happens at the call, because schemathesis does not apply `map_query` in the coverage phase.
    """
    if isinstance(case.query, dict):
        case.query.pop("follow", None)
        case.query.pop("wait", None)


@schemathesis.hook
def map_path_parameters(context: Any, path_parameters: Any) -> Any:
    for name, value in (path_parameters or {}).items():
        if name in KNOWN and crc32(str(value).encode()) % 2:
            path_parameters[name] = KNOWN[name]
    return path_parameters

"""Implement kubectl's ``-o jsonpath`` and ``-o custom-columns``. Does no I/O.

Paths may use the field names of ``-o json``, or Kubernetes field names such as ``.metadata.name``.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

_BLOCK = re.compile(r"\{([^{}]*)\}")
_STEP = re.compile(
    r"""\.?(?P<name>(?:\\.|[^\\\s.\[\]])+)
    |\[(?P<place>-?\d+|\*)\]
    |\[(?P<quote>['"])(?P<key>.+?)(?P=quote)\]
    |\[\?\(\s*@(?P<path>[^\s=!]+)\s*==\s*(?P<mark>['"]?)(?P<value>[^'"]*?)(?P=mark)\s*\)\]""",
    re.VERBOSE,
)
_ESCAPES = {r"\n": "\n", r"\t": "\t"}
MISSING_FIELD_HINTS = {
    ".data": "`hivemind help secrets` says who can read values",
    ".loadBalancer": "every node listens on the ports of `hivemind port APP`",
    ".nodePort": "`hivemind port APP` lists the ports of the nodes",
}
"""Hints for Kubernetes fields that Hivemind's services and secrets do not have."""
_PHASES = {"running": "Running", "completed": "Succeeded", "failed": "Failed"}


class _PathExpression(NamedTuple):
    """A path expression in a template. It prints the values at `path`, or renders `body` for each of them."""

    path: str
    body: Sequence[_PathExpression | str] | None = None


def render_jsonpath(template: str, data: Any) -> str:
    r"""Render a JSONPath template, such as ``{range .items[*]}{.metadata.name}{"\n"}{end}``, with `data`.

    Raises ValueError for malformed templates and unknown fields.
    """
    texts = _BLOCK.split(template if "{" in template else f"{{{template}}}")
    if any("{" in text or "}" in text for text in texts[::2]):
        raise ValueError(f"expected pairs of braces, got {template!r}")
    return _render_template_parts(_parse_template_parts(enumerate(texts)), data)


def evaluate_custom_columns(columns: str, rows: Sequence[Any]) -> list[dict[str, str]]:
    """Evaluate custom columns such as ``NAME:.metadata.name,IMAGE:.image``. Return each row's cells by header.

    Raises ValueError.
    """
    paths = dict[str, str]()
    for column in columns.split(","):
        header, _, path = column.partition(":")
        if not path:
            raise ValueError(f"expected HEADER:PATH, got {column!r}")
        paths[header] = path.strip("{}")
    return [{header: _join_values(_find_path_values(row, path), ",") for header, path in paths.items()} for row in rows]


def _parse_template_parts(texts: Iterator[tuple[int, str]], *, in_range: bool = False) -> list[_PathExpression | str]:
    """Parse a template from its numbered fragments.

    Even numbers are literal text, and odd numbers were in braces.
    """
    parts: list[_PathExpression | str] = []
    for number, text in texts:
        block = text.strip()
        if number % 2 == 0:
            parts.append(text)
        elif block == "end" and in_range:
            return parts
        elif block.startswith("range "):
            parts.append(_PathExpression(block.removeprefix("range "), _parse_template_parts(texts, in_range=True)))
        elif re.fullmatch(r"""(['"]).*\1""", block):
            parts.append(re.sub(r"\\.", lambda match: _ESCAPES.get(match[0], match[0][1]), block[1:-1]))
        else:
            parts.append(_PathExpression(block))
    if in_range:
        raise ValueError("{range …} needs an {end}")
    return parts


def _render_template_parts(parts: Sequence[_PathExpression | str], data: Any) -> str:
    made = ""
    for part in parts:
        if isinstance(part, str):
            made += part
        elif part.body is None:
            made += _join_values(_find_path_values(data, part.path), " ")
        else:
            made += "".join(_render_template_parts(part.body, item) for item in _find_path_values(data, part.path))
    return made


def _join_values(values: Sequence[Any], separator: str) -> str:
    return separator.join(
        "" if value is None else value if isinstance(value, str) else json.dumps(value) for value in values
    )


def _find_path_values(data: Any, path: str) -> list[Any]:
    """Return the values at `path`. Raises ValueError if `data` has no such field."""
    try:
        return _walk_path(data, path)
    except LookupError:
        pass
    try:
        return _walk_path(convert_to_kubernetes_layout(data), path)
    except LookupError as error:
        step = error.args[0]
        advice = MISSING_FIELD_HINTS.get(step, "`-o json` shows the fields")
        raise ValueError(f"there is no {step!r} for {path!r}; {advice}") from None


def _walk_path(data: Any, path: str) -> list[Any]:
    """Return the values at `path`. Raises LookupError with the first step of the path that matches nothing."""
    values, end = [data], 0
    left = path.strip().removeprefix("$").removeprefix("@")
    while end < len(left) and left != ".":
        step = _STEP.match(left, end)
        if step is None:
            raise ValueError(f"expected a path such as .items[0].metadata.name, got {path!r}")
        end = step.end()
        values = _apply_path_step(values, step)
    return values


def _apply_path_step(values: Sequence[Any], step: re.Match[str]) -> list[Any]:
    """Apply one step of a path to each of `values`, and return the results."""
    if step["place"] == "*" or step["name"] == "*":
        return [item for value in values for item in (value.values() if isinstance(value, Mapping) else value or ())]
    if step["path"]:
        items = [item for value in values for item in value or ()]
        return [item for item in items if _join_values(_walk_path(item, step["path"]), " ") == step["value"]]
    key: Any = int(step["place"]) if step["place"] else step["key"] or re.sub(r"\\(.)", r"\1", step["name"])
    found = list[Any]()
    for value in values:
        if value is None:  # a field that is not set
            found.append(None)
        elif isinstance(value, Mapping if isinstance(key, str) else list):
            try:
                found.append(value[key])
            except LookupError:
                continue
    if values and not found:
        raise LookupError(step[0])
    return found


def convert_to_kubernetes_layout(data: Any) -> Any:
    """Convert an API response to the Kubernetes layout, with only the fields that scripts use most."""
    if not isinstance(data, Mapping):
        return data
    if isinstance(data.get("items"), list):
        return {"items": [convert_to_kubernetes_layout(item) for item in data["items"]]}
    row = {"name": data["id"], **data} if "id" in data else data

    def given(**fields: str) -> dict[str, Any]:
        return {name: row[own] for name, own in fields.items() if own in row}

    metadata = given(name="name", namespace="namespace", labels="labels", creationTimestamp="created_at")
    spec = given(clusterIP="virtual_ip", nodeName="node_id", ports="ports", replicas="replicas")
    status = given(podIP="ip_address", readyReplicas="running_replicas")
    if "image" in row:
        own = row["ports"] if isinstance(row.get("ports"), list) else ()
        numbers = [port["container_port"] for port in own if isinstance(port, Mapping) and "container_port" in port]
        ports = [{"containerPort": number} for number in numbers]
        containers = [{"name": row.get("app", row.get("name")), "image": row["image"], "ports": ports}]
        spec |= {"containers": containers, "template": {"spec": {"containers": containers}}}
    if "address" in row:
        status["addresses"] = [{"type": "InternalIP", "address": row["address"]}]
    if isinstance(row.get("status"), str):
        is_ready = str(row["status"] in ("ready", "running"))
        status |= {
            "phase": _PHASES.get(row["status"], "Pending"),
            "conditions": [{"type": "Ready", "status": is_ready}],
        }
    return {"metadata": metadata, "spec": spec, "status": status}

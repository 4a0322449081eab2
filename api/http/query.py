"""Parses query parameters. Errors name the parameter."""

from collections.abc import Iterable

from api.http.errors import InvalidRequest
from api.http.parameter import Kind, Parameter
from api.http.timestamp_parsing import parse_time

COMMON_GET_PARAMETERS = (
    Parameter("consistent", Kind.BOOLEAN, "first confirm with the leader that this node is up to date"),
    Parameter("wait", Kind.INTEGER, "respond when the node's X-Hivemind-Index exceeds this index, or at the timeout"),
    Parameter("timeout", Kind.DURATION, "the longest time to wait: 30s by default, 10m at most"),
)
"""The query parameters that every GET route accepts."""
_TRUE, _FALSE = ("true", "1", "yes", ""), ("false", "0", "no")


class Query:
    """The query parameters of a request. Raises InvalidRequest if one is given twice."""

    def __init__(self, pairs: Iterable[tuple[str, str]]) -> None:
        self.values: dict[str, str] = {}
        for name, value in pairs:
            if name in self.values:
                raise InvalidRequest(f"parameter {name!r} is given twice")
            self.values[name] = value

    def reject_unknown_parameters(self, known: Iterable[Parameter]) -> None:
        names = {parameter.name for parameter in known}
        for name in self.values:
            if name not in names:
                expected = ", ".join(sorted(names)) or "none"
                raise InvalidRequest(f"unknown parameter {name!r}; there are: {expected}")

    def omit(self, parameters: Iterable[Parameter]) -> Query:
        """Return a copy without `parameters`."""
        names = {parameter.name for parameter in parameters}
        return Query(pair for pair in self.values.items() if pair[0] not in names)

    def pop(self, name: str) -> str | None:
        """Remove the parameter `name` and return its text."""
        return self.values.pop(name, None)

    def text(self, name: str) -> str | None:
        return self.values.get(name)

    def integer(self, name: str, *, least: int = 0, most: int | None = None) -> int | None:
        value = self.values.get(name)
        if value is None:
            return None
        limits = f"at least {least}" if most is None else f"{least} to {most}"
        try:
            number = int(value) if len(value) < 20 else None
        except ValueError:
            number = None
        if number is None or number < least or (most is not None and number > most):
            raise InvalidRequest(f"parameter {name!r}: expected an integer, {limits}, got {value[:40]!r}")
        return number

    def boolean(self, name: str) -> bool:
        value = self.values.get(name)
        if value is None:
            return False
        if value.lower() in _TRUE:
            return True
        if value.lower() in _FALSE:
            return False
        raise InvalidRequest(f"parameter {name!r}: expected true or false, got {value[:40]!r}")

    def time_s(self, name: str) -> float | None:
        value = self.values.get(name)
        if value is None:
            return None
        try:
            return parse_time(value)
        except (ValueError, OverflowError) as error:
            raise InvalidRequest(f"parameter {name!r}: {error}") from None

    def parse_comma_list(self, name: str) -> tuple[str, ...]:
        """Return the words of a comma-separated list; empty if the parameter is missing."""
        value = self.values.get(name)
        return tuple(word.strip() for word in value.split(",") if word.strip()) if value else ()

"""Validates Helm values against the values.schema.json of a chart and its subcharts.

https://helm.sh/docs/topics/charts/#schema-files
"""

import json
from collections.abc import Iterator, Mapping
from typing import Any

from jsonschema import FormatChecker
from jsonschema.exceptions import SchemaError
from jsonschema.validators import validator_for
from referencing.exceptions import Unresolvable

from api.formats.helm.charts.chart_archive import Chart
from api.formats.helm.charts.model import ChartError

_MAX_REPORTED_ERRORS = 10


def validate_values(chart: Chart, values: Mapping[str, Any]) -> None:
    """Validate values against the schemas of a chart and its subcharts. Raises ChartError with up to 10 errors."""
    faults = list(_find_schema_errors(chart, values, ""))
    if faults:
        more = [f"and {len(faults) - _MAX_REPORTED_ERRORS} more"] if len(faults) > _MAX_REPORTED_ERRORS else []
        raise ChartError("; ".join([*faults[:_MAX_REPORTED_ERRORS], *more]))


def _find_schema_errors(chart: Chart, values: Mapping[str, Any], path: str) -> Iterator[str]:
    if chart.schema is not None:
        try:
            schema = _drop_remote_references(json.loads(chart.schema))
            kind = validator_for(schema)
            kind.check_schema(schema)
            for error in kind(schema, format_checker=FormatChecker()).iter_errors(values):
                place = path + ".".join(map(str, error.absolute_path))
                yield f"values: {place.rstrip('.')}: {error.message}" if place else f"values: {error.message}"
        except (ValueError, SchemaError, Unresolvable) as error:
            raise ChartError(f"chart {chart.name}: values.schema.json: {str(error).partition(chr(10))[0]}") from None
    for each in chart.subcharts:
        yield from _find_schema_errors(each, values[each.name], f"{path}{each.name}.")


def _drop_remote_references(schema: Any) -> Any:
    """Return `schema` without references to other documents. They would need the network."""
    if isinstance(schema, dict):
        return {
            key: _drop_remote_references(value)
            for key, value in schema.items()
            if not (key == "$ref" and isinstance(value, str) and not value.startswith("#"))
        }
    return [_drop_remote_references(each) for each in schema] if isinstance(schema, list) else schema

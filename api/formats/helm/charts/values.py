"""Decides which of a Helm chart's subcharts are enabled, and computes the values for each. Pure.

https://helm.sh/docs/chart_template_guide/subcharts_and_globals/ and
https://helm.sh/docs/topics/charts/#chart-dependencies
"""

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from api.formats.helm.charts.chart_archive import Chart, Values
from api.formats.helm.charts.model import ChartError
from api.formats.helm.charts.versions import find_newest_matching

GLOBAL = "global"


def resolve_subcharts_and_values(chart: Chart, given: Mapping[str, Any]) -> tuple[Chart, Values]:
    """Return `chart` with only its enabled subcharts, and the merged values, with each subchart's under its name.

    Raises:
        ChartError: a subchart is missing, or its values are not a mapping.
    """
    listed = {dependency["name"] for dependency in chart.dependencies}
    missing = sorted(listed - {each.name for each in chart.subcharts})
    if missing:
        raise ChartError(f"Chart.yaml lists charts that are missing in charts/: {', '.join(missing)}")
    chart = _drop_disabled_subcharts(
        chart, _merge_with_defaults(chart, given, keep_none=False), _get_nested_mapping(given, "tags")
    )
    chart = _apply_import_values(chart)
    return chart, _merge_with_defaults(chart, given, keep_none=False)


def _drop_disabled_subcharts(chart: Chart, values: Mapping[str, Any], tags: Mapping[str, Any]) -> Chart:
    """Return `chart` without the subcharts that a condition or a tag disables.

    A subchart that has an alias is renamed to it.
    """
    if not chart.dependencies:
        return chart
    tags = {**_get_nested_mapping(values, "tags"), **tags}
    enabled = [each for each in chart.dependencies if _is_dependency_enabled(each, values, tags)]
    disabled = {_get_alias_or_name(each) for each in chart.dependencies if each not in enabled}
    # As in Helm, a subchart whose version does not match the listed one is rendered under its own name.
    subcharts = [
        each
        for each in chart.subcharts
        if each.name not in disabled
        and not any(matches_dependency(dependency, each) for dependency in chart.dependencies)
    ]
    for dependency in enabled:
        found = next((each for each in chart.subcharts if matches_dependency(dependency, each)), None)
        if found is not None:
            subcharts.append(replace(found, metadata={**found.metadata, "name": _get_alias_or_name(dependency)}))
    subcharts = [
        _drop_disabled_subcharts(
            each, _merge_with_defaults(each, _get_nested_mapping(values, each.name), keep_none=False), tags
        )
        for each in subcharts
    ]
    return replace(chart, subcharts=tuple(subcharts))


def _get_alias_or_name(dependency: Mapping[str, Any]) -> str:
    return str(dependency.get("alias") or dependency["name"])


def matches_dependency(dependency: Mapping[str, Any], chart: Chart) -> bool:
    """Return whether `chart` matches the name and version constraint of `dependency`."""
    version = str(dependency.get("version") or "")
    return chart.name == dependency["name"] and (
        not version or find_newest_matching([chart.version], version) is not None
    )


def _is_dependency_enabled(dependency: Mapping[str, Any], values: Mapping[str, Any], tags: Mapping[str, Any]) -> bool:
    """Return whether a dependency is enabled.

    The first condition that resolves to a boolean decides. Otherwise the tags decide, and one true tag is enough.
    """
    for condition in str(dependency.get("condition") or "").split(","):
        value = _look_up_dotted_path(values, condition.strip()) if condition.strip() else None
        if isinstance(value, bool):
            return value
    chosen = [tags[tag] for tag in dependency.get("tags") or () if isinstance(tags.get(tag), bool)]
    return any(chosen) if chosen else True


def _apply_import_values(chart: Chart) -> Chart:
    """Add the values that `chart` imports from its subcharts (`import-values`) to its defaults."""
    chart = replace(chart, subcharts=tuple(map(_apply_import_values, chart.subcharts)))
    if not any(dependency.get("import-values") for dependency in chart.dependencies):
        return chart
    defaults = _merge_with_defaults(chart, {}, keep_none=True)
    imported: Values = {}
    for dependency in chart.dependencies:
        values = _get_nested_mapping(defaults, _get_alias_or_name(dependency))
        for source, target in _list_import_value_paths(dependency):
            found = _look_up_dotted_path(values, source)
            if isinstance(found, Mapping):
                imported = _deep_merge(imported, _nest_under_path(target, dict(found)), keep_none=True)
    return replace(chart, values=_deep_merge(defaults, imported, keep_none=True))


def _list_import_value_paths(dependency: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for each in dependency.get("import-values") or ():
        if isinstance(each, str):
            yield f"exports.{each}", "."
        else:
            yield each["child"], each["parent"]


# -- merging given values over defaults. None removes a default. With `keep_none`, the None is kept for a later merge.


def _merge_with_defaults(chart: Chart, given: Mapping[str, Any], *, keep_none: bool) -> Values:
    """Merge `given` over the defaults of `chart` and its subcharts, passing `global` down to the subcharts."""
    values = dict(given)
    names = {each.name for each in chart.subcharts}
    for key, default in chart.values.items():
        # Keep None for a subchart, since it may remove one of the subchart's own defaults.
        keeps = keep_none or key in names
        if key not in given:
            if default is not None or keep_none:
                values[key] = default if keep_none else _drop_none_values(default)
        elif given[key] is None and not keep_none:
            del values[key]
        elif isinstance(given[key], Mapping) and isinstance(default, Mapping):
            values[key] = _deep_merge(given[key], default if keeps else _drop_none_values(default), keep_none=keeps)
    for each in chart.subcharts:
        own = values.get(each.name, {})
        if not isinstance(own, Mapping):
            raise ChartError(f"values: {each.name}: expected a mapping, the values of the subchart, got {own!r}")
        shared = _inherit_globals(_get_nested_mapping(values, GLOBAL), _get_nested_mapping(own, GLOBAL))
        values[each.name] = _merge_with_defaults(each, {**own, GLOBAL: shared}, keep_none=keep_none)
    return values


def _inherit_globals(above: Mapping[str, Any], own: Mapping[str, Any]) -> Values:
    """Return a subchart's `global` values. The parent chart's values, `above`, take precedence."""
    result = dict(own)
    for key, value in above.items():
        present = own.get(key)
        if isinstance(value, Mapping) and isinstance(present, Mapping):
            result[key] = _deep_merge(value, present, keep_none=True)
        elif key not in own or isinstance(value, Mapping) is isinstance(present, Mapping):
            result[key] = value
    return result


def _deep_merge(above: Mapping[str, Any], below: Mapping[str, Any], *, keep_none: bool) -> Values:
    """Merge two mappings recursively. The values in `above` take precedence."""
    result = dict(above)
    for key, value in below.items():
        if key not in above:
            result[key] = value
        elif above[key] is None and value is not None and not keep_none:
            del result[key]
        elif isinstance(above[key], Mapping) and isinstance(value, Mapping):
            result[key] = _deep_merge(above[key], value, keep_none=keep_none)
    return result


def _drop_none_values(value: Any) -> Any:
    if not isinstance(value, Mapping):
        return value
    return {key: _drop_none_values(item) for key, item in value.items() if item is not None}


def _get_nested_mapping(values: Mapping[str, Any], name: str) -> Values:
    value = values.get(name)
    return dict(value) if isinstance(value, Mapping) else {}


def _look_up_dotted_path(values: Mapping[str, Any], path: str) -> Any:
    found: Any = values
    for name in path.split("."):
        if not isinstance(found, Mapping):
            return None
        found = found.get(name)
    return found


def _nest_under_path(path: str, values: Values) -> Values:
    for name in reversed([part for part in path.split(".") if part]):
        values = {name: values}
    return values

"""Tests Helm's `lookup` template function, which charts use to keep generated passwords.

https://helm.sh/docs/chart_template_guide/functions_and_pipelines/#using-the-lookup-function
"""

from typing import Any

import pytest

from api.formats.helm.charts.lookup_function import make_lookup

SECRET = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}}
PASSWORD = {"password": "cHc="}


@pytest.mark.parametrize(
    "fields",
    [
        {"data": PASSWORD},
        {"stringData": {"password": "pw"}},
        {"data": {"password": "b2xk"}, "stringData": {"password": "pw"}},
    ],
)
def test_lookup_returns_secret_values_in_the_data_field(fields: dict[str, Any]) -> None:
    """Kubernetes stores `stringData` there."""
    found = make_lookup([{**SECRET, **fields}])("v1", "Secret", "default", "db")
    assert (found["data"], "stringData" in found) == (PASSWORD, False)


def test_a_lookup_without_a_name_returns_all_objects_of_the_kind() -> None:
    lookup = make_lookup([SECRET, {**SECRET, "kind": "ConfigMap"}])
    assert [each["metadata"]["name"] for each in lookup("v1", "Secret", "", "")["items"]] == ["db"]
    assert lookup("v1", "Secret", "", "other") == lookup("v1", "Pod", "", "") == {}

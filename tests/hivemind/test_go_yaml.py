"""Tests that YAML is parsed and written as in Helm.

Expected values come from `helm template` with `fromYaml` and `toYaml`.
"""

from typing import Any

import pytest

from api.formats import go_yaml


@pytest.mark.parametrize(
    ("text", "value"),
    [
        *((text, True) for text in ("y", "on", "TRUE", "Yes")),
        *((text, False) for text in ("n", "Off", "false")),
        *((text, text) for text in ("22:22", "2020-01-02", "2020-01-02T03:04:05Z", "1e", "0o8", "=", "1.2.3")),
        *((text, None) for text in ("~", "null", "")),
        *(("0755", 493), ("0o17", 15), ("0x1F", 31), ("0b11", 3), ("1_000", 1000), ("1e3", 1000), ("08", 8)),
        *((".5", 0.5), ("1.", 1), ("{1: a, true: b, y: c}", {"1": "a", "true": "c"})),
        ("{a: &a {b: 1}, c: {<<: *a, d: 2}}", {"a": {"b": 1}, "c": {"b": 1, "d": 2}}),
    ],
)
def test_scalars_are_parsed_like_go_yaml(text: str, value: Any) -> None:
    read = go_yaml.load(text)
    assert (read, type(read)) == (value, type(value))


def test_ambiguous_strings_get_double_quotes() -> None:
    texts = ["2020-01-01", "22:22", "true", "y", "0755", "", "1.2.3", "a: b", "x\ny", "é"]
    expected = """- "2020-01-01"\n- "22:22"\n- "true"\n- "y"\n- "0755"\n- ""\n- 1.2.3\n- 'a: b'\n- |-\n  x\n  y\n- é"""
    assert go_yaml.dump(texts) == expected
    assert go_yaml.load(go_yaml.dump(texts)) == texts

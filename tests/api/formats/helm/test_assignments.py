"""Tests the parsing of `--set` and related flags against the results of Helm 4.2."""

from typing import Any

import pytest

from api.formats.helm.charts.set_flags import AssignmentKind, apply_set_assignments


@pytest.mark.parametrize(
    ("kind", "texts", "values"),
    [
        ("typed", ["a=True,b=null,c=+5,d=00"], '{"a":true,"b":null,"c":5,"d":"00"}'),
        ("typed", ["e=1.5,f=x=y,g="], '{"e":"1.5","f":"x=y","g":""}'),
        ("typed", ["a=99999999999999999999,b=-5"], '{"a":"99999999999999999999","b":-5}'),
        ("typed", ["a={1,x},b=2", "c={}"], '{"a":[1,"x"],"b":2,"c":[""]}'),
        ("typed", ["d={1,,2}", r"e={x\,y}"], '{"d":[1,"",2],"e":["x,y"]}'),
        ("typed", ["a[0]=1,a[2]=x", "b[0].c=1,b[0].d=2"], '{"a":[1,null,"x"],"b":[{"c":1,"d":2}]}'),
        ("typed", ["a[0][1]=5", "b[0]={1,2}"], '{"a":[[null,5]],"b":[[1,2]]}'),
        ("typed", [r"a\.b=x\,y,c.d=1", "c.e=2"], '{"a.b":"x,y","c":{"d":1,"e":2}}'),
        ("typed", [r"a=C:\dir", "b=[1]"], '{"a":"C:dir","b":"[1]"}'),
        ("text", ["a=1,b=true", "c={1,2}"], '{"a":"1","b":"true","c":["1","2"]}'),
        ("json", ['a=[1,2],b={"x":null}', '{"b":{"y":1}}', "c="], '{"a":[1,2],"b":{"x":null,"y":1},"c":null}'),
        ("literal", [r"a=x,y=1\n", "b.c={1}"], '{"a":"x,y=1\\\\n","b":{"c":"{1}"}}'),
        ("file", ["a=one,b=two"], '{"a":"text of one","b":"text of two"}'),
    ],
)  # fmt: skip
def test_set_assignments_build_the_expected_values(kind: AssignmentKind, texts: list[str], values: str) -> None:
    import json

    made: dict[str, Any] = {}
    for text in texts:
        apply_set_assignments(made, text, kind, read=lambda name: f"text of {name}")
    assert made == json.loads(values)


@pytest.mark.parametrize(
    ("kind", "text", "message"),
    [
        ("typed", "a", "KEY=VALUE"),
        ("typed", "=1", "KEY=VALUE"),
        ("typed", "a..b=1", "KEY=VALUE"),
        ("typed", "a=1,a.b=2", "a mapping at a, which is 1"),
        ("typed", "a[x]=1", "a number up to 65536 in brackets"),
        ("typed", "a[70000]=1", "a number up to 65536 in brackets"),
        ("typed", "a[0]x=1", "= after the brackets"),
        ("typed", "a={x", "} at the end of the list"),
        ("json", "a=x", "JSON after ="),
        ("json", "{x", "JSON"),
    ],
)
def test_errors_say_what_was_expected(kind: AssignmentKind, text: str, message: str) -> None:
    with pytest.raises(ValueError, match=f"expected {message.replace('=', '[=]')}"):
        apply_set_assignments({}, text, kind)

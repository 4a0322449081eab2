"""Tests which variable references of a compose project resolve to an added database's URL."""

import json

import pytest

from api.compose_syntax.env_file import parse_standalone_env_file
from api.compose_syntax.interpolation import interpolate
from api.formats.compose.loader.loading import load
from consensus.model.database_connections import make_url
from consensus.model.database_variables import expand_variable_references, map_database_variables

VARIABLES = map_database_variables({"main-db": ("postgres", "DATABASE_URL")})
URL = make_url("main-db", "postgres")


@pytest.mark.parametrize("own", [{}, {"DATABASE_URL": "own"}])
@pytest.mark.parametrize("form", ["", "?why", ":?why", "-other", ":-other", "+other", ":+other"])
def test_the_url_fills_only_references_without_a_value_and_a_default(form, own):
    text = f"${{DATABASE_URL{form}}}"
    expected = URL if not own and "other" not in form else interpolate(text, own)
    assert interpolate(text, VARIABLES | own) == expected


def test_a_variable_provided_by_two_databases_is_undefined():
    variables = map_database_variables({"a": ("postgres", "DATABASE_URL"), "b": ("mariadb", "DATABASE_URL")})
    assert interpolate("$DATABASE_URL|$HIVEMIND_DB_B_PORT", variables) == "|3306"


def test_fields_that_cannot_hide_the_password_stay_empty(tmp_path):
    web = {
        "build": {"args": {"DATABASE_URL": "$DATABASE_URL"}},
        "command": ["run", "$DATABASE_URL"],
        "environment": {"HOST": "$HIVEMIND_DB_MAIN_DB_HOST", "DATABASE_URL": None},
        "env_file": ".env",
    }
    (tmp_path / ".env").write_text("ALIAS=${DATABASE_URL}\n")
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    found = load([tmp_path / "compose.yaml"], name="shop", stack_variables=VARIABLES).document["services"]["web"]
    assert (found["build"]["args"], found["command"]) == ({"DATABASE_URL": ""}, ["run", URL])
    assert found["environment"] == {"ALIAS": URL, "HOST": "main-db"}


def test_pasted_values_keep_their_references_for_the_cluster():
    text = "A=${DATABASE_URL}?$$x\nB='${DATABASE_URL}'\nC=$A/\nDATABASE_URL=own\nD=$DATABASE_URL\n"
    values, warnings, templates = parse_standalone_env_file(text, ["DATABASE_URL"])
    assert (warnings, templates, values["B"], values["D"]) == ([], ["A", "C"], "${DATABASE_URL}", "own")
    assert [expand_variable_references(values[name], VARIABLES) for name in templates] == [f"{URL}?$x", f"{URL}?$x/"]

"""Tests that decisions.toml has a permission decision for every command, table, stored-value reader and destination."""

import re
import tomllib
from functools import cache
from pathlib import Path
from typing import Any, get_args

import pytest

from api.admission.host_access.admission import CHECKS
from consensus import commands
from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
from consensus.model.setting import SECTIONS
from consensus.queries.security.sensitive_destinations import FIELDS
from consensus.store.tables import TABLES, find_command_table
from tests.api.crud_resources import CLUSTER_RESOURCES
from tests.api.test_host_fields import find_nested_structs

ROOT = Path(__file__).parents[3]
OPENS = re.compile(
    r"(values|secrets)\.open\b|\.config_versions\b|\b(load_(files|decrypted_values|variables|record|revision|repositor\w+)|open_secret|list_existing_contents)\(|SecretReader"
)
NAMES_DATA = re.compile(r"(^|_)secrets?$|^secret_variables$|^configs$|^basic_auth$|^acme_ca$")
NAMES_PLACE = re.compile(
    r"(^|_)(url|endpoints?|servers?|host|bucket|issuer|to|topic|chat_id|directory|hook|resolvers)$"
)


@cache
def read_decisions() -> dict[str, Any]:
    return tomllib.loads(Path(__file__).with_name("decisions.toml").read_text())


@cache
def read_sources(*folders: str) -> dict[str, str]:
    return {str(path.relative_to(ROOT)): path.read_text() for each in folders for path in (ROOT / each).rglob("*.py")}


def list_decided(section: str) -> set[str]:
    return {name for names in read_decisions()[section].values() for name in names.split()}


def list_of_inputs(key: str) -> set[str]:
    return {name for each in read_decisions()["inputs"].values() for name in each.get(key, "").split()}


def list_fields(pattern: re.Pattern[str]) -> set[str]:
    kinds = find_nested_structs(*(table.row for table in TABLES.values()), *SECTIONS.values())
    return {f"{kind.__name__}.{field}" for kind in kinds for field in kind.__struct_fields__ if pattern.search(field)}


def assert_all_decided(found: set[str], decided: set[str]) -> None:
    assert found == decided, f"decisions.toml lacks {sorted(found - decided)}; obsolete: {sorted(decided - found)}"


@pytest.mark.slow
def test_every_command_that_the_api_names_has_a_decision() -> None:
    words = set(re.findall(r"\w+", "".join(read_sources("api").values())))
    scoped = set(re.findall(r"commands\.(\w+)", (ROOT / "consensus/queries/namespace_authorization.py").read_text()))
    unchecked = [kind for kind in get_args(commands.AnyCommand) if kind.__name__ in words and kind not in CHECKS]
    generic = (kind for kind in unchecked if issubclass(kind, CreateRow | UpdateRow | DeleteRow))
    tables = {kind.__name__: find_command_table(kind) for kind in generic}
    scoped |= {name for name, table in tables.items() if table.namespaced}
    derived = {name for name, table in tables.items() if table.name in CLUSTER_RESOURCES} - scoped
    names = {kind.__name__ for kind in unchecked} - derived
    assert_all_decided(names & scoped, list_decided("namespaced-commands"))
    assert_all_decided(names - scoped, list_decided("cluster-commands"))


def test_every_table_has_a_decision() -> None:
    assert_all_decided(
        TABLES.keys() - CLUSTER_RESOURCES.keys(), list_of_inputs("tables") | list_decided("other-tables")
    )


def test_every_module_that_reads_a_stored_value_has_a_decision() -> None:
    found = {path for path, text in read_sources("api", "hivemind", "runtime").items() if OPENS.search(text)}
    assert_all_decided(found, list_of_inputs("readers") | list_decided("other-readers"))


def test_every_field_that_names_a_secret_or_config_file_has_a_decision() -> None:
    assert_all_decided(list_fields(NAMES_DATA), list_of_inputs("fields"))


def test_every_destination_has_a_responsible_user() -> None:
    tracked = {f"{kind.__name__}.{field}" for kind, fields in FIELDS.items() for field in fields}
    assert tracked <= list_fields(re.compile(""))
    assert_all_decided(list_fields(NAMES_PLACE) - tracked, list_decided("other-destinations"))


def test_every_stored_input_lists_its_operations_its_writers_and_a_test() -> None:
    tests = "".join(read_sources("tests/api", "tests/sim/deploys", "tests/sim/cluster").values())
    for name, each in read_decisions()["inputs"].items():
        assert {"read_by", "written_by"} <= each.keys(), name
        assert "limitation" in each or f"def {each['test']}(" in tests or f'"{each["test"]}": (' in tests, name

"""The checklists of extending.md for a resource type and a field lead to working code that passes the checks."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from consensus.log.feature_levels import LEVEL
from tests.hivemind.manual.checklists import apply_section, list_blocks
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.shell import ROOT, typed

EXHAUSTIVE_TESTS = (
    "tests/api/events/test_payload_schemas.py::test_every_event_type_is_described",
    "tests/api/permissions/test_decisions.py",
    "tests/api/test_earlier_owners.py::test_every_table_is_classified",
    "tests/api/test_host_fields.py::test_every_field_has_a_decision",
    "tests/api/test_host_fields.py::test_every_field_of_a_request_has_a_decision",
    "tests/api/test_marked_secrets.py::test_every_text_field_of_a_request_is_tested_or_listed_as_public",
    "tests/api/test_numbers.py::test_every_number_has_a_rule_or_is_harmless",
    "tests/consensus/test_entry_fields.py",
    "tests/dashboard/test_references.py::test_all_permissions_can_be_chosen",
    "tests/sim/cluster/test_every_field.py::test_the_patches_have_every_field",
    "tests/tidy/test_clients.py::test_the_generated_files_are_current",
    "tests/tidy/test_maps.py",
    "tests/tidy/test_parity.py::test_the_details_of_an_app_have_every_field_of_its_spec",
)
"""The cheap tests that compare a list with all modules, tables, commands, routes or fields."""
EXAMPLE_TEST = """\
from tests.api.populated_world import PopulatedWorld


async def test_the_examples_work():
    world = await PopulatedWorld.create()
    await world.send("PUT", "/contacts/demo", {"address": "ada@example.com"})
    assert (await world.send("GET", "/contacts/demo"))["address"] == "ada@example.com"
    await world.send("DELETE", "/contacts/demo")
    await world.send("POST", "/deploy", {"name": "asked", "image": "web:1", "contact_email": "ada@example.com"})
    assert (await world.send("GET", "/apps/asked"))["contact_email"] == "ada@example.com"
"""


def test_the_examples_have_the_current_feature_level() -> None:
    text = pages(["extending"])[0].read_text()
    assert f'kind="contact", level={LEVEL})' in text, "update the level in extending.md"
    assert f'"contact_email"): {LEVEL},' in text, "update the level in extending.md"


@pytest.mark.soak
def test_a_resource_type_and_a_field_can_be_added(tmp_path: Path) -> None:
    """Both in one copy, since starting Python takes most of the time. Type checks would take minutes."""
    clone, page = tmp_path / "clone", tmp_path / "extending.md"
    # With the compiled modules, which stay valid because the copies keep their times.
    shutil.copytree(ROOT, clone, ignore=shutil.ignore_patterns(".*", "node_modules", "dist"))
    (clone / ".venv").symlink_to(sys.prefix)
    page.write_text(rename_examples(pages(["extending"])[0].read_text()))
    apply_section(page, "Add a resource type", clone)
    apply_section(page, "Add a field to a spec", clone)
    (clone / "tests/api/test_examples.py").write_text(rename_examples(EXAMPLE_TEST))
    commands = [command for _, text, _ in list_blocks(page, "Regenerate and check") for command, _ in typed(text)]
    tests = ".venv/bin/python -m pytest --tier full --tb=short tests/api/test_examples.py " + " ".join(EXHAUSTIVE_TESTS)
    variables = os.environ | {"PYTHONPATH": str(clone)}
    for command in (*commands, tests):
        done = subprocess.run(["bash", "-c", command], cwd=clone, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, (
            f"update extending.md, after which this fails: {command}\n{done.stdout}{done.stderr}"
        )
    assert "hivemind sponsor create" in (clone / "hivemind/docs/reference/command-reference.md").read_text()
    assert "async def create_sponsor(" in (clone / "hivemind/client/_async/sponsors.py").read_text()


def rename_examples(text: str) -> str:
    """Choose other names than the page, so that this test also passes for a reader who has kept them."""
    return text.replace("contact", "sponsor").replace("Contact", "Sponsor").replace("CONTACT", "SPONSOR")

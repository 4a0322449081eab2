"""Which real tests a CI run has: the guarantees, one rotation, and the files that recent changes affect."""

import os
import random
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.changes import TOPICS, list_affected, list_changes
from tests.support.durations import Duration, write_record
from tests.support.rotation import (
    AFFECTED_BUDGET_S,
    BY_DATE,
    ROTATION_BUDGET_S,
    choose_affected,
    describe,
    plan_rotations,
    read_real_files,
    select,
)

ROOT = Path(__file__).parents[2]
PLAIN = "import pytest\ndef test_other(): pass\n"
GUARANTEE = f"{PLAIN}@pytest.mark.guarantee\ndef test_guarantee(): pass\n"


def commit(root: Path, time: str, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false"]
    environment = os.environ | {"GIT_COMMITTER_DATE": f"{time}:00Z"}
    for arguments in (["init"], ["add", "."], ["commit", "--allow-empty", "-m", "change"]):
        subprocess.run([*git, *arguments], cwd=root, env=environment, check=True, capture_output=True)


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Four real files, of which each fills a rotation, and any one fits into the budget for changes."""
    files = {f"tests/e2e/test_{name}.py": PLAIN for name in ("a", "b", "postgres")} | {"tests/e2e/test_z.py": GUARANTEE}
    commit(tmp_path, "2027-01-01T10:00", files)
    cpu_s = max(ROTATION_BUDGET_S, AFFECTED_BUDGET_S) / 2 + 1
    write_record(tmp_path, {"real": dict.fromkeys(files, Duration(1, cpu_s))})
    commit(tmp_path, "2027-01-01T11:00", {})
    commit(tmp_path, "2027-01-03T10:00", {})
    return tmp_path


@pytest.mark.parametrize("seed", range(5))
def test_each_file_is_in_one_rotation_and_each_rotation_within_its_budget(seed: int) -> None:
    rng = random.Random(seed)
    costs = {f"test_{number}.py": min(rng.expovariate(1 / 20), ROTATION_BUDGET_S) for number in range(300)}
    rotations = plan_rotations(costs)
    assert [file for rotation in rotations for file in rotation] == sorted(costs)
    assert max(sum(costs[file] for file in rotation) for rotation in rotations) <= ROTATION_BUDGET_S
    assert len(rotations) < 1.3 * sum(costs.values()) / ROTATION_BUDGET_S


def test_a_file_that_exceeds_the_rest_of_the_budget_does_not_block_later_ones() -> None:
    costs = {"a": AFFECTED_BUDGET_S - 10, "b": 11, "c": 10, "d": 1}
    assert choose_affected("abcd", costs) == ["a", "c"]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        (["README.md"], []),
        (["runtime/databases/wal/segments.py"], ["tests/e2e/test_postgres.py"]),
        (["runtime/proxy/driver.py"], ["tests/runtime/proxy/test_driver.py"]),
        (["tests/e2e/site.py"], ["tests/e2e/test_site.py"]),
        (["tests/e2e/conftest.py"], ["tests/e2e/test_postgres.py", "tests/e2e/test_site.py"]),
        (
            ["runtime/databases/a.py", "tests/e2e/test_site.py"],
            ["tests/e2e/test_site.py", "tests/e2e/test_postgres.py"],
        ),
    ],
)
def test_a_change_affects_its_topic_its_mirrored_folder_and_its_importers(
    changes: list[str], expected: list[str]
) -> None:
    texts = {
        "tests/e2e/test_postgres.py": "",
        "tests/e2e/test_site.py": "from tests.e2e.site import Site\n",
        "tests/runtime/proxy/test_driver.py": "",
    }
    assert list_affected(changes, texts) == expected


def test_each_topic_names_a_folder_and_real_tests() -> None:
    files = read_real_files(ROOT)
    assert [folder for folder in TOPICS if not (ROOT / folder).is_dir()] == []
    parts = " ".join(TOPICS.values()).split()
    assert [part for part in parts if not any(part in file for file in files)] == []


@pytest.mark.slow
def test_changes_are_uncommitted_or_of_the_day_before_the_last_commit(project: Path) -> None:
    commit(project, "2027-01-03T11:00", {"old": ""})
    commit(project, "2027-01-03T13:00", {"recent": ""})
    commit(project, "2027-01-04T12:00", {"last": ""})
    (project / "tests/e2e/test_a.py").write_text("")
    (project / "new").touch()
    assert list_changes(project) == ["new", "tests/e2e/test_a.py", "last", "recent"]


@pytest.mark.slow
def test_successive_days_cover_all_rotations_and_one_day_has_one(project: Path) -> None:
    rotations = []
    for day in range(4, 8):
        commit(project, f"2027-01-0{day}T00:00", {})
        morning = select(project, BY_DATE)
        commit(project, f"2027-01-0{day}T23:59", {})
        assert select(project, BY_DATE) == morning == select(project, str(morning.number))
        rotations += morning.rotation
    assert sorted(rotations) == sorted(read_real_files(project))


@pytest.mark.slow
def test_a_run_has_the_selection_and_names_all_other_files(project: Path) -> None:
    new = {"tests/api/test_new.py": "import pytest\n@pytest.mark.needs('sh')\ndef test_other(): pass\n"}
    commit(project, "2027-01-03T11:00", {"runtime/databases/a.py": "", "tests/e2e/test_b.py": f"{PLAIN}\n", **new})
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", f"--rootdir={project}", str(project)]
    options = ["--tier=real", "--rotation=1", "--collect-only", "-q", "-o", "markers=guarantee\nneeds"]
    done = subprocess.run([*command, *options], cwd=ROOT, capture_output=True, text=True)
    collected = re.findall(r"/test_(\w+)\.py::test_(\w+)", done.stdout)
    assert collected == [("new", "other"), ("a", "other"), ("b", "other"), ("z", "guarantee")], (
        done.stdout + done.stderr
    )
    _, postponed_heading, postponed, _, others = describe(select(project, "1"))
    assert postponed_heading.startswith("Left out although affected")
    assert (postponed, others) == ("  tests/e2e: postgres", "  tests/e2e: z")


@pytest.mark.slow
@pytest.mark.parametrize("choice", ["0", "5", "today"])
def test_an_unknown_rotation_is_refused(project: Path, choice: str) -> None:
    with pytest.raises(pytest.UsageError, match="--rotation: expected a number from 1 to 4"):
        select(project, choice)

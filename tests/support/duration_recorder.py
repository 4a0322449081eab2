"""Updates tests/durations.json from the measurements in a folder.

    HIVEMIND_TEST_DURATIONS=FOLDER .ci/run
    .venv/bin/python -m tests.support.duration_recorder FOLDER

With --check, it changes nothing, and fails if the folder has real tests of a file that the record lacks.
"""

import argparse
import sys
from pathlib import Path

import msgspec

from scripts.gate.steps import RESULT_FILE, Result
from tests.support.durations import RECORD, STEPS, Duration, Record, read_record, write_record
from tests.support.measurements import VARIABLE, read_measurements
from tests.support.tiers import TIERS, get_file


def sum_up_files(folder: Path) -> Record:
    """Return the durations of the measured files, by tier. A file with a failed test is left out, because that test
    may have ended early, or waited for its timeout."""
    measurements = [each for each in read_measurements(folder) if each.tier in TIERS["full"]]
    failed = {get_file(each.test) for each in measurements if not each.passed}
    record: Record = {}
    for each in measurements:
        if (file := get_file(each.test)) not in failed:
            files = record.setdefault(each.tier, {})
            files[file] = files.get(file, Duration()) + each.duration
    return record


def read_steps(folder: Path) -> dict[str, Duration]:
    """Return the newest duration of each step that has passed, without the CPU time of its tests."""
    steps = {}
    for path in sorted(folder.rglob(RESULT_FILE)):
        result = msgspec.json.decode(path.read_bytes(), type=Result)
        if result.outcome == "passed" and result.cpu_s is not None:
            tests_s = sum(each.duration.cpu_s for each in read_measurements(path.parent))
            steps[result.name] = Duration(result.elapsed_s, result.cpu_s - tests_s)
    return steps


def update_record(root: Path, folder: Path) -> int:
    """Store the newest measurement of each file and step, drop deleted files, and return how many were measured."""
    record, measured = read_record(root), sum_up_files(folder) | {STEPS: read_steps(folder)}
    for tier, durations in measured.items():
        record.setdefault(tier, {}).update(durations)
    count = len(set().union(*measured.values()))
    if count:
        write_record(root, record)
    return count


def list_unrecorded(root: Path, folder: Path) -> list[str]:
    """Return the files whose real tests ran, and are missing in the record."""
    record, measured = read_record(root), sum_up_files(folder)
    missing = set()
    for tier in TIERS["real"]:
        for file, duration in measured.get(tier, {}).items():
            if duration.cpu_s > 0 and record.get(tier, {}).get(file, Duration()).cpu_s == 0:
                missing.add(file)
    return sorted(missing)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--check", action="store_true")
    options, root = parser.parse_args(), Path(__file__).parents[2]
    if options.check:
        if missing := list_unrecorded(root, options.folder):
            command = f".venv/bin/python -m tests.support.duration_recorder {options.folder}"
            sys.exit(
                "\n".join([f"{RECORD} lacks real tests of:", *missing, f"Run this, and commit the result: {command}"])
            )
    elif count := update_record(root, options.folder):
        print(f"recorded {count} files and steps")
    else:
        sys.exit(f"{options.folder} has no measurements: run the tests with {VARIABLE} set to it")


if __name__ == "__main__":
    main()

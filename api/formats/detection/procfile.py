"""Parses a Heroku-style Procfile, whose lines are ``NAME: COMMAND``."""

import re

from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError

WEB, RELEASE = "web", "release"
_LINE = re.compile(r"([A-Za-z0-9][A-Za-z0-9_-]{0,62})\s*:\s*(\S.*)")
_MAX_PROCESSES = 50


def read_procfile(folder: BoundedProjectFolder) -> dict[str, str]:
    """Return the Procfile's commands, keyed by service name, or {} if it is missing. Raises DetectionError."""
    processes = {}
    for number, line in enumerate(map(str.strip, folder.read_text("Procfile").split("\n")), start=1):
        if not line or line.startswith("#"):
            continue
        if (found := _LINE.fullmatch(line)) is None:
            raise DetectionError(f"Procfile: line {number}: expected NAME: COMMAND, such as `web: npm start`")
        processes[found[1].lower().replace("_", "-")] = found[2]
    if len(processes) > _MAX_PROCESSES:
        raise DetectionError(f"Procfile: expected at most {_MAX_PROCESSES} processes")
    return processes


def warn_about_missing_web_process(processes: dict[str, str], start: str) -> list[str]:
    """Return a warning if the project has a server (the command `start`) that the Procfile does not run."""
    runs_it = any(each == start or re.fullmatch(r"\w+( run)? start", each) for each in processes.values())
    if not start or runs_it or not has_only_workers(processes):
        return []
    return [f"the Procfile has no `web` line, so no web server runs; to run one, add `web: {start[:200]}`"]


def has_only_workers(processes: dict[str, str]) -> bool:
    """Return whether the Procfile names long-running processes, but no web process."""
    return WEB not in processes and bool(processes.keys() - {RELEASE})

"""Pipeline triggers: the pushes, tags and schedules that start a run automatically."""

from collections.abc import Collection, Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.cron_schedule import schedule_problems
from consensus.model.path_patterns import PathPatterns, PatternError

Patterns = Annotated[list[Annotated[str, Meta(min_length=1, max_length=1024)]], Meta(max_length=100)]


class PipelineTriggers(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The events that start a pipeline run.

    The last matching pattern wins. A pattern that starts with ``!`` excludes its matches.

    Attributes:
        paths: file patterns, such as ``src/**`` or ``!**/*.md``. Pushes that change no matching file are ignored.
        tags: tag patterns, such as ``v*``. If set, the pipeline builds new tags and ignores pushes to its branch.
        schedule: a five-field cron expression, or @hourly, @daily, @weekly, @monthly or @yearly; none by default.
        time_zone: the IANA name of the schedule's time zone.
    """

    paths: Patterns = field(default_factory=list)
    tags: Patterns = field(default_factory=list)
    schedule: Annotated[str, Meta(min_length=1, max_length=200)] | None = None
    time_zone: Annotated[str, Meta(min_length=1, max_length=64)] = "UTC"

    def problems(self) -> Iterator[tuple[str, str]]:
        for name, lines in (("paths", self.paths), ("tags", self.tags)):
            try:
                PathPatterns(lines)
            except PatternError as error:
                yield name, str(error)
            if lines and all(line.lstrip().startswith(("!", "#")) for line in lines):
                yield name, f"expected a pattern without `!`, too: {lines[0]!r} alone matches nothing"
        if self.paths and self.tags:
            yield "paths", "expected none with tags: a new tag has no changed files"

        if self.schedule is not None:
            yield from schedule_problems(self.schedule, self.time_zone)
        elif self.time_zone != "UTC":
            yield "time_zone", "expected schedule, too"

    def matches_tag(self, tag: str) -> bool:
        return PathPatterns(self.tags).match(tag)

    def matches_changes(self, paths: Collection[str]) -> bool:
        """Return whether a push that changes `paths` starts a run. This can be slow for thousands of files."""
        if not self.paths:
            return True
        patterns = PathPatterns(self.paths)
        return any(map(patterns.match, paths))

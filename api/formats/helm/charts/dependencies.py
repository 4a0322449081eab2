"""Fetches the subcharts that a Helm chart lists as dependencies but does not contain.

https://helm.sh/docs/topics/charts/#managing-dependencies-with-the-dependencies-field
"""

import io
import tarfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from itertools import islice
from typing import Any

import trio

from api.formats.helm.charts.chart_archive import MAX_BYTES, Chart, parse_yaml, read_archive
from api.formats.helm.charts.model import ChartError, ChartRepository, RepositoryResolver
from api.formats.helm.charts.values import matches_dependency
from api.formats.helm.charts.versions import find_newest_matching

Fetch = Callable[[ChartRepository, str, str], Awaitable[bytes]]
MAX_FETCHED = 200


async def add_missing_subcharts(archive: bytes, repository_at: RepositoryResolver, fetch: Fetch) -> bytes:
    """Return the chart archive with its missing subcharts added.

    These are listed in Chart.yaml but absent from `charts/`.
    """
    chart = await trio.to_thread.run_sync(read_archive, archive)
    fetched: dict[str, bytes] = {}
    wanted = await trio.to_thread.run_sync(lambda: list(islice(list_missing_dependencies(chart), MAX_FETCHED + 1)))
    if len(wanted) > MAX_FETCHED:
        raise ChartError(f"Chart.yaml: more than the limit of {MAX_FETCHED} dependencies are missing in charts/")
    for dependency in wanted:
        name, version = dependency["name"], find_locked_version(chart, dependency)
        place = str(dependency.get("repository") or "")
        repository = None if place.startswith("file:") else repository_at(place)
        if repository is None:
            raise ChartError(_describe_missing_subchart(name, place))
        fetched[f"{name}-{version.strip('^~>=< ') or 'newest'}"] = await fetch(repository, name, version)
        if sum(map(len, fetched.values())) > MAX_BYTES:
            raise ChartError(f"the chart's dependencies have more than the limit of {MAX_BYTES >> 20} MiB")
    return await trio.to_thread.run_sync(_add_subcharts_to_archive, archive, fetched) if fetched else archive


def list_missing_dependencies(chart: Chart) -> Iterator[Mapping[str, Any]]:
    """Yield the listed dependencies that are not in ``charts/``, each version once."""
    listed = {(each["name"], str(each.get("version") or "")): each for each in chart.dependencies}
    names = Counter(name for name, _ in listed)
    for (name, _), dependency in listed.items():
        # As in Helm, a subchart's version need not match the listed one, unless several versions are listed.
        several = names[name] > 1
        if not any(matches_dependency(dependency, each) if several else each.name == name for each in chart.subcharts):
            yield dependency


def _describe_missing_subchart(name: str, place: str) -> str:
    listed = f"Chart.yaml lists the chart {name!r}, which is missing in charts/"
    if place.startswith(("@", "alias:")):
        repository = place.removeprefix("@").removeprefix("alias:")
        return f"{listed}; its repository is unknown: `hivemind helm repo add {repository} URL`"
    if place.startswith("file:"):
        return f"{listed}, and there is no chart at {place}"
    return f"{listed}, and has no `repository` for it; put the chart into charts/"


def find_locked_version(chart: Chart, dependency: Mapping[str, Any]) -> str:
    """Return the version in Chart.lock, if it still meets the constraint of Chart.yaml; else the constraint."""
    constraint = str(dependency.get("version") or "")
    for file in ("Chart.lock", "requirements.lock"):
        locked = (parse_yaml(chart.files[file], file) or {}).get("dependencies") if file in chart.files else None
        for each in locked or ():
            if (
                each.get("name") == dependency["name"]
                and find_newest_matching([str(each.get("version"))], constraint) is not None
            ):
                return str(each["version"])
    return constraint


def _add_subcharts_to_archive(archive: bytes, subcharts: Mapping[str, bytes]) -> bytes:
    """Return a copy of the archive with the `subcharts` archives added under ``charts/``."""
    result = io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(archive), mode="r:gz") as old,
        tarfile.open(fileobj=result, mode="w:gz", compresslevel=1) as new,
    ):
        root = ""
        for entry in old:
            root = root or entry.name.removeprefix("./").partition("/")[0]
            new.addfile(entry, old.extractfile(entry) if entry.isfile() else None)
        for name, data in subcharts.items():
            entry = tarfile.TarInfo(f"{root}/charts/{name}.tgz")
            entry.size = len(data)
            new.addfile(entry, io.BytesIO(data))
    return result.getvalue()

"""Stores the results of image vulnerability scans."""

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import RecordImageScan
from consensus.model.event import EventType
from consensus.model.image_scan import ImageScan, severity_counts
from consensus.outcomes import AnyOutcome, Done

MAX_SCAN_RESULTS = 1000
"""Maximum number of stored scan results. The oldest is evicted first.

Running images are rescanned on each update of the vulnerability database, so the oldest results belong to unused
images.
"""


def store_scan_result(draft: Draft, command: RecordImageScan) -> AnyOutcome:
    scan, scans = command.scan, draft.state.image_scans
    known = scans.get(scan.key)
    if known is not None:
        completes = known.is_partial and not scan.is_partial
        if known.data_updated_at_s > scan.data_updated_at_s and not completes:
            return Done()
        now, before = {one.id for one in scan.findings}, {one.id for one in known.findings}
        has_newer_data = completes or scan.data_updated_at_s > known.data_updated_at_s
        later = {*known.later, *(now - before if has_newer_data else ())} & now
        scan = replace(scan, later=sorted(later))
    elif len(scans) >= MAX_SCAN_RESULTS:
        oldest = min(scans.values(), key=lambda one: (one.scanned_at_s, one.key))
        draft.delete(ImageScan, oldest.key)
    draft.put(scan)
    if known is None or known.packed != scan.packed:
        found = {severity.display_name: number for severity, number in severity_counts(scan.findings).items()}
        draft.emit_event(EventType.IMAGE_SCANNED, [f"image/{scan.key}"], image=scan.image, vulnerabilities=found)
    return Done()

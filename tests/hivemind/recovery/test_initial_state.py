"""Tests restoring a cluster from a state with rows of every kind."""

import pytest
from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.log.entry import CommandId
from consensus.model.backup import S3Target
from consensus.model.pipeline_run import PipelineRunStatus
from hivemind.machine.cluster_restore import restore_cluster
from hivemind.recovery.cluster_restore_plan import ClusterRestorePlan
from hivemind.recovery.offline import replay
from runtime.backups.clusters.saved_states import SavedState
from tests import stored


@pytest.mark.slow
@pytest.mark.parametrize("rehearsal", [False, True])
def test_no_work_of_the_lost_cluster_is_resumed(rehearsal, tmp_path):
    image = stored.read_backup(stored.NEWEST)
    run = replace(next(iter(image.state.pipeline_runs.values())), status=PipelineRunStatus.RUNNING)
    draft = Draft(image.state, index=image.index, time_s=0, command_id=CommandId("test", 1))
    draft.put(run)
    image = replace(image, state=draft.state)
    saved = SavedState(compressed=b"", member_keys=(bytes(32),), settings={})
    plan = ClusterRestorePlan(saved=saved, image=image, saved_at_s=0, stacks=[], blobs=frozenset(), warnings=[])
    restore_cluster(plan, tmp_path, S3Target(bucket="b"), None, node_id="new", rehearsal=rehearsal, reset_admin=False)
    state = replay(tmp_path / "raft").state
    assert state.pipeline_runs[run.id].status is PipelineRunStatus.CANCELED
    assert {each.status.finished for job in state.jobs for each in state.list_runs(job)} == {True}
    assert all(each.spec.suspended for each in state.backup_schedules.values()) == rehearsal
    assert {each.name for each in image.state.volumes.values() if not each.snapshot} <= state.volumes.keys()

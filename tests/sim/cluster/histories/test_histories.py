"""Tests cluster invariants on regression histories and a few random ones. `scripts/sim histories` runs more."""

import re
from itertools import product

import pytest

from tests.sim.cluster.histories.generation import SITUATIONS, draw_history, list_overlaps
from tests.sim.cluster.histories.notation import parse_history
from tests.sim.cluster.histories.runner import Result, run_history

pytestmark = pytest.mark.slow

REGRESSIONS = [
    "1 plain+; deploy; settle; rollback; settle; stop; settle; start; settle; set database",
    "1 pooled+; set variable; settle; deploy; settle; set domain; settle; rollback-data; settle; restore",
    "1 plain+; deploy bad-migration; settle; backup; restore",
    "1 plain; deploy migration; until migrating; cancel",
    "1 plain+; deploy rename; until migrating; restore; until fetching; deploy",
    "3 plain; deploy slow-migration rename-db; until migrating; power-off web",
    "1 plain+; deploy secret bad-migration; settle; secret-update; wait 10",
    "1 plain+; deploy db; deploy",
    "1 pooled+; deploy bad-migration; settle; deploy good; settle; rollback-data",
    "1 plain; deploy rename rename-db",
    "3 copies; isolate data; wait 15",
    "1 plain; cordon data; restore",
    "1 plain; deploy rename-db prune; settle; drain data; rollback",
    "1 pooled+; deploy secret; until migrating; restart",
    "1 plain; volume-rm force; deploy db",
    "1 plain; restore; settle; volume-undo",
    "1 plain+; deploy bad-migration now; settle; drain data; wait 1; activate data; wait 1",
    "1 plain git; set postgres; settle; set stack-secret postgres; settle; deploy; settle; set stack-secret",
    "1 plain git needy; set stack-secret; settle; set database",
    "1 plain git; git-variable secret; settle; set stack-secret wrong; settle; deploy",
    "1 plain git; set stack-variable; settle; deploy; until building; set no-stack-variable",
    "1 plain; deploy secret broken; own-source",
    "1 plain+; deploy; settle; rollback; settle; set stack-variable; advice",
    "1 plain port; set domain; settle; set port; advice",
    "1 plain+ git; deploy needy; advice",
    "1 plain+; deploy broken; own-source; set stack-variable; settle; stop; settle; start; advice",
    "1 plain+ empty; deploy; deploy needy no-migration secret; advice",
    "1 plain; deploy migration secret; until migrating; rollback keep-secrets",
    "1 plain; set variable; settle; restore first; rollback",
    "1 plain; cordon spare; set field; advice",
    "1 plain+; deploy; until migrating; hand-over; settle; rollback-data; until fetching; hand-over; settle; undo",
]
SLOW_REGRESSIONS = [
    "1 plain folder; neighbour-share photos; settle; neighbour-deploy gallery; settle; neighbour-restore photos first;"
    " settle; neighbour-restore photos first in-place; settle; neighbour-undo photos",
    "1 plain folder; neighbour-restore photos; settle; neighbour-share photos; settle; neighbour-undo photos",
    "1 plain folder; neighbour-deploy photos; settle; neighbour-share photos; settle; neighbour-rollback-data photos",
    "3 plain host-path; drain files; neighbour-stop photos; wait 3; neighbour-start photos; advice",
    "3 plain folder; neighbour-share photos; settle; cordon files; neighbour-deploy gallery; advice",
    "3 plain host-path; neighbour-deploy gallery; settle; neighbour-move no-files; settle; power-off files; wait 330",
    "3 copies host-path; neighbour-deploy gallery; settle; drain files",
    "1 plain; stop; set postgres; advice",
    "1 plain+; deploy; rollback; own-source; advice; own-source",
    "1 plain+; deploy rename-db; until migrating; rollback; own-source; advice; own-source",
    "1 plain+ broken; deploy slow-migration; until migrating; deploy; wait 8; drain web; advice",
    "3 pooled+; restore; settle; leave data",
    "1 plain git; deploy migration; until migrating; rollback-data; git-variable secret",
    "1 plain git; deploy migration; until migrating; rollback; git-variable variable",
    "1 plain invalid; set build; start",
    "1 plain git; set worker; settle; set cron; settle; pause worker; pause cron; deploy webhook; settle; undo-change",
    "1 plain git; set build; deploy; settle; backup; settle; set no-build; deploy broken; settle; restore; own-source",
    "1 plain; set database; settle; backup; settle; database-password redis; wait 3; deploy broken; settle; restore",
    "3 copies; set postgres; settle; deploy; settle; database-password pg; wait 3; power-off leader; wait 30; rollback",
    "1 plain+; set worker; settle; set cron; settle; set field; settle; deploy; settle; undo-change; own-source",
    "1 plain git; set worker; settle; deploy rename; settle; undo-change; settle; set no-worker; settle; undo-change",
    "1 plain git; deploy; deploy bad-migration",
    "3 copies+; deploy; until migrating; drain data",
    "1 plain+; restart; settle; deploy secret bad-migration",
    "3 copies; restore; wait 1; leave data",
    "1 plain+; drain web; deploy",
    "1 plain+; cordon data; deploy; settle; activate data; wait 3",
    "1 plain+; deploy pool; until migrating; deploy secret bad-migration",
    "1 plain+; deploy; until migrating; rollback",
    "1 plain; set domain; settle; restore; until fetching; deploy",
    "1 plain+; deploy db; until migrating; deploy db",
    "1 plain; deploy migration secret; until migrating; restore; settle; undo",
    "1 plain; set postgres; settle; set stack-secret postgres; settle; deploy; settle; set stack-secret",
    "1 plain; set stack-secret data; own-source",
    "1 plain needy; set stack-secret; settle; set database",
    "1 plain git; set stack-variable; settle; set stack-secret; settle; backup; settle; set stack-variable; settle;"
    " set stack-secret; settle; restore; settle; deploy",
    "1 plain git; git-variable secret; settle; set stack-secret-value",
    "1 plain git; git-variable variable; until building; detach",
    "1 plain; set secret; set domain; deploy broken",
    "1 plain git; set domain; settle; deploy rename",
    "1 plain git invalid; set database",
    "1 plain; secret-update; own-source",
    "1 plain empty; set stack-variable; deploy; settle; set no-stack-variable",
    "1 plain+; secret-update; settle; backup; settle; deploy; settle; restore; own-source",
    "1 plain+; deploy secret; settle; rollback; own-source",
    "1 plain git; set secret; settle; deploy secret; settle; set secret; settle; undo-change keep-secrets; own-source",
    "1 pooled; volume-rm force; restart; own-source",
    "1 plain+; deploy db rename; wait 1; deploy no-migration",
    "1 plain; deploy db rename migration; wait 1; deploy no-migration",
    "1 plain; deploy db bad-migration; wait 1; redeploy first",
    "1 plain; deploy db migration; wait 1; deploy no-migration; settle; deploy migration; settle; rollback",
    "1 plain; power-off leader; deploy other-volume; wait 1; deploy bad-migration",
    "1 plain; deploy secret; redeploy first; drain migration",
    "1 plain; deploy db migration; deploy migration; wait 1; deploy migration",
    "1 plain+; deploy bad-migration now; settle; deploy db migration; wait 1; deploy migration",
    "3 plain; volume-rm force; mute data; wait 15",
    "1 pooled+; stop; settle; deploy second-volume bad-migration; until rolling-back; start",
    "1 pooled+; stop; settle; deploy second-volume broken; until rolling-back; restart",
    "1 pooled+; deploy; until migrating; stop; deploy second-volume bad-migration; until rolling-back; start",
    "1 plain+; deploy slow-migration; until migrating; stop; wait 3; start",
    "1 plain+; cordon data; rm volumes; wait 8; deploy; settle; set variable",
    "1 plain+; deploy rename; until migrating; deploy rename-db broken now; settle; rollback; settle; rollback",
    "1 plain; deploy bad-migration now; settle; cordon data; deploy db; settle; activate data; wait 3",
    "1 plain; set secret; secret-update; wait 3; deploy broken secret",
    "3 plain+; deploy slow-migration; until migrating; power-off web",
    "3 copies; drain leader; wait 3; power-off data; deploy slow-migration rename-db",
    "1 plain; deploy rename secret bad-migration prune",
    "1 plain; deploy bad-migration; until migrating; deploy broken; secret-update",
    "1 plain+; restart",
    "1 plain+; deploy secret; until migrating; redeploy previous; cancel",
    "1 plain+; deploy bad-migration; until migrating; restart; deploy",
    "1 plain+; stop; wait 5; deploy bad-migration; settle; redeploy previous; settle; deploy broken",
    "1 plain+; stop; wait 5; deploy bad-migration; settle; start",
    "1 plain; deploy migration; restart",
    "1 plain+; deploy pool; until migrating; drain data",
    "1 plain; deploy replicas; settle; drain web",
    "1 plain; deploy secret broken; settle; set variable; settle; secret-update; wait 10",
    "1 plain+; secret-update; wait 10",
    "1 plain; deploy; settle; secret-update; redeploy first",
    "1 plain+; deploy; settle; secret-update; wait 10; rollback",
    "1 plain+; secret-update; set variable",
    "1 plain; deploy secret; settle; rollback; settle; backup; settle; restore; settle; secret-update; wait 10",
    "1 plain; deploy db; settle; stop; wait 5; redeploy first",
    "1 plain; drain data; deploy rename-db prune",
    "1 plain; deploy rename prune; settle; cordon data; rollback",
    "1 plain; cordon data; deploy rename-db prune now",
    "1 plain; deploy bad-migration rename-db prune; until migrating; drain data",
    "1 pooled+; deploy bad-migration now; until migrating; deploy now; settle; rollback-data",
    "1 plain+; stop; wait 8; deploy; until migrating; rollback; wait 20",
    "1 plain; stop; wait 15; deploy rename prune; settle; rollback",
    "1 plain; deploy migration; until migrating; deploy",
    "3 plain+; deploy db; until migrating; drain data",
    "3 plain; isolate data; wait 15; restore; wait 10",
    "1 plain+; set database; settle; redeploy first; settle; restore; settle; set database",
    "3 plain; deploy bad-migration now; settle; leave migration; wait 5",
    "3 plain+; restore; until migrating; power-off migration; deploy rename broken prune; until migrating",
    "3 plain+; restore; until migrating; power-off migration; deploy; until migrating; settle; rollback",
    "1 plain; deploy needy now; settle; set stack-secret; advice",
    "1 plain git; set domain; settle; set worker; settle; deploy rename; advice",
    "1 plain git empty; set postgres; settle; deploy needy; settle; set stack-secret wrong; advice",
    "1 plain git invalid; advice",
    "1 plain git; backup; settle; rm volumes; settle; restore; advice",
    "1 plain+ git; deploy migration; settle; git-rollback; advice",
    "1 plain; deploy migration; settle; deploy; until migrating; rollback; own-source; advice",
    "3 plain+; deploy broken; own-source; power-off web; wait 40",
    "1 plain+; deploy broken; own-source; set variable; settle; restart",
    "1 plain; deploy; own-source; rollback",
    "1 plain+; set cron; settle; deploy secret bad-migration now; settle; redeploy first; own-source",
    "1 plain; set cron; restore first; rollback",
    "1 plain; deploy; settle; restore first; rollback; own-source",
    "1 plain; set cron; settle; deploy secret; settle; rollback; own-source",
    "1 plain; set cron; settle; deploy migration; settle; deploy secret; until migrating; rollback; own-source",
    "3 pooled+ git seed=1019; volume-create; wait 15; move web; until moving; git-variable secret postgres; wait 1;"
    " restore; until starting",
    "1 plain+ needy; set stack-secret; settle; set postgres; wait 3; deploy bad-migration broken; advice",
    "1 plain broken; deploy rename db; settle; rollback; advice",
    "1 plain; stop; wait 15; deploy slow-migration secret; until migrating; restart",
    "1 plain; deploy slow-migration db; until migrating; restart",
    "1 plain; set cron; settle; deploy migration; until migrating; stop; settle; start",
    "1 plain; set cron; settle; deploy bad-migration; until migrating; pause cron",
    "1 plain; set cron; settle; deploy migration; until migrating; deploy; pause cron",
]
SEEDS = [pytest.param(9, marks=pytest.mark.soak), 12]


def describe_violation(result: Result) -> str:
    record = result.record
    return "\n".join([str(record.violation), f"./scripts/sim histories --replay '{record.history}'", *record.lines])


def check_invariants(result: Result) -> None:
    assert result.record.violation is None, describe_violation(result)


@pytest.mark.soak_after(12)
@pytest.mark.parametrize("text", [*REGRESSIONS, *SLOW_REGRESSIONS])
def test_a_regression_history_has_no_violation(text):
    result = run_history(parse_history(text), closes=False)
    assert (result.record.violation, result.missed) == (None, []), describe_violation(result)


DRAWN_REGRESSIONS = [
    "1 pooled+ seed=24276; deploy slow-migration; until migrating; deploy bad-migration slow-migration now;"
    " until rolling-back; set stack-variable; set database; settle; set stack-secret shop",
    "1 pooled git broken seed=24107; deploy secret db; until building; deploy secret rename-db; until building;"
    " deploy no-migration secret migration; wait 3; freeze spare; deploy-again; until building; deploy bad-migration;"
    " until migrating",
    "1 plain seed=41188; restore; settle; deploy pool slow-migration bad-migration webhook;"
    " deploy rename-db other-volume; until migrating; restore; undo; own-source",
]
"""These depend on the time that passes while a step waits for a phase that never comes."""


@pytest.mark.soak
@pytest.mark.parametrize(
    "text",
    DRAWN_REGRESSIONS,
    ids=["source of a failed migration", "repairing rollout", "migration of an unused volume"],
)
def test_a_generated_regression_history_keeps_the_invariants(text):
    check_invariants(run_history(parse_history(text)))


DROPPED_MIGRATIONS = [
    f"1 {stack}; deploy db migration{first}; wait 1; deploy no-migration{second}"
    for stack, first, second in product(
        ("plain+", "plain"), ("", " now", "; deploy"), (" rename prune", "", " prune", " broken", "; cancel")
    )
    # An immediate deploy whose rollouts are not aborted counts as the previous version, which needs its migration.
    if (first, second) != (" now", " rename prune")
]


@pytest.mark.parametrize(
    "text", [DROPPED_MIGRATIONS[0], *(pytest.param(each, marks=pytest.mark.soak) for each in DROPPED_MIGRATIONS[1:])]
)
def test_a_dropped_migration_does_not_run_and_its_version_does_not_start(text):
    """The migration still waits for the new database when a deploy without it arrives."""
    result = run_history(parse_history(text), closes=False)
    check_invariants(result)
    versions = {each.version for each in result.record.containers if each.role != "db"}
    assert versions <= {1, max(result.record.projects)}, describe_violation(result)


@pytest.mark.soak
def test_a_restore_keeps_an_unmounted_volume_on_the_node_of_the_other_volumes():
    """The closing sequence restores the stack, and then deploys the version that mounts both."""
    text = "3 copies seed=27; power-off spare; wait 8; heal; deploy other-volume; until finishing; freeze web; wait 15"
    result = run_history(parse_history(f"{text}; heal; deploy bad-migration second-volume"))
    assert result.record.violation is None, describe_violation(result)


@pytest.mark.soak
def test_volume_data_retained_by_a_restore_is_listed_at_once():
    """The closing sequence deletes the kept copies that are listed, and then expects that nothing is left."""
    result = run_history(parse_history("3 copies; power-off data; drain data; until moving; restore; until starting"))
    assert (result.record.violation, result.missed) == (None, []), describe_violation(result)
    assert any("copy_kept" in line for line in result.trace), describe_violation(result)


@pytest.mark.parametrize("volume", ["copies", pytest.param("plain", marks=pytest.mark.soak)])
def test_a_migration_that_loses_its_database_reports_the_lost_node(volume):
    """The second migration runs on another node than the database. Only the replicated volume fails over."""
    text = f"3 {volume}+; deploy; settle; deploy; until migrating; power-off data; wait 20"
    result = run_history(parse_history(text), closes=False)
    assert (result.record.violation, result.missed) == (None, []), describe_violation(result)
    deploy, power_cut = result.record.operations[-2:]
    assert deploy.status == "rolled_back", describe_violation(result)
    assert re.search(rf"loss of node node-{power_cut.node}\S* \(with volume data\)", deploy.message), (
        describe_violation(result)
    )


@pytest.mark.soak
def test_a_migration_that_loses_power_with_its_database_runs_again():
    result = run_history(parse_history("1 plain+; deploy; until migrating; power-off data; wait 8"), closes=False)
    assert (result.record.violation, result.record.operations[-2].status) == (None, "succeeded"), describe_violation(
        result
    )


@pytest.mark.soak
@pytest.mark.parametrize("outage_s", [2, 30])
def test_the_advice_repairs_a_restore_whose_migration_lost_its_database(outage_s):
    text = f"3 copies+ seed=22038; restore; until migrating; power-off data; wait {outage_s}"
    result = run_history(parse_history(text), closes=False)
    check_invariants(result)
    restore, _, start = result.record.operations[-3:]
    assert (restore.status, start.name) == ("failed", "start"), describe_violation(result)


@pytest.mark.parametrize(
    "start",
    [
        "3 plain+; deploy db; until migrating",
        pytest.param("3 plain+; deploy; settle", marks=pytest.mark.soak),
        pytest.param("3 pooled; deploy; settle", marks=pytest.mark.soak),
    ],
)
def test_a_recovery_replaces_the_volume_of_a_lost_node(start):
    """In the first history, the deploy's rollback waits for the lost data."""
    text = f"{start}; power-off data; wait 30; recover; wait 40"
    result = run_history(parse_history(text))
    check_invariants(result)
    (recovery,) = (each for each in result.record.operations if each.name == "recover")
    assert recovery.status == "succeeded", describe_violation(result)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_history_keeps_the_invariants(seed):
    check_invariants(run_history(draw_history(seed)))


@pytest.mark.soak
@pytest.mark.parametrize("first", range(0, 500, 50))
def test_many_random_histories_keep_the_invariants(first):
    for seed in range(first, first + 50):
        check_invariants(run_history(draw_history(seed)))


@pytest.mark.soak
@pytest.mark.parametrize("situation", SITUATIONS)
def test_each_command_keeps_the_invariants_in_each_situation(situation):
    for history in (history for name, history in list_overlaps() if name == situation):
        result = run_history(history)
        assert not result.missed, describe_violation(result)
        check_invariants(result)


@pytest.mark.soak
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_seed_reproduces_its_trace(nodes):
    for seed in range(20):
        first, second = (run_history(draw_history(seed, nodes)) for _ in range(2))
        assert (first.trace, first.record.lines) == (second.trace, second.record.lines), first.record.history

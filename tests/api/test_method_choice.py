"""Tests which build method a pipeline run uses, for every stored method and combination of files."""

from itertools import combinations, permutations
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from api.formats.detection.formats import list_manifests
from api.formats.detection.project_folder import BoundedProjectFolder
from api.stacks.source.method_choice import MethodChanged, choose_deploy_method
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_stack import DeployedCommit, IgnoredFile, PipelineStack
from consensus.model.preview import PreviewLink

FILES = {
    "compose": {"docker-compose.yml": "services: {redis: {image: redis}}"},
    "helm": {"Chart.yaml": "name: shop", "values.yaml": "replicas: 1"},
    "kubernetes": {"web.yaml": "kind: Deployment"},
    "dockerfile": {"Dockerfile": "FROM scratch"},
}
"""In the order in which a new stack prefers them."""
LAYOUTS = [each for count in range(1, 5) for each in combinations(FILES, count)]


def lay_out(root, *methods):
    for method in methods:
        for name, text in FILES[method].items():
            (root / name).write_text(text)


def choose_method(root, stored, *, rollback_to=None, is_edited=False, preview_of=None, is_set=False, **config):
    spec = PipelineSpec(repository_url="https://git.test/shop", stack_config=PipelineStack(**config))
    deployed = DeployedCommit(commit=Commit(), at_s=1.0, objects={})
    pipeline = Pipeline(name="shop", namespace="shop", spec=spec, deployed=deployed, updated_at_s=2.0 * is_edited)
    run = SimpleNamespace(reason="push" if rollback_to is None else "rollback", commit=Commit(hash="a" * 40))
    methods = SimpleNamespace(
        find_current=lambda: stored, find_for_commit=lambda _: rollback_to, find_source=lambda _: None
    )
    return choose_deploy_method(
        replace(pipeline, preview_of=preview_of), run, root, methods, names_compose_file=False, has_build_method=is_set
    )


@pytest.mark.parametrize("present", LAYOUTS, ids="+".join)
@pytest.mark.parametrize("is_edited", [False, True])
def test_a_push_keeps_the_stored_method_or_fails(tmp_path, present, is_edited):
    lay_out(tmp_path, *present)
    assert choose_method(tmp_path, "").config.format == "auto"
    for stored in FILES:
        if stored not in present:
            with pytest.raises(MethodChanged, match=f"`hivemind stack deploy shop --type {present[0]}`"):
                choose_method(tmp_path, stored, is_edited=is_edited)
            continue
        choice, first = choose_method(tmp_path, stored, is_edited=is_edited), present[0]
        ignored = None if first == stored else IgnoredFile(name=next(iter(FILES[first])), format=first)
        assert (choice.config.format, choice.ignored, bool(choice.warning)) == (stored, ignored, first != stored)
        for before in FILES:
            chosen = choose_method(tmp_path, before, format=stored)
            assert (chosen.config.format, chosen.ignored) == (stored, None)


@pytest.mark.parametrize(("earlier", "now"), list(permutations(FILES, 2)))
@pytest.mark.parametrize("is_explicit", [False, True])
def test_a_rollback_uses_the_method_of_its_commit(tmp_path, earlier, now, is_explicit):
    config = {"format": now} if is_explicit else {}
    lay_out(tmp_path, earlier)
    assert choose_method(tmp_path, now, rollback_to="", **config).config.format == earlier
    with pytest.raises(MethodChanged, match=f"--type {earlier}"):
        choose_method(tmp_path, now, **config)
    lay_out(tmp_path, now)
    files = [] if now == "dockerfile" else list(FILES[now])
    assert choose_method(tmp_path, now, rollback_to=earlier, files=files, **config).config == PipelineStack(
        format=earlier
    )


def test_selecting_a_compose_file_sets_the_method_but_editing_the_file_does_not(tmp_path):
    lay_out(tmp_path, "compose", "kubernetes", "dockerfile")
    files = ["docker-compose.yml"]
    assert choose_method(tmp_path, "dockerfile", files=files).config.format == "compose"
    assert choose_method(tmp_path, "kubernetes", files=files, is_edited=True).config.format == "compose"
    with pytest.raises(MethodChanged):
        choose_method(tmp_path, "kubernetes", files=files)
    lay_out(tmp_path, "helm")
    assert choose_method(tmp_path, "compose", files=files, is_edited=True).config.format == "compose"


def test_a_preview_is_built_like_its_original_if_it_can_be(tmp_path):
    link = PreviewLink(stack="original", number=1, url="")
    lay_out(tmp_path, "compose")
    choice = choose_method(tmp_path, "dockerfile", preview_of=link)
    assert (choice.config.format, "stack deploy original --type compose" in choice.warning) == ("compose", True)
    lay_out(tmp_path, "dockerfile")
    assert choose_method(tmp_path, "dockerfile", preview_of=link).config.format == "dockerfile"


def test_files_of_other_build_methods_are_not_treated_as_manifests(tmp_path):
    lay_out(tmp_path, *FILES)
    (tmp_path / "package.json").write_text("{}")
    (tmp_path / "compose.yaml").write_text("kind: Job")
    assert [path.name for path in list_manifests(BoundedProjectFolder(tmp_path))] == ["compose.yaml", "web.yaml"]


def test_a_build_method_in_the_settings_chooses_the_application(tmp_path):
    lay_out(tmp_path, "compose")
    assert [choose_method(tmp_path, stored, is_set=True).config.format for stored in ("", "compose")] == [
        "dockerfile"
    ] * 2
    assert choose_method(tmp_path, "compose", is_set=True, format="compose").config.format == "compose"
    assert choose_method(tmp_path, "dockerfile", is_set=True, rollback_to="compose").config.format == "compose"

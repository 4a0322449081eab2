"""Tests that spec patches change exactly the paths that they name, also after being combined and stored."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.model.app_spec import AppSpec, Port
from consensus.model.job import JobSpec
from consensus.model.mounts import ScratchMount, VolumeMount
from consensus.model.side_container import SideContainer
from consensus.model.spec_merge import list_differing_paths
from consensus.model.spec_patch import (
    InvalidPatch,
    PatchEntry,
    apply_patch,
    combine_patches,
    format_patch,
    get_value_at_path,
    matches_dotted_name,
    parse_patch,
)

WORDS = st.sampled_from(["a", "b", "c.d"])
MAPS = st.dictionaries(WORDS, WORDS)
SPECS = st.builds(
    AppSpec,
    name=st.just("web"),
    image=st.just("web"),
    env=MAPS,
    args=st.none() | st.lists(WORDS, max_size=2),
    read_only=st.booleans(),
    ports=st.lists(st.builds(Port, st.integers(80, 81), st.none() | st.integers(1, 2)), max_size=3),
    volumes=st.lists(st.builds(VolumeMount, WORDS, WORDS.map("/{}".format)), unique_by=lambda each: each.mount_path),
    sidecars=st.lists(st.builds(SideContainer, name=WORDS, image=WORDS, env=MAPS), unique_by=lambda each: each.name),
)


def compare(old, new):
    """Return the patch from `old` to `new`, after it has been sent and stored."""
    sent = format_patch(PatchEntry(path, get_value_at_path(new, path)) for path in list_differing_paths(old, new))
    entries = combine_patches((), parse_patch(msgspec.json.decode(msgspec.json.encode(sent))))
    return msgspec.json.decode(msgspec.json.encode(entries), type=tuple[PatchEntry, ...])


@settings(max_examples=60, deadline=None)
@given(SPECS, SPECS, SPECS)
def test_patches_between_specs_reproduce_them_alone_and_combined(first, second, third):
    patched, unused = apply_patch(first, compare(first, second))
    assert (list(list_differing_paths(patched, second)), unused) == ([], [])
    combined = combine_patches(compare(first, second), compare(second, third))
    assert list(list_differing_paths(apply_patch(first, combined)[0], third)) == []


def test_a_mount_replaces_any_other_kind_at_its_path_and_an_image_drops_the_digest():
    spec = AppSpec(
        name="web",
        image="web",
        image_digest=f"sha256:{'1' * 64}",
        scratch=[ScratchMount(mount_path="/a"), ScratchMount(mount_path="/b")],
        anonymous_volumes=["/c"],
    )
    volumes = [{"name": "one", "mount_path": "/a"}, {"name": "two", "mount_path": "/c"}]
    patched, _ = apply_patch(spec, parse_patch({"volumes": volumes, "image": "other"}))
    assert (patched.scratch, patched.anonymous_volumes, patched.image_digest) == (spec.scratch[1:], [], "")


def test_fields_that_a_service_lacks_are_reported_and_skipped():
    job = JobSpec(name="job", image="job")
    patch = parse_patch({"replicas": 2, "user": "7", "sidecars": {"gone": {"user": "7"}}})
    assert apply_patch(job, patch) == (
        JobSpec(name="job", image="job", user="7"),
        [("replicas",), ("sidecars", "gone", "user")],
    )


def test_names_match_only_whole_keys():
    assert [matches_dotted_name(("labels", "a.b"), name) for name in ("labels", "labels.a", "labels.a.b")] == [
        True,
        False,
        True,
    ]


@pytest.mark.parametrize(
    ("patch", "path"),
    [
        ({"namespace": "other"}, ("namespace",)),
        ({"image": None}, ("image",)),
        ({"env": {"A": 1}}, ("env",)),
        ({"resources": {"disk": "1G"}}, ("resources",)),
        ({"volumes": {"/a": {"name": "a", "mount_path": "/b"}}}, ("volumes", "/a")),
        ({"health_check": {"retries": 0}}, ("health_check", "retries")),
        ({"sidecars": {"side": {"replicas": 1}}}, ("sidecars", "side", "replicas")),
    ],
)
def test_an_invalid_patch_names_its_path(patch, path):
    with pytest.raises(InvalidPatch) as error:
        parse_patch(patch)
    assert error.value.path == path

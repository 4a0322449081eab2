"""Tests image name parsing (the distribution project's grammar), and which images a deployment must resolve."""

import pytest

from consensus.model.deployment import Change
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.image import (
    ImageFound,
    digest_problems,
    get_digest_from_reference,
    known_digest,
    pinned,
    repository,
    with_digest,
)
from consensus.model.image_pin import list_unpinned_strategy_images, pin_strategy_images
from consensus.model.update_strategy import ABTesting, RollingUpdate, Variant

ONE, TWO = "sha256:" + "1" * 64, "sha256:" + "2" * 64


@pytest.mark.parametrize(
    ("image", "expected"),
    [
        ("nginx", "docker.io/library/nginx"),
        ("nginx:1.27", "docker.io/library/nginx"),
        ("docker.io/nginx", "docker.io/library/nginx"),
        ("team/web:1", "docker.io/team/web"),
        ("localhost/web", "localhost/web"),
        ("localhost:5000/web", "localhost:5000/web"),
        ("127.0.0.1:5000/team/web:1", "127.0.0.1:5000/team/web"),
        ("quay.io/team/web:1@" + ONE, "quay.io/team/web"),
        ("nginx@" + ONE, "docker.io/library/nginx"),
    ],
)
def test_the_repository_is_parsed_from_an_image_name(image: str, expected: str) -> None:
    assert repository(image) == expected


def test_a_digest_may_be_separate_or_part_of_the_name() -> None:
    assert get_digest_from_reference(f"nginx:1@{ONE}") == ONE
    assert get_digest_from_reference("localhost:5000/nginx:1") == ""
    assert known_digest("nginx:1", ONE) == ONE
    assert known_digest(f"nginx:1@{ONE}", "") == ONE
    assert known_digest("nginx:1", "") is None
    assert pinned("nginx:1", ONE) == f"nginx:1@{ONE}"
    assert pinned(f"nginx:1@{ONE}", "") == f"nginx:1@{ONE}"


def _list_digest_problems(image: str | None, digest: str, *architectures: str) -> list[tuple[str, str]]:
    return list(digest_problems(Change(image=image, image_digest=digest, image_architectures=[*architectures])))


def test_contradictory_digests_are_reported() -> None:
    message = f"expected none, or the digest in the name of the image, got {TWO}"
    assert _list_digest_problems(f"nginx@{ONE}", TWO) == [("image_digest", message)]
    without = "expected image, too"
    assert _list_digest_problems(None, TWO, "amd64") == [("image_digest", without), ("image_architectures", without)]
    assert (
        _list_digest_problems(f"nginx@{ONE}", ONE, "amd64")
        == _list_digest_problems("nginx", ONE)
        == _list_digest_problems(None, "")
        == []
    )


def test_resolved_images_complete_a_change_without_replacing_its_digest() -> None:
    resolved = {"web:1": ImageFound(ONE, ["amd64", "arm64"])}
    for change, digest in (
        (Change(image="web:1"), ONE),
        (Change(image="web:2"), ""),
        (Change(), ""),
        (Change(image="web:1", image_digest=TWO), TWO),
    ):
        completed = with_digest(change, resolved)
        assert (completed.image, completed.image_digest) == (change.image, digest)
        assert completed.image_architectures == (["amd64", "arm64"] if digest == ONE else [])


def test_images_of_a_strategy_are_resolved_unless_they_have_a_digest() -> None:
    hooks = Hooks(
        pre=Hook(command="migrate", image="migrate:1"),
        post=Hook(command="true"),
        rollback=Hook(command="undo", image="undo:1", image_digest=TWO),
    )
    variants = [Variant(image="web:1", percentage=50), Variant(image=f"web@{TWO}", percentage=50, name="other")]
    strategy = ABTesting(variants=variants, hooks=hooks)
    assert list_unpinned_strategy_images(strategy) == ["web:1", "migrate:1"]
    completed = pin_strategy_images(
        strategy, dict.fromkeys(("web:1", "migrate:1", "undo:1"), ImageFound(ONE, ["amd64"]))
    )
    assert isinstance(completed, ABTesting)
    assert [variant.image_digest for variant in completed.variants] == [ONE, ""]
    assert completed.hooks is not None
    digests = [hook and hook.image_digest for hook in (completed.hooks.pre, completed.hooks.post)]
    assert digests == [ONE, ""]
    assert completed.hooks.rollback == hooks.rollback
    assert list_unpinned_strategy_images(completed) == []
    assert list_unpinned_strategy_images(RollingUpdate()) == list_unpinned_strategy_images(None) == []

"""The answers to ordinary questions stay within two links from the README."""

import itertools
import re
import tomllib
from pathlib import Path

import pytest

from tests.tidy.sources import ROOT

QUESTIONS = tomllib.loads(Path(__file__).with_name("questions.toml").read_text())["questions"]


@pytest.mark.parametrize("question", QUESTIONS, ids=lambda question: question["text"])
def test_question_links_lead_to_the_answer(question):
    pages = [ROOT / name for name in ("README.md", *question["path"])]
    assert len(pages) <= 3
    for page, following in itertools.pairwise(pages):
        assert following in {
            (page.parent / target).resolve() for target in re.findall(r"\]\(([^)#]+)", page.read_text())
        }
    assert question["quote"] in " ".join(pages[-1].read_text().split())

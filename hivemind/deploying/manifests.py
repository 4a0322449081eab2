"""Read Kubernetes manifests from files, folders and URLs."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

lazy import yaml

from api.formats.text_files import MANIFEST_ENDINGS, decode_file
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.input_files import URL_PREFIXES, download, read
lazy from api.formats import go_yaml
lazy from consensus.encoding import bounded_yaml
lazy from consensus.encoding.expansion_limits import TooLarge, limit_document_expansion


@contextmanager
def limit_total_document_size() -> Iterator[None]:
    """Apply one shared size limit to all files that are read inside the block. Raises InvalidInput."""
    try:
        with limit_document_expansion("aliases and variables"):
            yield
    except TooLarge as error:
        raise InvalidInput(f"the files have {error}") from None


def read_documents(given: str) -> Iterator[Any]:
    """Yield the YAML documents from a file, a URL, or a directory's manifest files in name order.

    Raises InvalidInput.
    """
    file = Path(given)
    if file.is_dir():
        for each in sorted(file.iterdir()):
            if each.suffix in MANIFEST_ENDINGS:
                yield from read_documents(str(each))
        return
    if file.name.lower() in ("kustomization", "kustomization.yaml", "kustomization.yml"):
        raise InvalidInput(f"{file} is for kustomize: `kubectl kustomize {file.parent} | hivemind apply -f -`")
    try:
        data = download(given, "--file") if given.startswith(URL_PREFIXES) else read(file)
        text = decode_file(data)
        bounded_yaml.refuse_no_break_spaces(text)
        documents = list(go_yaml.load_all(text))
    except OSError as error:
        raise InvalidInput(f"{given}: {error.strerror}") from error
    except (TooLarge, bounded_yaml.MisleadingSpace) as error:
        raise InvalidInput(f"{given}: {error}") from None
    except (yaml.YAMLError, ValueError) as error:
        raise InvalidInput(f"{given} is neither YAML nor JSON: {error}") from None
    for number, document in enumerate(documents, start=1):
        if document is not None and not isinstance(document, dict):
            raise InvalidInput(f"{given}, document {number}: expected a mapping with `kind`")
        if document is not None:
            _reject_non_manifest(document, given)
            yield document


def _reject_non_manifest(document: dict[str, Any], file: str) -> None:
    """Raise InvalidInput if the document is a compose file or an app spec, which need other commands."""
    for key, kind, command in (
        ("services", "a compose file", "stack deploy"),
        ("image", "the file of an app", "deploy"),
    ):
        if key in document and "kind" not in document:
            raise InvalidInput(f"{file} is {kind}: `hivemind {command} -f {file}`")

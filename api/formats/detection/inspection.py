"""Inspects a git checkout to predict what deploying it would do, and which variables are missing."""

import re
from collections.abc import Collection, Mapping
from pathlib import Path

from msgspec.structs import replace

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import FILE_NAMES, Project, find_compose_files, load, read_project_variables
from api.formats.compose.web_ports import list_web_ports
from api.formats.detection.compose_generation import adapt_env_file, generate_project, warn_about_env_file
from api.formats.detection.development_setup_warnings import (
    find_undeployed_application,
    summarize_application,
    warn_of_development_servers,
    warn_of_undeployed_application,
    warn_of_unused_production_file,
)
from api.formats.detection.formats import detect_format
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError, open_checkout_folder
from api.formats.detection.recipe import choose_dockerignore
from api.formats.detection.recipe_choice import list_project_folders
from api.formats.detection.source_variables import find_needed_variables
from api.interfaces.inspection_types import InspectionRequest, ProjectDescription, WebPort
from consensus.model.database_connection_errors import URL_ENGINES

_EXAMPLE_ENV_FILES = (".env.example", ".env.sample", ".env.template", ".env.dist", "example.env", "env.example")
_EXAMPLE_NAME = re.compile(r"^[ \t]*(?:export[ \t]+)?([A-Za-z_][A-Za-z0-9_]*)[ \t]*=", re.MULTILINE)
_WITHOUT_DEFAULT = re.compile(r"\$\$|\$\{([A-Za-z_]\w*)(?:\}|:?\?)|\$([A-Za-z_]\w*)", re.ASCII)
_ENV_INSTRUCTION = re.compile(r"^[ \t]*ENV[ \t]+(\w+)(.*)", re.MULTILINE | re.IGNORECASE)
_BUILT_IN_VARIABLES = ("COMMIT", "BRANCH", "TAG", "PWD")
_MAX_VARIABLES = 200


def describe_checkout(request: InspectionRequest) -> ProjectDescription:
    """Inspect one folder of a checkout. The checkout's own path must contain no symbolic links.

    Time and memory use depend on the files, so the daemon calls this only through `Deps.inspect_checkout`.
    """
    root = Path(request.checkout)
    try:
        folder = open_checkout_folder(root, request.path)
        found = _describe_project(
            folder, detect_format(folder) if request.format == "auto" else request.format, request
        )
    except (DetectionError, ComposeError) as error:
        found = ProjectDescription(problem=str(error))
    except OSError as error:
        found = ProjectDescription(problem=f"{error.filename}: {error.strerror}")
    problem = found.problem.replace(f"{root}/", "").replace(str(root), ".")
    return replace(found, problem=problem, folders=list_project_folders(open_checkout_folder(root, "")))


def _describe_project(folder: BoundedProjectFolder, kind: str, request: InspectionRequest) -> ProjectDescription:
    if kind == "helm":
        return ProjectDescription(method="helm", summary="Helm chart", application=summarize_application(folder))
    if kind == "kubernetes":
        summary = "Kubernetes manifests"
        return ProjectDescription(method="kubernetes", summary=summary, application=summarize_application(folder))
    variables, settings = request.variables, request.build
    if kind == "compose":
        return _describe_compose_project(
            folder, read_project_variables(folder.path, None, folder.read, variables), variables
        )

    def read_env_file(path: Path) -> bytes:
        return adapt_env_file(folder, settings, folder.read(path), is_encrypted=False)

    of_file = {} if settings.ignore_env_file else read_project_variables(folder.path, None, read_env_file, variables)
    generated = generate_project(
        folder, request.images, variables, of_file, settings=settings, secrets=settings.secrets, stack=request.stack
    )
    recipe, in_file = generated.recipe, _EXAMPLE_NAME.findall(folder.read_for_search(".env"))
    # Symfony's image has the file, so its variables are neither missing nor ignored.
    in_image, in_file = (in_file, []) if recipe.framework == "Symfony" else ([], in_file)
    in_dockerfile = _list_image_variables(recipe.dockerfile or folder.read_for_search("Dockerfile"))
    in_code = [name for name in find_needed_variables(folder) if name not in in_dockerfile or name in URL_ENGINES]
    return ProjectDescription(
        method=recipe.method,
        summary=recipe.summary,
        dockerfile=recipe.dockerfile,
        dockerignore=f"{folder.read_for_search('.dockerignore')}\n{choose_dockerignore(recipe.dockerfile)}".lstrip()
        if recipe.dockerfile
        else "",
        services=generated.services,
        web_ports=[] if generated.port is None else [WebPort("web", generated.port)],
        missing_variables=_list_missing_variables(
            [*_read_example_env_names(folder), *in_code, *in_file],
            {*of_file, *variables, "PORT", *set(in_image) - {"APP_SECRET", "DATABASE_URL"}},
        ),
        warnings=[*generated.warnings, *warn_about_env_file(of_file, of_file.keys() - variables.keys(), request.stack)],
        effective_build=recipe.to_build_settings(),
        env_file_variables=_list_missing_variables(in_file, ()),
    )


def _describe_compose_project(
    folder: BoundedProjectFolder, of_file: Mapping[str, str], variables: Mapping[str, str]
) -> ProjectDescription:
    names = of_file["COMPOSE_FILE"].split(":") if of_file.get("COMPOSE_FILE") else []
    files = [folder.path / name for name in names] or find_compose_files(folder.path)
    if not files:
        raise DetectionError(f"expected {FILE_NAMES[0]} in this folder")
    known = {*of_file, *variables, *_BUILT_IN_VARIABLES}
    project, uses_env_file = _load_with_placeholder_variables(folder, files, known, variables)
    used = [name for _, text in sorted(project.interpolated) for name in _find_required_variables(text)]
    unused = find_undeployed_application(folder, project.document)
    return ProjectDescription(
        warnings=[
            *warn_of_undeployed_application(unused, "the compose file", "the format `dockerfile`"),
            *warn_of_development_servers(project.document),
            *warn_of_unused_production_file(folder, files),
        ],
        application=unused,
        method="compose",
        summary=", ".join(file.name for file in files),
        services=list(project.document["services"]),
        web_ports=list_web_ports(project.document),
        missing_variables=_list_missing_variables(
            [*used, *(_read_example_env_names(folder) if uses_env_file else ())], known
        ),
    )


def _load_with_placeholder_variables(
    folder: BoundedProjectFolder, files: list[Path], known: Collection[str], variables: Mapping[str, str]
) -> tuple[Project, bool]:
    """Load the project with placeholder values for its missing variables.

    Also returns whether any service uses ``.env`` as its `env_file`.
    """
    wanted: set[str] = set()

    def read(file: Path) -> bytes:
        if file == folder.path / ".env" and not folder.has(".env"):
            return b""
        data = folder.read(file)
        wanted.update(_find_required_variables(data.replace(b"\0", b"").decode(errors="replace")))
        return data

    # Each attempt may discover more files. "1" is valid as a port, a tag, a path, a number and a boolean.
    marker = "HIVEMIND_INSPECTION"
    for attempt in range(10):
        given = {name: "1" for name in wanted if name not in known or name in _BUILT_IN_VARIABLES} | {
            "PWD": str(folder.path)
        }
        count = len(wanted)
        try:
            project = load(files, read=read, environment=given, name="stack", stack_variables={**variables, marker: ""})
        except ComposeError:
            if len(wanted) == count or attempt == 9:
                raise
        else:
            break
    return project, any(marker in each.get("environment", ()) for each in project.document["services"].values())


def _find_required_variables(text: str) -> list[str]:
    return [name for found in _WITHOUT_DEFAULT.finditer(text) if (name := found[1] or found[2])]


def _read_example_env_names(folder: BoundedProjectFolder) -> list[str]:
    """Return the variable names in the project's example env file, such as ``.env.example``.

    Only the names are read, because the values are often placeholders that no parser accepts.
    """
    name = folder.find_first_existing(*_EXAMPLE_ENV_FILES)
    return _EXAMPLE_NAME.findall(folder.read_for_search(name)) if name else []


def _list_image_variables(dockerfile: str) -> set[str]:
    """Return the names that the ``ENV`` instructions of a Dockerfile set."""
    instructions = _ENV_INSTRUCTION.findall(re.sub(r"\\\r?\n", " ", dockerfile))
    return {name for first, rest in instructions for name in (first, *re.findall(r"\s(\w+)=", rest))}


def _list_missing_variables(names: list[str], known: Collection[str]) -> list[str]:
    return [name for name in dict.fromkeys(names) if name not in known][:_MAX_VARIABLES]

"""Loads compose projects as ``docker compose config`` does, with the contents of their local files.

loading.py        files, `include`, `extends`, profiles and variables as one project
documents.py      YAML; interpolation.py: variable interpolation; env_file.py: .env files
canonical.py      long forms and types, with scalars.py, ports.py and volumes.py
references.py     the references that stand for secret variables
merging.py        merges override files
local_files.py    files of the project's folder, which nodes do not have
mount_layout.py   which of these files are in volumes
sources.py        the files as they are written, for later changes
build_secrets.py  the secrets that builds mount
built_images.py   the names of images that services build
inherited_volumes.py   writes out `volumes_from`
errors.py         `ComposeError`

Variable values keep their text: ``0755`` stays ``0755``, where docker compose makes it 493.
"""

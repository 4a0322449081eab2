"""Loads compose projects as ``docker compose config`` does, including the contents of their local files.

loading.py            combines files, `include`, `extends`, profiles and variables into one project
yaml_parsing.py       YAML parsing
normalisation.py      expands short syntax and converts types, with value_parsers.py, ports.py and mount_syntax.py
secret_references.py  the placeholders that stand for secret variables
merging.py            merges override files
local_files.py        embeds files from the project's folder, since nodes do not have them
mounted_paths.py      inspects the mounted paths, for the facts from which the cluster resolves them
file_samples.py       samples the files of a mounted path, by which a renamed one is recognised
source_files.py       the unparsed source files, kept for later changes
build_secrets.py      the secrets that builds mount
built_images.py       the names of the images that services build
file_digests.py       the digests of a PHP site's files that its generated compose file records
volumes_from.py       expands `volumes_from`

`api/compose_syntax` has the interpolation and the parser of env files.
Variable values keep their original text: ``0755`` stays ``0755``, whereas docker compose converts it to 493.
"""

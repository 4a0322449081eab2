"""Importers for other systems' file formats. Each translates to the objects that `deploy_engine` deploys.

The CLI imports the loaders, so this module and the `__init__` modules of its subpackages import nothing.

compose/                   compose projects as stacks: apps, volumes, secrets and configs in their own namespace
detection/                 detects the type of project in a folder, and generates files if it has no compose file
helm/                      Helm chart repositories and releases
kubernetes/                Kubernetes manifests as apps, jobs, volumes, secrets, config files and network policies
bounded_toml.py            parses TOML within size limits; bounded_zstd.py: decompresses records within size limits
go_yaml.py                 YAML as Helm and kubectl read and write it, with https://pkg.go.dev/sigs.k8s.io/yaml
push_webhooks.py           parses push webhooks from GitHub, Gitea, Forgejo and GitLab
pull_request_webhooks.py   parses pull request webhooks from the same servers
traefik_route_defaults.py  the route defaults shared by the importers of files written for Traefik
text_files.py              decodes text files in the encodings that editors commonly write
"""

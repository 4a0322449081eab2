"""The files of other systems. Each format is translated to the objects that `apply` deploys.

The command line imports the loaders, so this module and those of its packages import nothing.

apply/         the engine that deploys compose projects, Kubernetes manifests and Helm releases, each as one change
compose/       compose projects as stacks: apps, volumes, secrets and configs in a namespace of their own
catalog/       the templates of Coolify and Dokploy, as stacks
helm/          Helm: repositories of charts, and the releases that were installed from them
kubernetes/    Kubernetes manifests as apps, jobs, volumes, secrets, config files and network policies
bounded_toml.py  reads TOML within the size limits; bounded_zstd.py: compressed records
go_yaml.py     YAML as Helm and kubectl read and write it, with https://pkg.go.dev/sigs.k8s.io/yaml
push_hooks.py  reads the webhooks of GitHub, Gitea, Forgejo and GitLab about pushes
pull_request_hooks.py  reads those about pull requests
route_defaults.py  the route defaults shared by the importers of files written for Traefik
text_files.py  decodes text files in the encodings that editors write
"""

"""The app catalog: Coolify and Dokploy templates, read as compose projects and deployed as ordinary stacks.

Only `model` and `public_sources` are imported before the first catalog request.

model.py                   request and response types
public_sources.py          the default sources
template_files.py          finds the templates in a folder
sources.py                 fetches the template collections, and caches their templates in memory
logo_files.py              finds the logos of the templates in a folder
logo_cache.py              a node's cache of logos
templates.py               the `Template` class, which selects the Coolify or Dokploy reader
coolify.py                 reads a Coolify template
dokploy.py                 reads a Dokploy template
dokploy_addresses.py       adapts the addresses in a Dokploy template to the user's domain and to HTTPS
values.py                  the passwords, domains and settings of an installation
project_draft.py           the compose project that is built from a template, and its files
template_warnings.py       warnings about domains, URLs and placeholders that will not work
image_metadata.py          the metadata that the project's images declare
database_servers.py        recognises database servers, and finds their data directories
data_mount_checks.py       compares the mounts with the data directories, and corrects them
ports.py                   remaps published ports, and sets route ports from the images
data_protection.py         configures the storage pool, volume replication and managed databases for the project
backups.py                 plans the backup schedules of the project's volumes
adaptation.py              applies the mount, port and protection changes, following the user's stored choices
host_access_and_logins.py  the host access that a template's apps need, and their initial login details
three_way_merge.py         three-way merge of a template update into a user's files
install_record.py          the stored record of a stack's template and choices
installing.py              plans and deploys a template
image_upgrade.py           finds newer images, and upgrades a stack to them
"""

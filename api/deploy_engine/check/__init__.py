"""Checks that refuse a deploy, or warn about its effects.

ciphertext.py           detects values that are still encrypted with SOPS
missing_secrets.py      rejects files that refer to secrets that their namespace lacks
old_copies.py           checks a plan for host paths whose live data is in a volume
replacement_checks.py   refuses to delete a serving service whose replacement could not start
second_writers.py       rejects plans that accidentally give a volume two writers
shared_names.py         rejects or warns about names that another stack has on a shared network
loss_warnings.py        warns about services and variables that a stack loses by switching to another file format
outdated_jobs.py        warns about standalone jobs that still use an image that a deploy replaces
ownership_warnings.py   warns about apps and jobs that leave their stack or Helm release
revert_warnings.py      warns about the domains, access restrictions and manual changes that a deploy removes
writable_layer_data.py  warns about databases and uploads that containers keep outside their volumes
"""

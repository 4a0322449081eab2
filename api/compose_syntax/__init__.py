"""Compose's syntax for variables, which compose files, env files and a stack's `variables_secret` share.

env_file.py       parses .env files
interpolation.py  variable interpolation
errors.py         `ComposeError`
"""

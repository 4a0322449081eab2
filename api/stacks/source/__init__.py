"""A stack's stored source: its files and their specs, from which it is rendered again without the client.

decrypted_values.py       keeps values that the client decrypted out of a stack's stored and exported compose files
deploy_method_history.py  the build methods of a stack's past deploys
legacy_stack_import.py    reconstructs the source and specs of a stack last deployed by version 0.7.0 or a mixed cluster
method_choice.py          chooses the build method of a git deploy
reinterpolation.py        interpolates a stack's stored compose files with both the old and the new stack variables
rendered_specs.py         loads a stack's specs, both as its files define them and with its settings applied
secret_variables.py       finds a stack's secret variables, and keeps them secret when users set them
stored_files.py           stores and loads the compose files that a stack was deployed from
stored_stack.py           applies settings to the specs from a stack's files, for a settings change or rollback
stored_variables.py       stores a stack's secret variables, so that its compose files contain only references to them
"""

"""Lookups in the records of stack deploys: their specs, sources, checkpoints and migration results.

git_stacks.py              queries about stacks that a pipeline deploys from a git repository
legacy_state_inference.py  fallbacks that infer a stack's current deploy and migration state the way version 0.6.0 did
rollback_targets.py        decides which deploys of a stack's history can be rolled back to
stack_deploys.py           lookups for a stack's deploys, and for the checkpoints, specs and settings that they refer to
stack_rendering.py         looks up a stack's stored source, the specs rendered from it, and any unapplied settings
stack_state.py             the current deploy of a stack, and the recorded results of its migrations
"""

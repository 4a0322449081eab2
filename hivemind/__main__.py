"""The entry point of ``python -m hivemind`` and of the ``hivemind`` command."""

import gc

lazy from hivemind import package_import_priority
lazy from hivemind.cli.main import main as run


def main() -> None:
    # Commands are short-lived and create little garbage, but garbage collection would take a fifth of their run time.
    gc.set_threshold(100_000)
    package_import_priority.install_finder()
    try:
        run()
    finally:
        gc.freeze()  # skips the interpreter's final garbage collections


if __name__ == "__main__":
    main()

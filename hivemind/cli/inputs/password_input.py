"""Read passwords and two-factor codes from a prompt or standard input.

This keeps them out of the shell history and the process list.
"""

import getpass
import sys
import warnings

import click

from hivemind.system.secret_files import BadSecretFile, decode_secret

password_stdin_option = click.option("--password-stdin", is_flag=True, help="Read the password from standard input.")
code_option = click.option("--code", help="Two-factor code or recovery code. Prompted for if needed.")


def prompt_two_factor_code(text: str = "Authenticator code, or a recovery code") -> str:
    """Prompt for a two-factor code. Without a terminal, read one line of standard input.

    Raises click.UsageError if the code is empty.
    """
    code = str(click.prompt(text, err=True)) if sys.stdin.isatty() else sys.stdin.readline().strip()
    if not code:
        raise click.UsageError("there is no terminal to ask for your two-factor code: use --code")
    return code


def ask_password(text: str, *, twice: bool = False) -> str:
    """Prompt for a password, and for its confirmation if `twice` is set.

    Without a terminal, read one line of standard input; the confirmation is then an optional second line. Raises
    click.UsageError if the password is empty or the two differ.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("error", getpass.GetPassWarning)
        try:
            if sys.platform == "win32" and not sys.stdin.isatty():
                raise getpass.GetPassWarning  # On Windows, getpass would wait for keys even without a console.
            return str(click.prompt(text, hide_input=True, confirmation_prompt=twice, err=True))
        except getpass.GetPassWarning:
            password = sys.stdin.readline().removeprefix("\ufeff").rstrip("\r\n")
    if not password:
        raise click.UsageError("there is no terminal to ask for the password: use --password-stdin")
    if twice and sys.stdin.readline().rstrip("\r\n") not in ("", password):
        raise click.UsageError("the passwords do not match")
    return password


def read_password_from_stdin() -> str:
    """Read a password from standard input, without its trailing newline.

    Raises click.UsageError if it is empty.
    """
    data = sys.stdin.buffer.read()
    try:
        password = decode_secret(data, "--password-stdin").rstrip("\r\n")
    except BadSecretFile as error:
        try:
            # On Windows, pipes have the console's code page.
            password = data.decode(sys.stdin.encoding).rstrip("\r\n")
        except UnicodeDecodeError:
            raise click.UsageError(str(error)) from None
    if not password:
        raise click.UsageError("--password-stdin: standard input has no password")
    return password

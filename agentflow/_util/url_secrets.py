"""Hides the secrets of a URL. Whatever shows the URL of a database passes it through `hide_secrets`."""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

SECRET_NAME: Final = re.compile(
    r"passw|secret|token$|(api|access|private)[-_]?key|credential|authorization|auth(?![a-z])|pwd|passphrase|cookies?$"
    r"|(?<![a-z])(pw|pass)$",
    re.IGNORECASE,
)
"""Matches the name of an option or a parameter whose value is probably a secret."""

_DATABASE: Final = re.compile(r"(postgres|mysql|mariadb|sqlite)[\w+]*:", re.IGNORECASE)
_PASSWORD: Final = re.compile(r"://?[^/:@\s]*:([^/\s]*)@")  # a `Path` has dropped one slash
# SQLAlchemy also accepts '@' in the user's name, and '/' or a space in the password.
_DATABASE_PASSWORD: Final = re.compile(r"://[^/:]*:([^@]*(?:@[^=]*)?)@")
_OPTION: Final = re.compile(r"[?&]([^?&=]*)=([^&]*(?:&[^&=]*(?=&|$))*)")
_SECRET_OPTION: Final = re.compile(r"key|app_?id|sig|.*signature", re.IGNORECASE)
_HARMLESS_OPTION: Final = re.compile(
    r"""(host|hostaddr|port|user|dbname|database|db|service|unix_socket|passfile|read_default_(file|group)
    |\w*timeout|keepalives\w*|target_session_attrs|load_balance_hosts|channel_binding|gssencmode
    |ssl_?(mode|ca|cert|rootcert|key|disabled|verify_\w+|check_hostname)|(application|program)_name
    |charset|collation|client_encoding|autocommit|sql_mode|uri|mode|cache|vfs|check_same_thread)=[^=]*
    |options=-c[+\ ]?search_path(=|%3D)(\w|,|%2C)+""",
    re.VERBOSE,
)


def hide_secrets(text: str) -> str:
    """Replace the password and the secret options of a URL with `***`.

    Drivers have many options that can carry a secret, such as `conninfo` and `init_command`. So a database's URL
    keeps only the values that are known to be harmless.

    Examples
    --------
    >>> hide_secrets("postgresql://ann:tiger@db/sales?sslmode=require&sslpassword=lily")
    'postgresql://ann:***@db/sales?sslmode=require&sslpassword=***'
    >>> hide_secrets("https://shop.example/orders?page=2&api_key=lily")
    'https://shop.example/orders?page=2&api_key=***'
    """
    is_database = _DATABASE.match(text) is not None
    password = _DATABASE_PASSWORD if is_database else _PASSWORD
    # Positions rather than substitutions, because the matches overlap if a delimiter was not escaped.
    hidden = {at for found in password.finditer(text) for at in range(*found.span(1))}
    for option in _OPTION.finditer(text):
        is_unknown = is_database and not _HARMLESS_OPTION.fullmatch(option[0][1:])
        if is_unknown or SECRET_NAME.search(option[1]) or _SECRET_OPTION.fullmatch(option[1]):
            hidden.update(range(*option.span(2)))
    if not hidden:
        return text
    parts = groupby(range(len(text)), hidden.__contains__)
    return "".join("***" if is_hidden else "".join(text[at] for at in part) for is_hidden, part in parts)

"""Hides the secrets of a URL. Whatever shows the URL of a database passes it through `hide_secrets`.

Law: text that may be a part of a password is hidden, even if the driver reads it as a host, a database or an option.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

MASK: Final = "***"

SECRET_NAME: Final = re.compile(
    r"passw|secret|token$|(api|access|private)[-_]?key|credential|authorization|auth(?![a-z])|pwd|passphrase|cookies?$"
    r"|(?<![a-z])(pw|pass)$",
    re.IGNORECASE,
)
"""Matches the name of an option or a parameter whose value is probably a secret."""

PASSWORD_OPTION: Final = re.compile(r"[?&;,\s](?=\w*=)\w*(passw|secret|pwd)\w*=", re.IGNORECASE)
"""Matches the start of an option that holds a password. The lookahead keeps the search linear."""

_MAX_DATABASES: Final = 8
"""Each database's URL in a text is read to the end of that text, so everything after this many is hidden."""

_DATABASE: Final = re.compile(r"(postgres|mysql|mariadb|sqlite)[\w+]{0,40}:(?=[/?])", re.IGNORECASE)
_PASSWORD: Final = re.compile(r"://?[^/:@\s]*:([^/\s]*)@")  # a `Path` has dropped one slash
# The longest text that may be the password. SQLAlchemy accepts '@' in the user's name, and '/' in the password.
_DATABASE_PASSWORD: Final = re.compile(r"//?(?P<user>[^/:]*|[^/:?][^:?]*):(?P<password>.*)@", re.DOTALL)
_OPTION: Final = re.compile(r"[?&]([^?&=]*)=([^&]*(?:&[^&=]*(?=&|$))*)")
_OPTION_NAME: Final = re.compile(r"[?&]([^?&=]*)=")
_SECRET_OPTION: Final = re.compile(
    r"(amp;)?((app|client|consumer|licen[cs]e|registration|subscription|user|ws)?[-_]?key|app_?id|sig|.*signature)",
    re.IGNORECASE,
)
_HARMLESS_OPTION: Final = re.compile(
    r"""(host|hostaddr|port|user|dbname|database|db|service|unix_socket|passfile|read_default_(file|group)
    |\w*timeout|keepalives\w*|target_session_attrs|load_balance_hosts|channel_binding|gssencmode
    |ssl_?(mode|ca|cert|rootcert|key|disabled|verify_\w+|check_hostname)|(application|program)_name
    |charset|collation|client_encoding|autocommit|sql_mode|uri|mode|cache|vfs|check_same_thread)=[^=]*
    |options=-c[+\ ]?search_path(=|%3D)(\w|,|%2C)+""",
    re.VERBOSE,
)
_OPAQUE_OPTION: Final = re.compile(r"(password|sslpassword|ssl_key_password|options|init_command)=.*")
"""Matches the drivers' usual options whose values are not harmless."""


def hide_secrets(text: str) -> str:
    """Replace the password and the secret options of a URL with `***`.

    Drivers have many options that can carry a secret, such as `conninfo` and `init_command`. So a database's URL
    keeps only the values that are known to be harmless, and nothing after a password whose end is ambiguous.

    Examples
    --------
    >>> hide_secrets("postgresql://ann:tiger@db/sales?sslmode=require&sslpassword=lily")
    'postgresql://ann:***@db/sales?sslmode=require&sslpassword=***'
    >>> hide_secrets("postgresql://ann:p@tiger/lily@db")
    'postgresql://ann:***'
    >>> hide_secrets("https://shop.example/orders?page=2&api_key=lily")
    'https://shop.example/orders?page=2&api_key=***'
    """
    # Spans rather than substitutions, because the matches overlap if a delimiter was not escaped.
    parts = []
    done = 0
    for start, end in sorted(_secret_spans(text)):
        if done < start < end:
            parts += [text[done:start], MASK]
        if start < end:
            done = max(done, end)
    return "".join([*parts, text[done:]])


def may_have_secrets(text: str) -> bool:
    """Return False if `hide_secrets` would change no part of a text. This is much faster, and every print calls it."""
    if "@" in text:
        return True
    if "=" not in text or not (names := _OPTION_NAME.findall(text)):
        return False
    return any(map(_is_secret_option, set(names))) or _DATABASE.search(text) is not None


def _secret_spans(text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each part to hide. They may be empty, and may overlap."""
    yield from (found.span(1) for found in _PASSWORD.finditer(text))
    schemes = list(_DATABASE.finditer(text))
    for count, scheme in enumerate(schemes):
        if login := _DATABASE_PASSWORD.match(text, scheme.end()):
            yield login.span("password")
        start = _ambiguous_password_at(text, scheme.end()) if count < _MAX_DATABASES else scheme.end()
        if start is not None:
            yield start, len(text)
            break
    for option in _OPTION.finditer(text):
        is_unknown = bool(schemes) and not _HARMLESS_OPTION.fullmatch(option[0][1:])
        if is_unknown or _is_secret_option(option[1]):
            yield option.span(2)
        # The value may be another URL, as in a request to a proxy.
        for nested in _OPTION_NAME.finditer(text, *option.span(2)):
            if _is_secret_option(nested[1]):
                yield nested.end(), option.end()


def _is_secret_option(name: str) -> bool:
    return bool(SECRET_NAME.search(name) or _SECRET_OPTION.fullmatch(name))


def has_ambiguous_password(url: str) -> bool:
    """Return whether a driver may take a part of a database URL's password for a host, a database or an option.

    Examples
    --------
    >>> has_ambiguous_password("mysql://ann:p@tiger/lily@db"), has_ambiguous_password("mysql://ann@corp:p/w@db")
    (True, False)
    >>> has_ambiguous_password("mysql://db?password=p&w=1"), has_ambiguous_password("mysql://db?password=p&port=1")
    (True, False)
    """
    return _ambiguous_password_at(url, url.find(":") + 1) is not None


def _ambiguous_password_at(text: str, after_scheme: int) -> int | None:
    """Return the position of the first password that may go on beyond the end that SQLAlchemy finds."""
    login = _DATABASE_PASSWORD.match(text, after_scheme)
    # SQLAlchemy ends a password at its first '@', and finds none after a user's name with a '/'.
    if login and ("@" in login["password"] or "/" in login["user"]):
        return login.start("password")
    if option := PASSWORD_OPTION.search(text, after_scheme):
        later = filter(None, text[option.end() :].split("&")[1:])
        if not all(_HARMLESS_OPTION.fullmatch(each) or _OPAQUE_OPTION.fullmatch(each) for each in later):
            return option.end()
    return None

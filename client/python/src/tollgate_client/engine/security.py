"""Loads the client's access token and TLS settings."""

import os
import ssl
from collections.abc import Callable
from pathlib import Path

from tollgate_client.errors import invalid


def token_source(given: str | None) -> Callable[[], str | None]:
    """Returns a function that provides the current access token. Errors never contain the token."""
    token = given or os.environ.get("TOLLGATE_TOKEN")
    if token:
        checked = _checked(token, "token" if given else "TOLLGATE_TOKEN")
        return lambda: checked
    file = os.environ.get("TOLLGATE_TOKEN_FILE")
    # Read the file each time, since tokens are rotated while programs run.
    return (lambda: _read(file)) if file else lambda: None


def _read(file: str) -> str:
    try:
        text = Path(file).read_text()
    except (OSError, UnicodeError) as error:
        raise invalid("TOLLGATE_TOKEN_FILE", f"cannot be read: {error}") from None
    return _checked(text, "TOLLGATE_TOKEN_FILE")


def _checked(token: str, name: str) -> str:
    # Token files often end with a newline.
    token = token.strip() if isinstance(token, str) else ""
    if not token or not token.isascii() or not token.isprintable() or " " in token:
        raise invalid(name, "must be one word of ASCII characters")
    return token


def tls_for(nodes: tuple[str, ...], given: ssl.SSLContext | None) -> Callable[[str], ssl.SSLContext | None]:
    """Returns a function that gives the TLS context for a node's URL, or None for plain HTTP."""
    context, file = given, (any(map(_is_secure, nodes)) and os.environ.get("TOLLGATE_CA")) or None
    if context is None and file:
        try:
            context = _trusting(file)
        except (OSError, ssl.SSLError) as error:
            raise invalid("TOLLGATE_CA", f"{file!r} is not a PEM certificate file: {error}") from None

    def tls(node: str) -> ssl.SSLContext | None:
        nonlocal context
        if not _is_secure(node):
            return None
        # Load the system's CA certificates lazily, because that is slow. Reload them if gevent has replaced the class since.
        context = given or (context if type(context) is ssl.SSLContext else _trusting(file))
        return context

    return tls


def _trusting(file: str | None) -> ssl.SSLContext:
    """Returns a context that trusts the authorities in `file`, or else those of the system."""
    context = ssl.create_default_context(cafile=file)
    if file:
        # An authority from `openssl req -x509` states no key usage. The nodes and the other clients accept it.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _is_secure(node: str) -> bool:
    return node.startswith("https:")

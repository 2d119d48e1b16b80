"""Reads the addresses of a client, and completes them from the environment."""

import os
import re
import ssl
from collections.abc import Sequence

from .endpoint import Endpoint, split_token

DEFAULT_PORT = 8470
DEFAULT_URL = f"http://127.0.0.1:{DEFAULT_PORT}"
VARIABLES = ("SPILLGATE_URLS", "SPILLGATE_URL")


def endpoints(url: str | Sequence[str] | None, token: str | None, tls: ssl.SSLContext | None) -> list[Endpoint]:
    """Return the nodes in order of preference. The environment's token is for its own addresses and the default."""
    defaults = [text for text in (*map(_variable, VARIABLES), DEFAULT_URL) if text]
    trusted = _split(defaults)
    urls = _split(defaults[0] if url is None else url)
    if not urls:
        raise ValueError("the url is an empty list, it must have an address like http://host:port")

    if token is None:
        token = next((found for _, found in map(split_token, urls) if found), None)
    return [Endpoint(one, token, tls, _variable("SPILLGATE_TOKEN") if one in trusted else None) for one in urls]


def of_environment() -> tuple[str, list[str]]:
    """Return the variable that a client without a `url` would use, and its addresses. Both are empty without one."""
    return next(((name, _split(text)) for name in VARIABLES if (text := _variable(name))), ("", []))


def _variable(name: str) -> str | None:
    return os.environ.get(name, "").strip() or None


def _split(urls: str | Sequence[str]) -> list[str]:
    """Return the single addresses. One text may have several."""
    texts = [urls] if isinstance(urls, str) else urls
    return [url.rstrip("/,;") for text in texts for url in re.split(r"[\s,;]+(?=https?:|unix:)", text.strip())]

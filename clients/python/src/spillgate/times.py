"""Writes a `datetime` in the forms that the daemon reads."""

from collections.abc import Mapping
from datetime import UTC, date, datetime
from typing import Any
from zoneinfo import ZoneInfo


def with_times(content: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a rule, settings or a query with its times as text."""
    if isinstance(starts := content.get("starts"), date):
        content = {**content, "starts": _local(starts, content.get("timezone"))}
    if isinstance(scheduled := content.get("scheduled"), Mapping):
        content = {**content, "scheduled": with_times(scheduled)}
    for name in ("expires_at", "from", "ended_after", "ended_before"):
        if isinstance(time := content.get(name), date):
            content = {**content, name: _instant(name, time)}
    return content


def _instant(name: str, time: date) -> str:
    if not isinstance(time, datetime) or time.utcoffset() is None:
        raise ValueError(f"{name} is {time}, it must be a datetime with a time zone, like datetime.now(UTC)")
    return time.astimezone(UTC).isoformat()


def _local(time: date, timezone: str | None) -> str:
    if not isinstance(time, datetime):
        return time.isoformat()
    if time.utcoffset() is not None:
        try:
            time = time.astimezone(UTC if timezone == "UTC" else ZoneInfo(timezone or ""))
        except (KeyError, ValueError, OSError):
            raise ValueError(
                f"starts is {time}, which needs a timezone like 'Asia/Tokyo' beside it, not {timezone!r}"
            ) from None
    return time.replace(tzinfo=None).isoformat(timespec="seconds")

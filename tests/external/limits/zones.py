"""Prints the boundaries of calendars in every time zone, as Python's zoneinfo computes them.

Each line has a zone, a rate, a start, the first boundary, the number of boundaries in ten years, and their checksum.
"""

import calendar
import zoneinfo
from datetime import datetime, timedelta

FIRST, END = 2026, 2036


def monthly(start, months):
    for month in range(0, (END - FIRST) * 12, months):
        year, month = start.year + month // 12, month % 12 + 1
        yield start.replace(year=year, month=month, day=min(start.day, calendar.monthrange(year, month)[1]))


def daily(start, days):
    return (start + timedelta(days=day) for day in range(0, (END - FIRST) * 366, days))


# clocks skip or repeat these times in some zones
TIMES = [(0, 0), (1, 30), (2, 30)]
CALENDARS = [
    *(("1/month", list(monthly(datetime(FIRST, 1, day, *time), 1))) for day in (1, 28, 29, 30, 31) for time in TIMES),
    *(("1/d", list(daily(datetime(FIRST, 1, 1, *time), 1))) for time in TIMES),
    ("1/w", list(daily(datetime(FIRST, 1, 3, 23, 30), 7))),
    ("1/quarter", list(monthly(datetime(FIRST, 1, 31), 3))),
    ("1/year", list(monthly(datetime(FIRST, 1, 31), 12))),
]
SECOND = timedelta(seconds=1)
LOCAL = [[(time - datetime(1970, 1, 1)) // SECOND for time in times] for _, times in CALENDARS]

for name in sorted(zoneinfo.available_timezones() - {"Factory", "localtime"}):
    offset = zoneinfo.ZoneInfo(name).utcoffset
    for (rate, times), local in zip(CALENDARS, LOCAL, strict=True):
        seconds = [second - int(offset(time).total_seconds()) for time, second in zip(times, local, strict=True)]
        checksum = sum(place * second for place, second in enumerate(seconds, 1))
        print(name, rate, times[0].isoformat(), seconds[0], len(seconds), checksum)

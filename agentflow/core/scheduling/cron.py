"""Cron expressions, evaluated by `cronsim` with the semantics of Debian's cron.

This module reads no clock. The next time is always strictly after the given one.
"""

from __future__ import annotations

import datetime as dt
from typing import Final

from cronsim import CronSim, CronSimError

from agentflow.errors import InvalidConfig

_FIELDS: Final = (("minute", 0, 59), ("hour", 0, 23), ("day", 1, 31), ("month", 1, 12), ("weekday", 0, 7))
_SHORT: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_SOME_DAY: Final = dt.datetime(2000, 1, 1)


class Cron:
    """A cron expression: minute, hour, day of the month, month, day of the week.

    Each field is `*`, a number, a range `1-5`, a list `1,15` or a step `*/10`. Months and weekdays may be
    given by name. If both day fields are restricted, a day needs to match only one of them. `L` is the last
    day of the month, `5L` its last Friday, and `mon#2` its second Monday.

    Parameters
    ----------
    line : str
        Five fields, or an alias such as `@daily`.

    Raises
    ------
    InvalidConfig
        If the expression is invalid or matches no date.

    Examples
    --------
    >>> import datetime as dt
    >>> Cron("30 6 * * mon-fri").after(dt.datetime(2026, 12, 25, 7, 0))  # a Friday
    datetime.datetime(2026, 12, 28, 6, 30)
    >>> Cron("61 * * * *")
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: '61 * * * *' has no valid minute: '61' is not within 0 and 59
    """

    def __init__(self, line: str) -> None:
        self.line = line
        parts = _SHORT.get(line.strip().lower(), line).split() if isinstance(line, str) else []
        if len(parts) != len(_FIELDS):
            raise InvalidConfig(
                f"a cron expression has five fields, as in '30 6 * * mon-fri' for 6:30 on weekdays, not {line!r}",
                field="cron",
                value=line,
            )
        self._expression = " ".join(parts)
        for field, text in enumerate(parts):
            for part in text.split(","):
                if not _is_valid(field, part):
                    raise InvalidConfig(
                        f"{line!r} has no valid {_FIELDS[field][0]}: {_describe_error(field, part)}",
                        field="cron",
                    )
        self.after(_SOME_DAY)

    def after(self, moment: dt.datetime) -> dt.datetime:
        """Return the next matching time after `moment`, in its time zone if it has one.

        When the clocks change, a fixed time such as `30 2 * * *` comes once: at 3:00 if 2:30 is skipped. An expression
        whose minute or hour begins with `*` follows the clock, also through a repeated hour.
        """
        try:
            # In the second pass of a repeated hour, cronsim starts with the fixed times of the first.
            return next(
                found
                for found in CronSim(self._expression, moment)
                if moment.tzinfo is None or found.timestamp() > moment.timestamp()
            )
        except (CronSimError, StopIteration):
            raise InvalidConfig(
                f"{self.line!r} names a day that no year has", field="cron", value=self.line
            ) from None

    def __repr__(self) -> str:
        return f"Cron({self.line!r})"


def _is_valid(field: int, text: str) -> bool:
    """Return whether cronsim accepts this text in one field."""
    try:
        CronSim(" ".join(text if each == field else "*" for each in range(len(_FIELDS))), _SOME_DAY)
    except CronSimError:
        return False
    return True


def _describe_error(field: int, part: str) -> str:
    """Describe what is wrong with one item of a field. cronsim's own error names only the field."""
    _, least, most = _FIELDS[field]
    span, _, step = part.partition("/")
    if _is_valid(field, span):
        return f"{step!r} is not a step; use a whole number from 1"
    for end in span.split("-", 1):
        if end == "*" or not _is_valid(field, end):
            return f"{end!r} is not within {least} and {most}"
    return f"{part!r} ends before it begins"

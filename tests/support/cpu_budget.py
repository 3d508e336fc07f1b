"""Prints the CPU time of CI's extended suite as a multiple of the standard suite's, beside its budget.

`python cpu_budget.py STANDARD EXTENDED` reads the two files that `cpu_clock.py --save` has written. Minutes differ between
machines by a factor of three, but this multiple hardly does.
"""

import sys
from pathlib import Path

BUDGET = 7.0
"""At this multiple, `.ci/run` takes about 20 minutes on two slow cores."""


def describe(*, standard_secs, extended_secs):
    multiple = round(extended_secs / standard_secs, 1)
    text = f"-- the extended suite took {multiple} times the CPU time of the standard suite; the budget is {BUDGET}"
    if multiple > BUDGET:
        excess_secs = extended_secs - BUDGET * standard_secs
        text += f'\n-- this is {excess_secs:.0f} CPU seconds OVER THE BUDGET; see "The budget" in .github/CONTRIBUTING.md'
    return text


if __name__ == "__main__":
    standard, extended = (float(Path(name).read_text()) for name in sys.argv[1:])
    print(describe(standard_secs=standard, extended_secs=extended))

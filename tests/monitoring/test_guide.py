"""The tables of the manual are those of the code; `pytest --rewrite` writes them."""

import re
from pathlib import Path

import pytest

import agentflow.monitoring
from agentflow.monitoring.metrics_catalogue import METRICS, PREFIX

PACKAGE = Path(agentflow.monitoring.__file__).parent
PAGE = PACKAGE.parents[1] / "notebooks" / "guide" / "reference" / "monitoring.md"


def metrics():
    for each in METRICS.values():
        labels = ", ".join(f"`{label}`" for label in each.labels)
        yield f"| `{PREFIX}{each.name}` | {each.kind} | {labels} | {each.about} |"


def alerts():
    text = (PACKAGE / "alerts.yml").read_text(encoding="utf-8")
    for name, when in re.findall(r"- alert: (\w+)\n +# (.*)\n", text):
        yield f"| `{name}` | {when} |"


@pytest.mark.parametrize(
    ("head", "rows"), [("| Metric | Type | Divided by | Says |", metrics), ("| Alert | Fires when |", alerts)]
)
def test_a_table_of_the_manual_is_that_of_the_code(head, rows, pytestconfig):
    page = PAGE.read_text(encoding="utf-8")
    found = re.search(rf"(?<={re.escape(head)}\n)\|[-|]+\|\n((?:\|.*\n)*)", page)
    expected = "".join(f"{row}\n" for row in rows())
    assert expected
    if pytestconfig.getoption("--rewrite"):
        PAGE.write_text(page[: found.start(1)] + expected + page[found.end(1) :], encoding="utf-8")
    else:
        assert found[1] == expected, "`pytest --rewrite` writes it"

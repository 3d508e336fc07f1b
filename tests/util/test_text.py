"""No control character of a user's name reaches a terminal, and no other character is changed."""

import io
import logging
import unicodedata

from hypothesis import given
from hypothesis import strategies as st

from agentflow._util.text import visible, visible_lines
from agentflow.cli.output import TextConsole, table_of
from agentflow.monitoring.logs import LineHandler
from agentflow.observe.explaining import Explanation, Finding

NAME = "a\x1b[2J\r\x9b\u202e:smile:"
SHOWN = r"a\x1b[2J\r\x9b\u202e:smile:"


@given(st.text(st.characters(max_codepoint=0x2100)))
def test_control_characters_are_escaped_and_printable_text_stays(text):
    assert not any(unicodedata.category(each) == "Cc" for each in visible(text))
    assert visible_lines(text).count("\n") == text.count("\n")
    assert visible(text) == text or not text.isprintable()


def test_lines_and_tables_of_commands_show_a_name_escaped():
    screen = TextConsole(file=io.StringIO(), width=200)
    screen.print(NAME)
    screen.print(table_of([{"name": f"{NAME}\n[/b]"}]))
    line, table = screen.file.getvalue().split("\n", 1)
    assert line == SHOWN
    assert rf"{SHOWN}\n[/b]" in table


def test_explanations_and_logs_show_a_name_escaped():
    assert Explanation([Finding("failed", NAME)]) == SHOWN
    stream = io.StringIO()
    LineHandler(json=False, stream=stream).handle(logging.makeLogRecord({"msg": NAME}))
    assert stream.getvalue().endswith(f" {SHOWN}\n")


def test_logs_show_the_text_of_an_exception_escaped():
    stream, error = io.StringIO(), ValueError(NAME)
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (ValueError, error, None)})
    LineHandler(json=False, stream=stream).handle(record)
    assert stream.getvalue().endswith(f" failed\nValueError: {SHOWN}\n")

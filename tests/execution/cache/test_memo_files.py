"""The record of the files that a memoized helper has read."""

import threading

from agentflow.execution.cache.observing import memo_files
from agentflow.execution.cache.observing.memo_files import files_of_memo, forget_outdated
from agentflow.execution.file_facts.facts import Aspect, current_fact


def test_a_call_that_finds_a_helper_empty_keeps_the_file_that_another_has_read_again(tmp_path, monkeypatch):
    path, name = tmp_path / "rate.txt", str(tmp_path)
    key, is_unchanged = (Aspect.CONTENTS, str(path)), memo_files.is_unchanged

    def begin_and_load():
        forget_outdated(name)
        files_of_memo(name)[key] = current_fact(*key)

    def let_other_call_overtake(fact):
        if other.ident is None:
            other.start()
            other.join(0.1)
        return is_unchanged(fact)

    path.write_text("2")
    begin_and_load()
    path.write_text("30")
    other = threading.Thread(target=begin_and_load)
    monkeypatch.setattr(memo_files, "is_unchanged", let_other_call_overtake)
    forget_outdated(name)
    other.join()
    assert is_unchanged(files_of_memo(name)[key])

"""When a node returns freed memory to the operating system."""

import threading

from polling import until

from agentflow.objects import allocators


def test_memory_is_trimmed_once_after_many_objects_were_freed(monkeypatch):
    threads = []
    monkeypatch.setattr(allocators, "trim", lambda: threads.append(threading.current_thread()))
    trimmer = allocators.Trimmer()
    objects = [object() for _ in range(2 * allocators.MANY_OBJECTS)]
    trimmer.check()
    objects.clear()
    trimmer.check()
    until(lambda: threads)
    threads[0].join()
    trimmer.check()
    trimmer._upkeep.close()
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()

from agentflow.core.custom_nodes.stable import restored
from agentflow.runtime.stable import StableMemory


def test_a_disk_gives_back_what_was_written_type_for_type():
    disk = StableMemory()
    assert disk.load() == {}
    disk.save({"promised": (1, "a"), "votes": {"a"}})
    disk.save({"term": 3})
    assert restored(disk.load()) == {"promised": (1, "a"), "votes": {"a"}, "term": 3}


def test_loading_a_value_leaves_its_class_as_it_is():
    class Ballot:
        quorum = 2

    disk = StableMemory()
    disk.save({"promised": Ballot()})
    Ballot.quorum = 3
    assert type(restored(disk.load())["promised"]) is Ballot
    assert Ballot.quorum == 3

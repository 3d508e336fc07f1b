import pytest

from agentflow.core.custom_nodes.stable import restored
from agentflow.errors import InvalidConfig
from agentflow.runtime.stable import StableDisk, StableMemory
from agentflow.storage import MemoryDisk, SqliteDisk


@pytest.fixture(params=["memory", "in bytes", "in a file"])
def reopened(request, tmp_path):
    """Give a disk, and the same again after its process has ended."""
    if request.param == "memory":
        disk = StableMemory()
        yield lambda: disk
    elif request.param == "in bytes":
        below = MemoryDisk()
        yield lambda: StableDisk(below)
    else:
        opened = []

        def again():
            for each in opened:
                each.close()
            opened.append(SqliteDisk(tmp_path / "a.db", "a"))
            return StableDisk(opened[-1])

        yield again
        opened[-1].close()


def test_a_disk_gives_back_what_was_written_type_for_type(reopened):
    disk = reopened()
    assert disk.load() == {}
    disk.save({"promised": (1, "a"), "votes": {"a"}})
    disk.save({"term": 3})
    assert restored(reopened().load()) == {"promised": (1, "a"), "votes": {"a"}, "term": 3}


def test_plain_values_stay_in_the_format_that_a_first_version_reads_and_writes(tmp_path):
    below = SqliteDisk(tmp_path / "a.db", "a")
    below.save_stable({"term": 2, "log": [["x", 1]]})
    disk = StableDisk(below)
    assert disk.load() == {"term": 2, "log": [["x", 1]]}
    disk.save({"term": 3})
    assert below.load_stable() == {"term": 3, "log": [["x", 1]]}
    below.close()


def test_what_a_file_cannot_hold_is_refused_by_name_and_changes_nothing():
    disk = StableDisk(MemoryDisk())
    disk.save({"term": 1})
    with pytest.raises(InvalidConfig, match="'stream'"):
        disk.save({"stream": (each for each in "ab")})
    assert disk.load() == {"term": 1}


def test_loading_a_value_leaves_its_class_as_it_is(reopened):
    class Ballot:
        quorum = 2

    reopened().save({"promised": Ballot()})
    Ballot.quorum = 3
    assert type(restored(reopened().load())["promised"]) is Ballot
    assert Ballot.quorum == 3

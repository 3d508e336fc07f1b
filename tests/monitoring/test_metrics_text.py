"""What is written of readings."""

from agentflow.monitoring.metrics import text_of
from agentflow.monitoring.metrics_samples import Reading, Sample


def test_of_two_leaders_the_later_one_tells_of_the_cluster():
    old = Reading((Sample("runs_open", (), 7), Sample("raft_term", ("m1",), 3)), term=3)
    new = Reading((Sample("runs_open", (), 2), Sample("raft_term", ("m2",), 4)), term=4)
    for readings in ([old, new], [new, old]):
        lines = text_of(readings).splitlines()
        assert [each for each in lines if each.startswith("agentflow_runs_open")] == [
            "agentflow_runs_open 2.0"
        ]
        assert len([each for each in lines if each.startswith("agentflow_raft_term")]) == 2


def test_a_bucket_has_all_that_are_no_longer_than_its_bound():
    counts = (1, 0, 2, *[0] * 7, 4)
    lines = text_of([Reading((Sample("lock_wait_seconds", ("w1",), 99.5, counts),))]).splitlines()
    found = [each.split() for each in lines if each.startswith("agentflow_lock_wait_seconds")]
    assert [value for _, value in found] == ["1.0", "1.0", *["3.0"] * 8, "7.0", "7.0", "99.5"]


def test_names_of_nodes_stay_names():
    text = text_of([Reading((Sample("raft_term", ('m"1\n',), 1),))])
    assert 'agentflow_raft_term{node="m\\"1\\n"} 1.0' in text

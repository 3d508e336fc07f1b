"""The sequence in which a lane serves its tickets."""


def test_pooled_tickets_decide_between_runs_and_ordinals_within_a_run(bench):
    """This is the example in the docstring of `lanes`. The end of `first` makes `a2` ready."""
    bench.workers(slots=1)
    bench.submit({"first": [], "a2": ["first"], "a5": []}, order=(1, 2, 5))
    bench.submit({"b": []}, at=1.0)
    served = []
    for at in 2.0, 3.0, 4.0:
        bench.report(bench.take()[0], at=at)
        served += [start.run.ids[start.task] for start in bench.placed]
    assert served == ["a2", "b", "a5"]

"""A run says how many of its results came from the cache, and how old they are."""

import time
import types

import pytest
from cached import Notebook, cached_tasks
from polling import SOON, until

import agentflow as af
from agentflow.cluster.run import progress_of
from agentflow.execution.cache import serving
from agentflow.notebook.pictures.run import run_svg
from agentflow.observe.status import run_status


@pytest.mark.parametrize("is_dynamic", [False, True])
def test_the_repr_and_the_picture_give_the_number_and_ages_of_cached_results(
    tmp_path, monkeypatch, is_dynamic
):
    def submit(items, hours_ago):
        clock = types.SimpleNamespace(time=lambda: time.time() - 3600 * hours_ago, monotonic=time.monotonic)
        monkeypatch.setattr(serving, "time", clock)
        flow = af.Workflow("sizes")
        flow.map(abs, flow.add(list, items) if is_dynamic else items)
        return cluster.submit(flow).wait(SOON)

    with Notebook(tmp_path).cluster() as cluster:
        assert "cache" not in repr(submit([1], 50))
        submit([2], 3.5)
        run, remark = submit([1, 2, 3], 0), "2 from the cache, 3 hours to 2 days old"
        until(lambda: repr(run).endswith(f" completed; {remark}>"))
        assert remark in run_svg(run_status(progress_of(run)))
        assert len(cached_tasks(run)) == 2
        assert "cache" not in repr(run.retry(failed_only=False).wait(SOON))
    assert "cache" not in repr(run)

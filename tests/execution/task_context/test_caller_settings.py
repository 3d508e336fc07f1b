"""The options of pandas for tasks that share a process."""

import contextlib

import pandas as pd
import pytest

import agentflow as af
from agentflow.execution.task_context.caller_settings import (
    CallerSettings,
    has_pandas_overrides,
    pandas_overrides,
)

KEY = "mode.string_storage"


def test_an_option_stays_until_the_last_task_that_set_it_has_ended():
    before, first = pd.get_option(KEY), contextlib.ExitStack()
    first.enter_context(pandas_overrides({KEY: "python"}))
    with pandas_overrides({KEY: "python", "display.max_rows": 3, "of.another.version": 1}):
        first.close()
        assert (pd.get_option(KEY), pd.get_option("display.max_rows")) == ("python", 3)
    assert pd.get_option(KEY) == before
    assert not has_pandas_overrides()


@pytest.mark.parametrize("wanted", [{}, {"pandas options": {KEY: "pyarrow"}}], ids=["default", "other"])
def test_a_task_that_finds_the_option_of_another_run_is_warned_and_leaves_it(wanted):
    with (
        pandas_overrides({KEY: "python"}),
        pytest.warns(RuntimeWarning, match="another run has set it"),
    ):
        assert CallerSettings(wanted).call(lambda: pd.get_option(KEY)) == "python"


def test_a_task_on_a_thread_is_warned_if_the_notebook_has_changed_an_option_back():
    with pd.option_context(KEY, "python"):
        settings = CallerSettings.capture()
    with pytest.warns(RuntimeWarning, match="threads share the notebook's options"):
        assert settings.call(lambda: pd.get_option(KEY)) != "python"


def test_an_option_that_another_run_sets_during_a_batch_is_reported(monkeypatch):
    monkeypatch.setattr(CallerSettings, "capture", CallerSettings)  # as from a program with the defaults
    other_run = contextlib.ExitStack()

    def step(item):
        if item == 98:
            other_run.enter_context(
                pandas_overrides({"compute.use_numexpr": not pd.options.compute.use_numexpr})
            )

    with (
        other_run,
        af.Cluster(masters=1, workers=1, max_tasks=1) as cluster,
        pytest.warns(Warning, match="another run has set it"),
    ):
        cluster.map(step, range(100)).result()

"""Charts follow the program's `rcParams`, in other processes and through the cache."""

import sys

import pytest

import agentflow as af

mpl = pytest.importorskip("matplotlib")


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_a_change_of_rc_params_recomputes_only_the_tasks_that_draw(executor, tmp_path):
    def widths():
        import matplotlib.figure

        first = matplotlib.figure.Figure().get_figwidth()
        with matplotlib.rc_context({"figure.figsize": (1, 1)}):
            own = matplotlib.figure.Figure().get_figwidth()
        return first, own, matplotlib.figure.Figure().get_figwidth()

    flow = af.Workflow("charts")
    chart = flow.add(widths)
    flow.add(lambda: 1)
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor, cache=tmp_path) as cluster:
        cluster.submit(flow).wait()
        for width in 3, 9:
            with mpl.rc_context({"figure.figsize": (width, 4.8)}):
                assert len(cluster.outdated(flow)) == 1
                assert cluster.submit(flow).result(chart) == (width, 1, width)
                assert len(cluster.outdated(flow)) == 0


@pytest.mark.slow
def test_a_worker_process_imports_matplotlib_only_to_draw_and_warns_of_an_unseen_figure():
    pytest.importorskip("matplotlib_inline")

    def show():
        import matplotlib.pyplot as plt

        plt.switch_backend("module://matplotlib_inline.backend_inline")
        plt.figure()
        with pytest.warns(RuntimeWarning, match="return plt.gcf"):
            plt.show()

    with (
        mpl.rc_context({"lines.solid_capstyle": "round"}),
        af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster,
    ):
        assert not cluster.submit(lambda: "matplotlib" in sys.modules).result()
        cluster.submit(show).result()

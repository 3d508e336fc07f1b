"""Views in which nothing happens are rarely drawn. `bench_live.py --idle` measures what that costs."""

import pytest
from playwright.sync_api import expect
from polling import until

VIEWS = """
import agentflow as af, json, threading
cluster, end = af.Cluster(masters=3, workers=1), threading.Event()
cluster.kill(cluster.leader)
run = cluster.submit(end.wait)
sim = af.Simulation(masters=3, seed=1).run_for(5)
panel = cluster.watch()
af.dashboard(panel, run, cluster.watch("workers"), sim)
"""
# Returns the paints per second of each view, and the number of animations, while the run's clock advances by four seconds.
COUNT = """() => new Promise((done) => {
    const views = [...document.querySelectorAll(".af-live")];
    const clock = () => {
        const [, minutes, seconds] = views[1].textContent.match(/running for (?:(\\d+) min ?)?([\\d.]*)/);
        return 60 * (minutes || 0) + Number(seconds);
    };
    const [began, before, animations] = [clock(), views.map((each) => each.dataset.n), new Set()];
    const look = () => {
        for (const view of views) for (const each of view.getAnimations({ subtree: true })) animations.add(each);
        const seconds = clock() - began;
        if (seconds < 4) requestAnimationFrame(look);
        else done([views.map((each, i) => (each.dataset.n - before[i]) / seconds), animations.size]);
    };
    look();
})"""


@pytest.mark.slow
def test_idle_views_animate_nothing_until_time_is_slowed_down(sheet):
    book = sheet(VIEWS, height=2600)
    assert book.run()
    panel = book.at("af-cluster")
    expect(book.page.locator(".af-live[data-n]")).to_have_count(4)
    expect(book.at("af-run")).to_contain_text("1 running")
    expect(panel).to_contain_text("2 won")
    until(lambda: book.execute("print(json.loads(panel.snapshot)['steady'])") == "True\n")
    book.page.wait_for_function(
        "() => [...document.querySelectorAll('.af-live')].every((e) => !e.getAnimations({subtree: true}).length)"
    )
    paints_per_second, animations = book.page.evaluate(COUNT)
    assert animations == 0
    assert max(paints_per_second) < 2.5

    panel.get_by_role("button", name="network").click()
    panel.get_by_label("speed").select_option("0.2")
    book.page.wait_for_function("e => e.querySelector('.af-m-beat')", arg=panel.element_handle())
    book.execute("end.set()")

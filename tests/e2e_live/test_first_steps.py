"""The first things that a user does. `.ci/versions oldest` repeats this with Colab's kernel and ipywidgets."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.timeout(600)

FAILING = """missing = {3}
def price(row):
    if row in missing:
        raise ValueError("no price")
cluster.map(price, range(8))"""


@pytest.mark.slow
@pytest.mark.smoke
def test_the_leader_can_be_killed_and_a_failed_task_inspected_and_retried(sheet):
    book = sheet("import agentflow as af\ncluster = af.Cluster()\ncluster", FAILING)
    panel, run = book.at("af-cluster"), book.at("af-run")
    assert book.command("notebook:run-cell-and-select-next")
    expect(panel).to_contain_text("quorum 3 of 3")
    assert book.command("notebook:run-cell")
    expect(run).to_contain_text("7 done")

    kill = panel.get_by_role("button", name="kill leader")
    kill.click()
    expect(panel).to_contain_text("quorum 2 of 3")
    expect(kill, "another master leads").to_be_enabled()

    book.at("af-failure").click()
    expect(book.at("af-traceback")).to_contain_text("Cell In[2], line 4, in price")
    expect(book.at("af-traceback")).to_contain_text('raise ValueError("no price")')
    book.execute("missing.clear()")
    book.at("af-detail").get_by_role("button", name="retry").click()
    expect(run).to_contain_text("8 done")

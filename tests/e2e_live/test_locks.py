"""The panel, `watch("locks")` and the web page show a paused holder's lease running out."""

import pytest
from playwright.sync_api import expect

KEY = "<b>ledger</b>"
START = """
import agentflow as af, threading
cluster, done = af.Cluster(masters=3, workers=2, lock_ttl_secs=3), threading.Event()
def write(n):
    done.wait()
"""


@pytest.mark.slow
@pytest.mark.parametrize("theme", ["light", pytest.param("dark", marks=pytest.mark.long)])
def test_a_paused_holders_lease_runs_out_and_the_next_token_takes_over(sheet, chrome, pictures, theme):
    book = sheet(START, "cluster", "cluster.watch('locks')", dark=theme == "dark", height=2000)
    assert book.run()
    panel = book.at("af-cluster")
    lanes = panel.get_by_test_id("af-locks")
    expect(panel).to_contain_text("quorum")
    expect(lanes).to_have_count(0)
    book.execute(f"run = cluster.map(write, range(28), locks={KEY!r})")
    expect(lanes).to_contain_text("27 waiting: write[1], write[2], write[3], … · held by write[0] of run-1")
    lanes.get_by_role("button", name="pause holder").click()
    expect(lanes).to_contain_text(f"was paused, so token 1 of {KEY}")
    expect(book.at("af-tables").get_by_test_id("af-locks")).to_contain_text("#2 write[", timeout=30_000)
    book.page.screenshot(path=pictures / f"locks-{theme}.png")

    book.execute(f"cluster.force_release({KEY!r}, 'it hangs')")
    url = book.execute("print(cluster.serve(0).url)").split()[-1]
    with chrome.new_context(color_scheme=theme) as context:
        page = context.new_page()
        page.goto(url)
        expect(page.get_by_test_id("af-locks")).to_contain_text("released by force: it hangs")
        page.screenshot(path=pictures / f"locks-page-{theme}.png", full_page=True)
    book.execute("done.set(); cluster.close()")
    expect(lanes).to_contain_text("released by force")
    assert "alt='locks: " in str(book.save()).replace("\\'", "'")

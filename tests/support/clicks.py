"""A slow double click, as a person makes it."""

from playwright.sync_api import expect

SECOND_CLICK_MS = 500


def click_twice(page, button):
    """Click a button, and then whatever has taken its place."""
    expect(button).to_be_enabled()
    button.hover()
    box = button.bounding_box()
    # The times are given, because a loaded machine would stretch the interval.
    session, began = page.context.new_cdp_session(page), page.evaluate("Date.now()")
    place = {
        "x": box["x"] + box["width"] / 2,
        "y": box["y"] + box["height"] / 2,
        "button": "left",
        "clickCount": 1,
    }
    for delay_ms in (0, SECOND_CLICK_MS):
        page.wait_for_timeout(delay_ms)
        for kind in ("mousePressed", "mouseReleased"):
            session.send(
                "Input.dispatchMouseEvent", {"type": kind, "timestamp": (began + delay_ms) / 1000, **place}
            )
    session.detach()

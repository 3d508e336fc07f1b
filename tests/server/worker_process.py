"""A worker's process without a network: orders come in and completions go out through pipes, as pickles.

Run as `python worker_process.py FOLDER SETTINGS`, with the settings of `worker_launcher` as JSON.
"""

import asyncio
import json
import os
import pickle
import sys
import threading
import time

from agentflow.execution.submission.shared_values import shared_values
from agentflow.server.launcher import worker_launcher


def main(folder, settings):
    source, sink = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    loop, guard = asyncio.new_event_loop(), threading.Lock()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    began = settings.pop("began")

    def say(*news):
        with guard:
            pickle.dump(news, sink)
            sink.flush()

    launcher = worker_launcher(
        shared_values(folder),
        clock=lambda: time.monotonic() - began,
        report_wait=lambda worker, wait: say("wait", wait),
        **settings,
    )

    def launch(node_id, incarnation, attempt, order):
        try:
            launcher.launch(node_id, incarnation, attempt, order, lambda ends: say("done", attempt, ends))
        except Exception as error:
            say("done", attempt, [(attempt, error)])

    while True:
        try:
            what, *rest = pickle.load(source)
        except EOFError:
            break
        loop.call_soon_threadsafe(launch if what == "launch" else launcher.abandon, *rest)
    launcher.is_closing = True
    launcher.close(0.5)
    loop.call_soon_threadsafe(loop.stop)


if __name__ == "__main__":
    sys.path[0] = os.getcwd()  # as `python -m` does
    main(sys.argv[1], json.loads(sys.argv[2]))

"""What people see: text, pictures and live views of clusters, runs and everything else that they hold.

`agentflow._util.views` imports this package when something is first displayed. Nothing below it does, so that a script
never loads it. Read `reprs` first: it lists for each class how it is shown. `pictures` draws SVG, `live` holds the
views that move and take clicks, `static` their JavaScript, `labextension` what keeps their pictures in saved
notebooks. `html`, `terminal` and `styling` show the same facts as
HTML, in a terminal and as coloured tables.

An event on its way to a pixel: a master wins an election, and its disc in the panel of the cluster fills.

1. The host records the change of role in its trace: `Trace.append`.
2. Up to ten times a second `Feed._look` reads the cluster once for all its views: `Tail.look` takes the new records,
   `Reading.facts` the state of masters, workers and runs.
3. `ClusterScene.snapshot` makes plain data of both. `Feed._send` writes it into the trait `snapshot` of the
   `LiveView`, and anywidget carries it to the browser.
4. In `static/kernel.js` the function `view` hears of the change and calls `draw` in `static/cluster.js`. There `ring`
   describes the masters, and `patch` changes only the elements that differ.

A click on its way to the cluster: `view` sends the name of the action, `Feed.hear` queues it for the `ActionThread`, and
`ClusterScene.action` gives the line of Python that the panel shows and the function that does the same.

A picture of a cluster: `cluster_html` takes the last `published` status and `cluster_svg` draws it, without a view,
a feed or a browser. This is the still that stays in a saved notebook: `Feed._draw` sends it to the browser every few
seconds, and `labextension/static/keep.js` puts it in the place of the widget whenever JupyterLab saves.
"""

from agentflow.notebook import reprs

__all__ = ["reprs"]

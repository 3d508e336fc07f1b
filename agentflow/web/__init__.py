"""The page: a cluster's live views in a browser, without a notebook.

`page` serves a cluster and is what people hold. `access` decides who may open it, `files` gives a browser the page and
the modules, `connection` is one open browser, and its queue what waits for it. `shared_view` is what all browsers see of one
scene. The scenes, the feed and the JavaScript that draws are the notebook's: see `agentflow.notebook`.

From an event to a pixel: the `Feed` of the cluster sets `SharedView.snapshot`, as it sets that of a widget. The view puts
it into the `Outbox` of each `Connection` that shows it. In the browser `static/connection.js` hands it to a `Model`, and
the modules of `notebook/static` draw what they find there, as they do with the model of a widget.
"""

"""The web page: a cluster's live views in a browser, without a notebook.

`page` starts the server and defines the object that `cluster.serve()` returns. `access` authenticates
requests, `files` serves the HTML, JavaScript and CSS, and `connection` handles one browser's WebSocket.
`shared_view` holds the views, each shared by all browsers. The scenes, the feed and the drawing code are
those of `agentflow.notebook`.

How an event reaches the screen: the cluster's `Feed` sets `SharedView.snapshot`, just as it sets a widget's
trait. The view queues the value in the `Outbox` of each subscribed `Connection`. In the browser,
`static/connection.js` stores it in a `Model`, which the modules of `notebook/static` use in place of a
widget's model.
"""

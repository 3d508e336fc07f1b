"""The nodes of a cluster: what a person may ask for, how they are started, and masters that come and go.

`Cluster` and `Simulation` each hold one `Deployment`, which adds masters, workers and clients to the host. `checks`
refuses bad settings before anything starts. `masters` starts and stops masters and reads what they hold, `membership`
follows masters that join or leave until they have, and `worker_spec` describes what a worker offers. `own_nodes` has the
nodes of a user's own classes and who of them can send to whom, `makers` what makes them.
"""

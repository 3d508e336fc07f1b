"""A home: the folder of a cluster whose nodes are processes on this machine.

`home` lists the nodes and their addresses, and `home_site` opens it. `home_settings` and `home_repair` create and repair its
settings. `home_nodes` starts and stops its processes, each of which holds a `node_lock`. `home_clients` records which programs
have it open, and `run_variables` their environment variables.
"""

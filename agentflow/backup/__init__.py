"""Backups of a cluster of processes, and the two ways back: restoring one, and recovering from a surviving disk.

Law: nothing here unpickles a value. A cluster that goes back in time gets a new incarnation, and repeats no run id.

`archive`    the file: its members, its checksum, and what is refused
`contents`   which values belong to a run
`tables`     reading the masters' tables, from processes that run or from their disks
`taking`     `agentflow backup`: tables and values that fit each other
`restart`    the first state of a new incarnation
`restoring`  `agentflow restore`
`recovery`   `agentflow recover`
"""

"""Backs up a cluster of processes, restores a backup, and recovers a cluster from a surviving disk.

Values are copied as bytes, and no code in them is run. A restored or recovered cluster starts a new incarnation of
its history, and never reuses a run id.

`archive`      the backup file: its members, its checksum, and which values belong to a run
`tables`       reads the masters' tables, from running processes or from their disks
`stripping`    removes the objects that errors hold, which may contain secrets
`taking`       `agentflow backup`: copies tables and values that are consistent with each other
`incarnation`  builds the initial state of a new incarnation
`restoring`    `agentflow restore`
`recovery`     `agentflow recover`
"""

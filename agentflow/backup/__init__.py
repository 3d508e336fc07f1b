"""Backs up a cluster of processes, restores a backup, and recovers a cluster from a surviving disk.

Values are copied as bytes and never unpickled. A restored or recovered cluster starts a new incarnation of
its history, and never reuses a run id.

`archive`      the backup file: its members, its checksum, and which values belong to a run
`tables`       reads the masters' tables, from running processes or from their disks
`taking`       `agentflow backup`: copies tables and values that are consistent with each other
`incarnation`  builds the initial state of a new incarnation
`restoring`    `agentflow restore`
`recovery`     `agentflow recover`
"""

"""Durable storage for a node's state: in memory for the simulator, and in SQLite for a real cluster.

Once `save` has returned, the whole write survives a crash. An interrupted write is stored completely or
not at all.

**Implementations.** `SqliteDisk` is a file, `MemoryDisk` lasts as long as the Python object, and `FaultyDisk`
wraps either and injects planned or random faults. All implement the `Disk` protocol.

**The path of a write.** When a master votes or appends entries, its state machine emits one `Write` with the
term, the vote and the entries. `check_write` rejects it if it would leave a gap in the log. `SqliteDisk.save`
stores it in one synced transaction, and only then does the host send the master's reply. After a restart,
`load` reads everything back, and `check_stored` raises `StorageFailed` if the contents are inconsistent.

**To read the code**, start with `base`, then `memory` and `sqlite`.
"""

import lazy_loader as _lazy_loader

__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)

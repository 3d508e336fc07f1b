"""The store of functions, arguments and results, which never enter the Raft log.

Every task gets its own copy of what it takes: it may change it, and no other task sees that. The package makes these
copies cheap.

A result, on its way to the tasks that take it:

1. `MemoryStore.put` stores it under a key. `Result.keep` copies it once, so that later changes by its owner do not
   show, and notes how each part is copied for a reader. Large arrays to which nothing else refers are not copied.
2. For each task that takes it, `MemoryStore.kept` finds it, and `Loan.borrow` puts it among the arguments. The last
   reader of a large result that is not kept gets the value itself, by `MemoryStore.take`.
3. `Copying.copy_all` copies all arguments together: what two of them share, their copies share too.

What step 3 costs depends on the type:

==============================  ===========================================  ==============================
value                           a reader gets                                module
==============================  ===========================================  ==============================
number, text, function, ...     the value itself                             `immutable`
list, dict, set, ...            a copy                                       `copy_containers`
array, DataFrame                a copy; a large one is copied when written   `arrays`, `shared_memory`
any other object                a copy, or the object if it has none         `copy_objects`
==============================  ===========================================  ==============================

A task that makes many calls, with `chunksize=`, lends its arguments once more to each: `repeated_loans`.

Near the `memory_limit`, results become `temporary_values`: files in the cluster's `scratch` folder, as are the large results
of worker processes. Meanwhile `throttle` lets fewer tasks run at once.

With `Cluster(objects=url)` results are files: `FileStore` writes them, and `DividedStore` leaves functions, arguments
and errors in memory. `url_files` waits out outages of the service behind a URL. Where several processes work together, `SharedFiles` has everything in one folder. Read `base` first, then `memory`, `lending` and `copying`.
"""

from agentflow.objects.base import Key, ObjectStore, StoreStats
from agentflow.objects.files import DividedStore, FileStore
from agentflow.objects.memory import MemoryStore
from agentflow.objects.shared_files import SharedFiles
from agentflow.objects.sizes import size_bytes

__all__ = [
    "DividedStore",
    "FileStore",
    "Key",
    "MemoryStore",
    "ObjectStore",
    "SharedFiles",
    "StoreStats",
    "size_bytes",
]

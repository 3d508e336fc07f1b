"""Stores for functions, arguments and results, which never enter the Raft log.

Every task gets a private copy of its inputs, which it may modify. This package calls that *lending* a value,
and makes it cheap.

How a result reaches the tasks that depend on it:

1. `MemoryStore.put` stores it under a key. `Result.keep` copies it once, so that later changes by the task's
   code have no effect, and records how to copy each part for a reader. Large arrays and plain data with no other
   references are not copied.
2. For each dependent task, `MemoryStore.kept` looks the value up, and `Loan.borrow` places it among the
   arguments.
3. `CopyContext.copy_all` copies all arguments in one pass, so objects that they share are also shared by the
   copies.

The cost of step 3 depends on the type:

=============================  ==================================================  ==========================
value                          a reader gets                                       module
=============================  ==================================================  ==========================
number, string, function, ...  the value itself                                    `copying`
list, dict, set, ...           a copy                                              `copying`
records, nested JSON           a copy, made a level at a time                      `bulk_copies`
array, DataFrame               a copy; copy-on-write if it is large                `arrays`, `shared_memory`
model of PyTorch               a copy; its large weights are copy-on-write         `weights`
any other object               a copy, or the object itself if it can't be copied  `copying`
=============================  ==================================================  ==========================

With `chunksize=`, one task makes many calls, and `RepeatedLoan` copies its arguments again for each.

There are four stores, all of which implement `ObjectStore`:

* `MemoryStore` serves a cluster in one process. Near the `memory_limit` it spills results to
  `temporary_values`, which are files in the cluster's `scratch` folder, and `Headroom` reduces the number of
  running tasks. Worker processes return large results through the same folder. Those of Dask and Ray stay there
  as `parcels`, and the store holds `engine_values` for them. On the threads of `upkeep`, it spills the intermediate
  results of older runs and has the `allocators` return freed memory.
* `FileStore` holds the results of `Cluster(objects=url)`; `DividedStore` keeps everything else in memory.
* `SharedFiles` is a folder used by several processes on one machine, such as a home.
* `RemoteFiles` is a bucket or mounted folder used by several machines.

`small_pickles` and `small_results` choose the results that a batch stores together, and pickle or copy them.
`value_text` formats a value for people, with the help of `guarded_repr`.
`container_writes` tells which writes to a copy have no other effect.
`value_files` and `small_values` define the file formats. `url_files` retries operations while the service
behind a URL is unavailable. Read `base` first, then `memory`, `lending` and `copying`.
"""

import lazy_loader as _lazy_loader

# Imported on first use, because a worker process needs few of the stores.
__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)

"""Locks that several processes share through a database, and that tell their holder when they are lost.

Law: of one key's leases no two overlap in the database's time, and every lease has a larger token than the one
before it. Nothing here imports SQLAlchemy until a lock is made.

**Which class?** `BlockingLock` for `with`, and `hold_all` for several keys; `AutoRenewLock` for `async with`. Both renew
their lease. `DistributedLock` is the database behind them, with leases that you renew yourself. A `FencedResource`,
`FencedFile` or `FencedTable` refuses the writes of a holder that has lost its lock without noticing.

**What happens in** `with cluster.lock("x"):`

1. `BlockingLock.__enter__` makes a `LockWaiter`. Each `ask` submits one try, a `LockRequest.work`, to the `Database`.
2. A `DatabaseThread` runs it on its connection: `Dialect.acquire` is one statement, which takes the row if it is free.
3. The `DatabaseCall` brings the answer back. After `Busy` the waiter sleeps until the lease ends, `local_waiters` wakes it
   or its next try is due. After a `Grant`, `renew_from_now` starts the thread of a `Renewal`.
4. The `Renewal` extends the lease after a third of its ttl. If no renewal succeeds in time, the lock is lost:
   `ensure_held` raises `LockLost`, and so does the end of the `with` block.
5. `BlockingLock.__exit__` stops the `Renewal`, which releases the row (`Dialect.release`) and wakes the next waiter.

**To read the code**, begin with `lock`, then `acquire`, `request` and `renewal`. `database` runs the calls, `dialects` has the SQL of
each database, and `thread_events` is the one way to wait for another thread.
"""

import lazy_loader as _lazy_loader

# Imported on first use, because SQLAlchemy is slow to import.
__getattr__, __dir__, __all__ = _lazy_loader.attach_stub(__name__, __file__)

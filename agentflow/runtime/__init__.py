"""What runs machines: one host that performs their effects, two drivers that move its time.

The machines of `agentflow.core` only decide. `Host` holds a `HostedNode` for each node and does the rest, in turns:

1. Something arrives: `Host.ask`, `Host.deliver`, `Host.saved` and `Host.finished` put it into the queue.
2. The driver calls `Host.turn`. `Dispatcher.turn` gives each event to its machine by `handle`, and then asks the machines
   that it reached for their effects by `ready`.
3. `Performer.perform` carries the effects out: messages, writes, work, answers.
4. The driver waits until the next message arrives or the next `deadline` comes.

`RealtimeDriver` really waits, on an asyncio loop in a thread. `VirtualDriver` moves its clock to the next event at once.

The other modules: `trace` records everything once; `nemesis` plans faults from a seed and `injector` makes them happen;
`ports` lists what the host needs from outside; `stable` stores the `self.stable` of nodes with callbacks; `standstill`
notices messages that cause one another without end, and `flood` those that multiply; `loops`, `wakeup` and `wait`
connect threads and event loops; `busy_polling` keeps a loop awake between messages that come quickly.

`callback_guard` stops a user's callback that does not return: the `watchdog` thread samples it (`thread_stacks`), and
`slow_call` decides.
`class_warnings` finds callbacks that are misspelt or wait, in the code that `node_code` reads.
"""

"""Classic mistakes in the labs, as edits of their reference solutions.

Each is a text that occurs once in the solution, and its replacement; or several such pairs. The Raft mistakes have the
names of `catalogue` and `subtle`, or of the rules of `agentflow.labs.algorithms.raft`. Every mutant of agentflow's own Raft is
here, or the reason why a lab's solution cannot have it.
"""

VOTE = 'if self.is_current(msg) and self.role == "candidate" and'
ACCEPTED = 'if self.is_current(msg) and self.role == "leader" and msg["index"]'
UP_TO_DATE = 'msg["last"] >= (self.term_at(self.last()), self.last())'
FOLLOW = '        self.role = "follower"\n        self.restart_election_timer(ctx)\n        return True'


def forgets(key, value):
    return "    def on_timer(self, name, ctx):\n", (
        "    def on_recover(self, ctx):\n"
        f"        kept = {{**self.stable, {key!r}: {value}}}\n"
        "        self.on_start(ctx)\n"
        "        self.stable = kept\n"
        '        self.commit = kept["base"]\n'
        '        self.restore(copy.deepcopy(kept["snapshot"]) or [])\n\n'
        "    def on_timer(self, name, ctx):\n"
    )


RAFT = {
    "current_term_commit": (' and self.term_at(index) == self.stable["term"]', ""),
    "durable_vote": forgets("vote", "None"),
    "durable_term": forgets("term", "0"),
    "term_with_vote": (
        *forgets("vote", 'self.stable.get("written_vote")'),
        *(
            "    def is_current(self, msg):\n",
            '    def is_current(self, msg):\n        self.stable["written_vote"] = self.stable["vote"]\n',
        ),
    ),
    "vote_kept_within_a_term": (FOLLOW, '        self.stable["vote"] = None\n' + FOLLOW),
    "a_higher_term_is_no_vote": (
        *("        is_free = ", '        is_later = msg["term"] > self.stable["term"]\n        is_free = '),
        *("granted = is_free and", "granted = is_later or is_free and"),
    ),
    "one_voice_a_voter": (" and source not in self.votes", ""),
    "votes_of_this_term": (VOTE, 'if (self.is_current(msg) or True) and self.role == "candidate" and'),
    "a_vote_may_be_asked_twice": ("in (None, source)", "is None"),
    "acks_of_this_term": (
        ACCEPTED,
        'if (self.is_current(msg) or True) and self.role == "leader" and self.last() >= msg["index"]',
    ),
    "match_never_goes_back": (
        ' and msg["index"] > self.match[source]',
        ' and msg["index"] != self.match[source]',
    ),
    "truncate_only_on_conflict": (
        "        for index, entry in enumerate(",
        '        if msg["prev"] >= self.commit:\n'
        '            del self.stable["log"][msg["prev"] - self.stable["base"] :]\n'
        "        for index, entry in enumerate(",
    ),
    "commit_what_was_vouched_for": ('min(msg["commit"], agreed)', 'min(msg["commit"], self.last())'),
    "commit_never_goes_back": (
        *(
            "        while self.commit < index:\n",
            '        done = max(self.commit, getattr(self, "done", 0))\n        self.done, self.commit = max(done, index), min(index, done)\n        while self.commit < index:\n',
        ),
    ),
    "ack_what_is_on_disk": forgets("log", 'self.stable["log"][:-1]'),
    "late_leaders_get_an_answer": ('            self.send(source, "REJECTED", ctx, prev=None)\n', ""),
    "any_append_is_a_sign_of_life": (
        FOLLOW,
        '        self.role = "follower"\n        if not msg.get("entries"):\n            self.restart_election_timer(ctx)\n        return True',
    ),
    "a rejected append is no sign of life": (
        FOLLOW,
        '        self.role = "follower"\n        if self.has(msg["prev"], msg["prev_term"]):\n            self.restart_election_timer(ctx)\n        return True',
    ),
    "a_refused_vote_is_no_sign_of_life": (
        '            self.restart_election_timer(ctx)\n        self.send(source, "VOTE"',
        '        self.restart_election_timer(ctx)\n        self.send(source, "VOTE"',
    ),
    "old_snapshots_are_ignored": ('if msg["prev"] > self.commit:', 'if msg["prev"] >= self.stable["base"]:'),
    "a_known_snapshot_cuts_nothing_off": (
        '                self.commit = msg["prev"]\n',
        '                self.commit, self.stable["log"] = msg["prev"], []\n',
    ),
    "a_notice_that_is_due": ("commit=self.commit", "commit=self.commit if entries else 0"),
    "heartbeats_vouch_for_what_is_known": (
        '        if not self.has(msg["prev"], msg["prev_term"]):\n',
        '        if not msg["entries"]:\n            self.commit_to(min(msg["commit"], self.last()), ctx)\n'
        '        if not self.has(msg["prev"], msg["prev_term"]):\n',
    ),
    "ack_what_was_vouched_for": (
        *("index=agreed", "index=self.last()"),
        *(
            'self.match[source], self.next[source] = msg["index"], msg["index"] + 1',
            'self.match[source], self.next[source] = msg["index"], min(msg["index"], self.last()) + 1',
        ),
    ),
    "longer_is_not_better": (UP_TO_DATE, 'msg["last"][1] >= self.last()'),
    "a_lost_snapshot_is_sent_again": (
        "        if prev < base:\n",
        "        if prev < base:\n"
        '            if vars(self).setdefault("sent", {}).get(to) == (self.stable["term"], base):\n'
        '                self.send(to, "APPEND", ctx, prev=0, prev_term=0, entries=[], commit=0)\n'
        "                return\n"
        '            self.sent[to] = self.stable["term"], base\n',
    ),
    "one vote a term": (' and self.stable["vote"] in (None, source)', ""),
    "the log is durable": forgets("log", "[]"),
    "a leader knows enough": (f" and {UP_TO_DATE}", ""),
    "a majority elects": ("self.is_majority(len(self.votes), ctx)", "len(self.votes) >= 2"),
    "a_majority_has_what_is_acknowledged": (
        "        self.replicate(ctx)\n        return self.last()",
        "        self.replicate(ctx)\n        self.commit_to(self.last(), ctx)\n        return self.last()",
    ),
    "a majority settles": ("self.is_majority(copies, ctx)", "copies >= 2"),
    "the entry before must fit": (
        'if not self.has(msg["prev"], msg["prev_term"]):',
        'if msg["prev"] > self.last():',
    ),
    "entries that differ go": ("if not self.has(index, entry[0]):", "if index > self.last():"),
    "leaders of the past are not heard": (
        "        if not self.is_current(msg):\n",
        "        if not self.is_current(msg) and False:\n",
    ),
    "a later term ends a leadership": (
        'msg["term"], None\n            self.role = "follower"\n',
        'msg["term"], None\n',
    ),
    "only the last term is compared": (UP_TO_DATE, 'msg["last"][0] >= self.term_at(self.last())'),
    "a candidate does not record its own vote": (
        'self.stable["vote"] = ctx.id',
        'self.stable["vote"] = None',
    ),
    "matchIndex survives a term": (
        "self.match = dict.fromkeys(self.others(ctx), 0)",
        'self.match = getattr(self, "match", dict.fromkeys(self.others(ctx), 0))',
    ),
    "a deposed leader has no timer": (
        'ctx.set_timer("heartbeat", 0.1)',
        'ctx.set_timer("heartbeat", 0.1)\n        ctx.cancel_timer("election")',
    ),
    "a batch from the commit index commits the whole log": (
        *('min(msg["commit"], agreed)', 'min(msg["commit"], self.last())'),
        *("retry=retry", "retry=self.commit + 1", "base + 8", "base + 10"),
    ),
    "timeouts are not random": ("ctx.random.uniform(0.3, 0.6)", "0.4"),
    "heartbeats flood the network": ('"heartbeat", 0.1', '"heartbeat", 0.01'),
    "entries wait for the heartbeat": (
        "        self.replicate(ctx)\n        return self.last()",
        "        return self.last()",
    ),
    "the whole log is sent each time": (
        'entries = self.stable["log"][prev - base : prev - base + 8]',
        'prev, entries = base, self.stable["log"]',
    ),
    "the snapshot is not a copy": ("snapshot=copy.deepcopy(state)", "snapshot=state"),
    "the restored state is the stored snapshot": (
        'copy.deepcopy(self.stable["snapshot"])',
        'self.stable["snapshot"]',
    ),
    "the snapshot is not restored at a restart": ("        if self.commit:\n", "        if False:\n"),
    "an installed snapshot is not restored": ('                self.restore(msg["state"])\n', ""),
    "the snapshot's term is forgotten": ("base_term=term", "base_term=0"),
    "a snapshot has the current term": (
        "self.term_at(index), self.snapshot())",
        'self.term_at(index), self.snapshot())\n        self.stable["base_term"] = self.stable["term"]',
    ),
    "compact keeps the log": (
        "        self.keep_snapshot(index, self.term_at(index), self.snapshot())",
        "        pass",
    ),
    "compact drops the entries after its index": (
        "self.term_at(index), self.snapshot())",
        'self.term_at(index), self.snapshot())\n        self.stable["log"] = []',
    ),
    "a snapshot keeps a conflicting tail": (" if self.has(index, term) else []", ""),
}

NOT_IN_THE_LABS = {
    "the membership is fixed, so there are no strangers, learners or joint configurations": [
        *("votes_of_members", "one_change_at_a_time", "inherited_changes_first", "both_majorities_commit"),
        *("both_majorities_elect", "apply_before_campaign", "membership_of_the_snapshots_index"),
        *("membership_from_the_snapshot", "no_amnesia_on_return", "both_majorities_for_reads"),
        *("both_majorities_for_the_lease", "both_majorities_to_lead_on", "other_members_another_quorum"),
        *("a_removal_is_told_at_once", "learners_do_not_count", "a_change_ends_with_its_seal"),
    ],
    "only membership changes need a durable commit index, or one that travels with votes": [
        *("commit_index_on_disk", "votes_tell_of_commits", "votes_tell_of_their_own_log"),
    ],
    "PreVote and CheckQuorum are optional: the reference has neither, and is correct": [
        *("pre_vote", "stick_to_the_leader", "late_pre_votes_get_an_answer", "check_quorum"),
        *("a_pre_vote_moves_no_clock", "a_pre_vote_is_no_vote", "each_look_at_the_quorum_begins_anew"),
    ],
    "there is no transfer of leadership": [
        *(
            "no_lease_after_transfer",
            "heirs_are_up_to_date",
            "no_proposals_during_a_transfer",
            "transfers_end",
        ),
    ],
    "the runtime holds messages until self.stable is durable, and a node sees no write that is late or fails": [
        *("count_the_own_disk", "writes_of_this_term", "apply_what_is_durable", "a_failed_disk_silences"),
    ],
    "there is no flow control, and a leader sends to all followers": [
        *("thrift_does_not_starve", "what_is_committed_weighs_nothing"),
    ],
    "it is safe, and costs only a message that figure 2 of the paper sends too": [
        "late_rejections_move_nothing"
    ],
    "the labs' clients have no reply that says a call did nothing; the nearest is lost_leadership_is_unknown": [
        *("a_second_copy_is_no_word_of_the_first", "each_sending_is_answered_for_itself"),
    ],
    "a node applies an entry in the callback that commits it; the nearest is own_commit_before_reads": [
        "reads_wait_until_applied"
    ],
}
"""The mutants of the Raft core that no solution of a lab can have, by the reason."""

SAME_AS = {
    "the vote is durable": "durable_vote",
    "the term is durable": "durable_term",
    "only entries of this term are counted": "current_term_commit",
    "other entries stay": "truncate_only_on_conflict",
}
"""The textbook's rules whose mistake has a name in `catalogue`."""

AT_MOST_ONCE = {
    "every copy of a call runs": ('if call["number"] > number:', "if True:"),
    "only the last call counts as a duplicate": ('call["number"] > number', 'call["number"] != number'),
    "all clients share one number": ("latest.get(client,", "latest.get(0,", "latest[client]", "latest[0]"),
    "a duplicate gets no reply": (
        "        if call[",
        '        if call["number"] <= number:\n            return None\n        if call[',
    ),
    "a duplicate gets the current value": ('"result": result}', '"result": values.get(call["op"][1], "")}'),
    "all results are kept": (
        "latest[client] = number, result",
        "latest[client] = latest[client, number] = number, result",
    ),
    "a retry gets a new number": (
        "        def on_timer(self, name, ctx):\n",
        '        def on_timer(self, name, ctx):\n            self.stable["number"] += 1\n',
    ),
    "any result counts": (' and msg["number"] == self.stable["number"]', ""),
    "a duplicate result is passed on": (
        "self.op is not None and ",
        "",
        "self.op = self.request = None\n                ctx.cancel",
        "ctx.cancel",
    ),
    "there is only one retry": (
        "        def on_timer(self, name, ctx):\n            self.attempt(ctx)\n",
        "        def on_timer(self, name, ctx):\n            self.attempt(ctx)\n            ctx.cancel_timer(name)\n",
    ),
    "retries never end": (
        "if self.op is not None and",
        "if self.request is not None and",
        'self.op = self.request = None\n                ctx.cancel_timer("retry")',
        "self.request = None",
    ),
    "the number is lost in a crash": (
        'self.stable = {"number": 0}',
        'self.stable.clear()\n            self.stable["number"] = 0',
    ),
    "the server is chosen once": (
        "self.server(self.op, ctx),",
        'vars(self).setdefault("to", self.server(self.op, ctx)),',
    ),
}

PRIMARY_BACKUP = {
    "the view changes without an acknowledgement": ("if self.is_acknowledged and pair", "if pair"),
    "any ping of the primary acknowledges": (
        '(msg["number"], source) == self.view[:2]',
        "source == self.view[1]",
    ),
    "an idle server becomes the primary": (
        "            else:\n                return\n",
        "            elif idle:\n                pair = idle[0], None\n            else:\n                return\n",
    ),
    "a dead backup stays": ("backup if backup in self.alive else", "backup if backup else"),
    "a dead server becomes the backup": (
        "idle = [name for name in self.alive if",
        'self.known = sorted({*getattr(self, "known", ()), *self.alive})\n            idle = [name for name in self.known if',
    ),
    "the view is acknowledged before the transfer": (
        '"PING", "number": self.ready',
        '"PING", "number": self.view[0]',
    ),
    "there is no state transfer": ('"state": self.state}', '"state": {}}'),
    "the transfer leaves out the duplicate table": (
        '"state": self.state}',
        '"state": {**self.state, "latest": {}}}',
    ),
    "a state of an earlier view is installed": (
        'if msg["number"] == self.view[0]:\n',
        'if msg["number"] <= self.view[0]:\n                msg = {**msg, "number": self.view[0]}\n',
    ),
    "a receipt of an earlier view counts": (
        '< msg["number"] == self.view[0]:\n                self.ready = msg["number"]',
        "< self.view[0]:\n                self.ready = self.view[0]",
    ),
    "a late transfer is installed again": ('if self.ready < msg["number"]:', "if True:"),
    "the primary answers reads alone": (
        "            if self.view[1] == ctx.id and (source",
        '            if self.view[1] == ctx.id and msg["op"][0] == "get":\n'
        '                ctx.reply({"type": "RESULT", "number": msg["number"], "result": self.state.get("values", {}).get(msg["op"][1], "")})\n'
        "            elif self.view[1] == ctx.id and (source",
    ),
    "the primary does not wait for the backup": (
        "\n        def finish(",
        "                self.finish(ctx)\n\n        def finish(",
    ),
    "the backup does not check the view": (
        'if msg["number"] == self.view[0]:  # the backup agrees on the view',
        "if True:",
    ),
    "any acknowledgement counts": ('(msg["number"], msg["place"]) == (self.view[0], self.done) and ', ""),
    "an old view replaces a newer one": (
        'if msg["view"][0] > self.view[0]:\n                self.view, self.done',
        'if msg["view"][0] != self.view[0]:\n                self.view, self.done',
    ),
    "calls are forwarded in any order": (
        "                if len(self.queue) == 1:\n",
        "                if len(self.queue) > 1 and self.view[2] and self.ready == self.view[0]:\n"
        '                    ctx.send(self.view[2], {"type": "EARLY", "number": self.view[0], "call": (source, msg)})\n'
        "                if len(self.queue) == 1:\n",
        "        def on_FORWARD(",
        '        def on_EARLY(self, msg, source, ctx):\n            if msg["number"] == self.view[0]:\n                AtMostOnce.execute(self.state, *msg["call"])\n\n        def on_FORWARD(',
    ),
    "the client asks for the view each time": ("if self.is_retry or not self.view[0]:", "if True:"),
    "the client never asks again": ("if self.is_retry or not self.view[0]:", "if not self.view[0]:"),
}

PROPOSE = "            self.propose((source, msg), ctx)\n"
READ = 'ctx.send(source, {"type": "RESULT", "number": msg["number"], "result": self.state.get("values", {}).get(msg["op"][1], "")})'


def reads_locally(condition):
    return (
        PROPOSE,
        f'            if msg["op"][0] == "get" and {condition}:\n                {READ}\n            else:\n    {PROPOSE}',
    )


STORE = {
    "reads_ask_a_quorum": reads_locally(
        'self.role == "leader" and self.term_at(self.commit) == self.stable["term"]'
    ),
    "lease_from_the_sending": (
        *reads_locally(
            'self.role == "leader" and self.term_at(self.commit) == self.stable["term"] and ctx.now < self.lease'
        ),
        "        def run(",
        "        lease = 0\n\n        def on_ACCEPTED(self, msg, source, ctx):\n            self.lease = ctx.now + 0.25\n"
        "            super().on_ACCEPTED(msg, source, ctx)\n\n        def run(",
    ),
    "followers answer reads": reads_locally("True"),
    "lost_leadership_is_unknown": (
        "        def server(",
        '        def on_FAILED(self, msg, source, ctx):\n            if self.op and msg["number"] == self.stable["number"]:\n'
        '                self.stable["number"] += 1\n\n        def server(',
        PROPOSE,
        "            if self.propose((source, msg), ctx):\n                self.asked = (*self.asked, (source, msg['number']))[-3:]\n\n"
        "        asked = ()\n\n        def follows(self, msg, source, ctx):\n"
        "            for client, number in self.asked:\n"
        "                ctx.send(client, {'type': 'FAILED', 'number': number})\n"
        "            self.asked = ()\n"
        "            return super().follows(msg, source, ctx)\n",
    ),
    "sessions": (
        "            return AtMostOnce.execute(",
        '            self.state["latest"] = {}\n            return AtMostOnce.execute(',
    ),
    "below_the_floor_is_done": (
        "            return AtMostOnce.execute(",
        '            if self.state.get("latest", {}).get(client, (0,))[0] > call["number"]:\n'
        '                del self.state["latest"][client]\n            return AtMostOnce.execute(',
    ),
    "sessions_are_in_the_snapshot": (
        "            return self.state\n",
        '            return {**self.state, "latest": {}}\n',
    ),
    "only the leader remembers results": (
        '            if reply is not None and self.role == "leader":',
        '            if self.role != "leader":\n                self.state["latest"] = {}\n            else:',
    ),
    "the leader replies before the commit": (
        PROPOSE,
        "            if self.propose((source, msg), ctx):\n                ctx.reply(self.run(source, msg))\n",
    ),
    "whatever is applied at a call's index answers it": (
        PROPOSE,
        '            vars(self).setdefault("open", {})[self.propose((source, msg), ctx)] = source, msg["number"]\n',
        '            if reply is not None and self.role == "leader":\n                ctx.send(client, reply)\n',
        '            if waiter := vars(self).get("open", {}).pop(self.commit, None):\n'
        '                ctx.send(waiter[0], {**reply, "number": waiter[1]})\n',
    ),
    "there are no snapshots": (">= 10:", ">= 1000:"),
    "only the leader takes snapshots": (">= 10:", '>= 10 and self.role == "leader":'),
    "a snapshot is not restored": ("            self.state = state\n", "            pass\n"),
    "the client forgets the leader": ("self.is_retry = False", "self.is_retry = True"),
    "the client stays with one server": (" + self.is_retry", ""),
}

READ_INDEX = {
    "own_commit_before_reads": (' and self.term_of_commit() == self.stable["term"]', ""),
    "a_quorum_for_each_read": ("2 * (len(confirmed) + 1) > len(self.others(ctx)) + 1", "True"),
}
"""Edits of the store in `store_styles` that serves reads without the log."""

MOVE = 'copy.deepcopy(command["data"])'
SHARD = 'step["number"] == state["number"] and step["shard"] in state["missing"]'

SHARDS = {
    "the controller deals all shards again": (
        "owners[shard] = places.pop(places.index(group)) if group in places else None",
        "owners[shard] = None",
    ),
    "the extra shards go to the first names": ("(-owners.count(group), group)", "group"),
    "a shard moves without its data": (MOVE, "{}"),
    "a shard moves without its duplicate table": (MOVE, f'{{**{MOVE}, "latest": {{}}}}'),
    "the state shares a shard with the log": (MOVE, 'command["data"]'),
    "the new owner serves before the data arrives": (
        'state["missing"].append(shard)',
        'state["missing"].append(shard)\n                        state["shards"][shard] = {}',
    ),
    "the old owner serves until the new one has the shard": (
        'self.state["shards"].get(call["op"][1] % 6)',
        '{**self.state["outgoing"], **self.state["shards"]}.get(call["op"][1] % 6)',
    ),
    "the owner is checked only when a call arrives": (
        "        def run(self, client, call):\n",
        '        def on_CALL(self, msg, source, ctx):\n            if msg["op"][1] % 6 in self.state["shards"]:\n'
        "                super().on_CALL(msg, source, ctx)\n\n        def run(self, client, call):\n",
        "None if data is None else AtMostOnce.execute(data,",
        "AtMostOnce.execute({} if data is None else data,",
    ),
    "a shard is installed twice": (
        *(SHARD, 'step["number"] == state["number"]'),
        *(
            'state["missing"].remove(command["shard"])',
            'state["missing"] = [each for each in state["missing"] if each != command["shard"]]',
        ),
        *(
            "            if self.is_due(msg):\n                self.propose(msg, ctx)\n            elif msg",
            '            if self.is_due(msg):\n                self.propose(msg, ctx)\n            if msg["shard"] not in self.state["missing"] and msg',
        ),
    ),
    "a shard is checked only when it is proposed": (
        "elif not self.is_due(command):",
        'elif command["type"] != "SHARD" and not self.is_due(command):',
        'state["missing"].remove(command["shard"])',
        'state["missing"] = [each for each in state["missing"] if each != command["shard"]]',
    ),
    "a shard of an earlier move is installed": (
        SHARD,
        'step["number"] <= state["number"] and step["shard"] in state["missing"]',
    ),
    "an earlier receipt deletes a shard": (
        'step["number"] == state["number"] and step["shard"] in state["outgoing"]',
        'step["shard"] in state["outgoing"]',
    ),
    "a shard from a later configuration is acknowledged": (
        'elif msg["number"] <= self.state["number"]:',
        "else:",
    ),
    "a shard is acknowledged before it is committed": (
        '            elif msg["number"] <= self.state["number"]:',
        '            if msg["number"] <= self.state["number"] and self.role == "leader":',
    ),
    "configurations are skipped": (
        '"QUERY", "number": state["number"] + 1}',
        '"QUERY"}',
        'step["number"] == state["number"] + 1',
        'step["number"] > state["number"]',
    ),
    "an old configuration is applied again": (
        'step["number"] == state["number"] + 1',
        'step["number"] != state["number"]',
    ),
    "the next configuration does not wait for the moves": (
        ' and not state["missing"] and not state["outgoing"]',
        "",
    ),
    "only the leader changes its configuration": (
        "            if self.is_due(msg):\n                self.propose(msg, ctx)\n\n",
        "            if self.is_due(msg):\n                self.perform(msg, ctx)\n\n",
    ),
    "a restart resets the configuration": ("            if not self.state:\n", "            if True:\n"),
    "the old owner keeps the shard": (
        'del state["outgoing"][command["shard"]]',
        'state["old", command["shard"]] = state["outgoing"].pop(command["shard"])',
    ),
    "all shards wait for a move": (
        "None if data is None else",
        'None if data is None or self.state["missing"] else',
    ),
    "a new leader commits nothing by itself": ('self.propose({"type": "NOTHING"}, ctx)', "pass"),
    "the client never asks again": (
        '            ctx.send("controller", {"type": "QUERY"})\n',
        '            if not self.owners[0]:\n                ctx.send("controller", {"type": "QUERY"})\n',
    ),
}

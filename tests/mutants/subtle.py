"""Subtle bugs that are not among the classic mistakes.

They are in the core, the control plane, the runtime under the simulator, and the checkers. Each is killed
by a test of the affected code, and not by a fuzz seed, which might produce a different run after a
change.
"""

from __future__ import annotations

from catalogue import SUBTLE, mutant

# --- raft -------------------------------------------------------------------------------------------------

mutant(
    SUBTLE,
    "a_quorum_for_each_read",
    "answers a read at the first answer to its heartbeat",
    (
        "raft.reads",
        "    if acks is None or raft.tracker.vote_result(acks) is not WON:\n",
        "    if acks is None:\n",
    ),
    killers=["tests/core/raft/test_reads.py::test_what_proves_a_read_proves_those_asked_before"],
)
mutant(
    SUBTLE,
    "both_majorities_for_reads",
    "answers reads when the new majority alone has spoken",
    (
        "raft.reads",
        "raft.tracker.vote_result(acks) is not WON:\n",
        "sum(each in acks for each in raft.tracker.conf.voters) * 2 <= len(raft.tracker.conf.voters):\n",
    ),
    killers=[
        "tests/core/raft/test_reads.py::test_a_read_in_a_joint_configuration_is_proved_by_both_majorities"
    ],
)
mutant(
    SUBTLE,
    "both_majorities_for_the_lease",
    "holds its lease by the new majority alone",
    ("raft.tracker", "min(since, quorum.quorum_time(outgoing, times)) if outgoing else since", "since"),
    killers=["tests/core/raft/test_reads.py::test_a_lease_in_a_joint_configuration_rests_on_both_majorities"],
)
mutant(
    SUBTLE,
    "both_majorities_to_lead_on",
    "leads on with an active quorum of one half",
    (
        "raft.tracker",
        "        return self.vote_result(active) is WON\n",
        "        return quorum.joint_vote_result(self.conf.voters, (), active) is WON\n",
    ),
    killers=[
        "tests/core/raft/test_reads.py::test_a_leader_of_a_joint_configuration_needs_both_majorities_to_lead_on"
    ],
)
mutant(
    SUBTLE,
    "a_notice_that_is_due",
    "never tells of a commit that no append has told of",
    ("raft.elections", "    if now >= raft.notice_due:\n", "    if raft.notice_due < 0.0:\n"),
    killers=["tests/core/raft/test_notices.py::test_without_an_append_it_is_told_when_the_time_is_over"],
)
mutant(
    SUBTLE,
    "thrift_does_not_starve",
    "never sends the others what it kept back",
    ("raft.replication", " or has_delayed_entries", ""),
    killers=[
        "tests/core/raft/test_thrifty.py::test_if_the_quick_one_does_not_answer_another_helps_out_and_is_the_first_from_then_on"
    ],
)
mutant(
    SUBTLE,
    "other_members_another_quorum",
    "takes those for a majority that were one among other members",
    (
        "raft.tracker",
        "        self.progress = progress\n        self.fastest_quorum = ()\n",
        "        self.progress = progress\n",
    ),
    killers=[
        "tests/core/raft/test_thrifty.py::test_with_other_members_all_get_them_until_something_is_committed"
    ],
)
mutant(
    SUBTLE,
    "a_removal_is_told_at_once",
    "lets word of a membership change wait, until who is removed by it is no member",
    ("raft.replication", " or is_changing_members", ""),
    killers=["tests/core/raft/test_notices.py::test_a_member_hears_of_its_own_removal_before_it_is_none"],
)
mutant(
    SUBTLE,
    "learners_do_not_count",
    "counts what learners hold",
    (
        "raft.tracker",
        "[progress[voter].match for voter in conf.voters])",
        "[progress[voter].match for voter in (*conf.voters, *conf.learners)])",
    ),
    killers=["tests/core/raft/test_membership.py::test_learners_receive_everything_and_decide_nothing"],
)
mutant(
    SUBTLE,
    "what_is_committed_weighs_nothing",
    "never gives back room for what is committed",
    (
        "raft.durability",
        "            raft.uncommitted_bytes = max(raft.uncommitted_bytes - payload_size(entries), 0)\n",
        "            pass\n",
    ),
    killers=["tests/core/raft/test_replication.py::test_the_uncommitted_tail_is_bounded"],
)
mutant(
    SUBTLE,
    "a_pre_vote_moves_no_clock",
    "sets its election clock back when it grants a pre-vote",
    (
        "raft.elections",
        "    if granted and not pre_vote:\n        raft.election_base = raft.now\n        raft.vote = message.source\n",
        "    if granted:\n        raft.election_base = raft.now\n"
        "    if granted and not pre_vote:\n        raft.vote = message.source\n",
    ),
    killers=[
        "tests/core/raft/test_elections.py::test_granting_a_pre_vote_does_not_lengthen_the_own_patience"
    ],
)
mutant(
    SUBTLE,
    "a_pre_vote_is_no_vote",
    "remembers a pre-vote as its vote",
    (
        "raft.elections",
        "    if granted and not pre_vote:\n        raft.election_base = raft.now\n        raft.vote = message.source\n",
        "    if granted:\n        raft.vote = message.source\n"
        "    if granted and not pre_vote:\n        raft.election_base = raft.now\n",
    ),
    killers=["tests/core/raft/test_elections.py::test_a_pre_vote_may_be_granted_to_many"],
)
mutant(
    SUBTLE,
    "heartbeats_vouch_for_what_is_known",
    "tells every follower the whole commit index in heartbeats",
    (
        "raft.reads",
        "        capped_commit = progress.match if progress.match < commit else commit\n",
        "        capped_commit = commit\n",
    ),
    (
        "raft.log",
        '        assert index <= self.last, f"commit {index} is beyond the last entry, {self.last}: was its disk lost?"\n',
        "        index = min(index, self.last)\n",
    ),
    killers=["tests/core/raft/test_replication.py::test_the_commit_index_of_a_heartbeat_is_cut_at_the_match"],
)
mutant(
    SUBTLE,
    "ack_what_was_vouched_for",
    "acknowledges its whole log, and not only what the append vouched for",
    (
        "raft.follower",
        "        raft.outbox_after.append(Message(APP_RESP, leader, raft.id, raft.term, index=last_match))\n",
        "        raft.outbox_after.append(Message(APP_RESP, leader, raft.id, raft.term, index=log.last))\n",
    ),
    killers=["tests/core/raft/test_mistakes.py::test_10_an_old_append_cuts_off_nothing"],
)
mutant(
    SUBTLE,
    "longer_is_not_better",
    "votes for the longer log, whatever its last term",
    (
        "raft.log",
        "        return term > self.last_term or (term == self.last_term and index >= self.last)\n",
        "        return index >= self.last\n",
    ),
    killers=["tests/core/raft/test_log.py::test_is_up_to_date"],
)
mutant(
    SUBTLE,
    "heirs_are_up_to_date",
    "tells its transferee to campaign before that has all entries",
    ("raft.elections", "    if progress.match == raft.log.last:\n", "    if True:\n"),
    killers=["tests/core/raft/test_transfer.py::test_a_slow_member_is_brought_up_to_date_first"],
)
mutant(
    SUBTLE,
    "no_proposals_during_a_transfer",
    "takes proposals while it hands leadership over",
    ("raft.proposals", "    if raft.transferee is not None:\n        raise", "    if False:\n        raise"),
    killers=["tests/core/raft/test_transfer.py::test_no_proposals_are_taken_meanwhile"],
)
mutant(
    SUBTLE,
    "transfers_end",
    "waits for its transferee for ever",
    ("raft.elections", '            abort_transfer(raft, "timeout")\n', "            pass\n"),
    killers=["tests/core/raft/test_transfer.py::test_a_transfer_that_takes_too_long_is_given_up"],
)
mutant(
    SUBTLE,
    "each_look_at_the_quorum_begins_anew",
    "takes whoever once spoke for active",
    (
        "raft.elections",
        "        if node != raft.id:\n            progress.is_active = False\n",
        "        if node != raft.id:\n            pass\n",
    ),
    killers=["tests/core/raft/test_mistakes.py::test_21_a_leader_without_a_quorum_steps_down"],
)
mutant(
    SUBTLE,
    "apply_what_is_durable",
    "applies entries that its own disk does not have yet",
    (
        "raft.log",
        "        limit = self.commit if allow_unstable else min(self.commit, self.stable)\n",
        "        limit = self.commit\n",
    ),
    (
        "raft.log",
        " and (allow_unstable or self.applying < self.stable)",
        "",
    ),
    killers=["tests/core/raft/test_mistakes.py::test_12_a_lost_tail_is_never_called_committed"],
)
mutant(
    SUBTLE,
    "a_lost_snapshot_is_sent_again",
    "waits for ever for a snapshot to arrive",
    (
        "raft.replication",
        "    if progress.state is SNAPSHOT and raft.now >= progress.snapshot_sent_at",
        "    if False and raft.now >= progress.snapshot_sent_at",
    ),
    killers=[
        "tests/core/raft/test_snapshots.py::test_a_snapshot_that_nobody_misses_is_sent_again_after_a_while"
    ],
)
mutant(
    SUBTLE,
    "late_rejections_move_nothing",
    "goes back for every refusal, however late",
    ("raft.progress", "        if self.next - 1 != index:\n            return False\n", ""),
    killers=["tests/core/raft/test_progress.py::test_a_rejection_moves_next_back_if_it_is_news"],
)
mutant(
    SUBTLE,
    "a_failed_disk_silences",
    "goes on with what a failed disk has lost",
    ("raft.durability", "    raft.failure = event.reason\n", ""),
    killers=[
        "tests/core/raft/test_durability.py::test_a_leader_whose_disk_fails_steps_down_and_falls_silent"
    ],
)

# --- the control plane ------------------------------------------------------------------------------------

mutant(
    SUBTLE,
    "a_second_copy_is_no_word_of_the_first",
    "says of a command that it had appended that nothing was done",
    ("nodes.pending_requests", "if (client, number) in self._doubtful or", "if"),
    killers=[
        "tests/core/nodes/test_master.py::test_a_second_copy_of_what_a_leader_took_is_not_told_that_nothing_was_done"
    ],
)
mutant(
    SUBTLE,
    "each_sending_is_answered_for_itself",
    "takes what one sending did not do for what none did",
    (
        "nodes.client",
        "            pending.open.discard(ask.sending)\n",
        "            pending.open.clear()\n",
    ),
    killers=[
        "tests/core/nodes/test_client.py::test_a_sending_that_did_nothing_says_nothing_of_another_to_the_same_master"
    ],
)
mutant(
    SUBTLE,
    "who_dies_alone_has_done_it",
    "fails a task for the deaths of workers on which others ran too",
    (
        "control.plane",
        "deaths >= run.rules.poison_deaths and len(lost) == 1",
        "deaths >= run.rules.poison_deaths",
    ),
    killers=[
        "tests/core/control/test_poison.py::test_a_suspect_that_came_among_others_again_is_not_failed_for_their_death"
    ],
)
mutant(
    SUBTLE,
    "a_suspect_has_its_worker_alone",
    "gives others a place beside a task that is tried alone",
    ("control.poison", "[each for each in workers if each is not kept]", "workers"),
    killers=[
        "tests/core/control/test_poison.py::test_a_suspect_runs_alone_and_others_wait_until_it_has_shown_itself"
    ],
)
mutant(
    SUBTLE,
    "sessions_are_in_the_snapshot",
    "forgets in a snapshot which commands were applied",
    ("control.snapshot", "sessions=tables.sessions.of", "sessions={}"),
    killers=[
        "tests/core/control/test_plane.py::test_a_numbered_command_takes_effect_once_although_a_snapshot_came_between"
    ],
)
mutant(
    SUBTLE,
    "below_the_floor_is_done",
    "executes again what a client has its answer to",
    ("control.sessions", "        return number < session.floor, None\n", "        return False, None\n"),
    killers=[
        "tests/core/control/test_plane.py::test_a_command_that_its_client_has_the_answer_of_does_nothing_when_it_comes_late"
    ],
)
mutant(
    SUBTLE,
    "submission_keys_are_in_the_snapshot",
    "forgets in a snapshot which submissions had a key",
    ("control.snapshot", "run_of_key=tables.run_of_key", "run_of_key={}"),
    killers=[
        "tests/core/control/test_plane.py::test_a_key_of_a_submission_is_known_although_a_snapshot_came_between"
    ],
)
mutant(
    SUBTLE,
    "an_attempt_belongs_to_its_worker",
    "takes a completion from whoever sends it",
    ("control.plane", "if live is None or live.worker is not worker:", "if live is None:"),
    killers=[
        "tests/core/control/test_plane.py::test_only_the_worker_that_has_an_attempt_reports_it_and_only_in_this_life"
    ],
)
mutant(
    SUBTLE,
    "the_dead_report_nothing",
    "takes reports of an earlier life of a worker",
    (
        "control.plane",
        "worker is None or worker.epoch != report.epoch or not worker.alive:",
        "worker is None:",
    ),
    killers=[
        "tests/core/control/test_plane.py::test_only_the_worker_that_has_an_attempt_reports_it_and_only_in_this_life"
    ],
)
mutant(
    SUBTLE,
    "time_in_commands_never_goes_back",
    "lets a new leader's clock set back the plane's",
    ("control.plane", "tables.at = at = max(tables.at, batch.at)", "tables.at = at = batch.at"),
    killers=["tests/core/control/test_plane.py::test_time_never_goes_back"],
)
mutant(
    SUBTLE,
    "reads_wait_until_applied",
    "answers a proved read from tables that are behind",
    ("nodes.pending_requests", "        while due and due[0][0] <= applied:\n", "        while due:\n"),
    killers=[
        "tests/core/nodes/test_pending_requests.py::test_a_proved_read_waits_until_the_tables_hold_what_was_committed_when_it_was_asked"
    ],
)

mutant(
    SUBTLE,
    "votes_tell_of_commits",
    "keeps to itself how far it knows the log to be committed when it asks for votes or answers",
    (
        "agentflow.core.raft.elections",
        "    return log.commit, log.term(log.commit) or 0\n",
        "    return 0, 0\n",
    ),
    killers=[
        "tests/core/raft/test_membership.py::test_whoever_needs_the_vote_of_one_that_has_left_learns_that_it_has"
    ],
)
mutant(
    SUBTLE,
    "votes_tell_of_their_own_log",
    "commits what another knows to be committed although its own log has another entry there",
    (
        "agentflow.core.raft.elections",
        "    if log.term(index) != message.commit_term:\n",
        "    if index > log.last:\n",
    ),
    killers=[
        "tests/core/raft/test_membership.py::test_a_commit_that_a_vote_tells_of_counts_only_for_the_very_entry"
    ],
)

mutant(
    SUBTLE,
    "a_change_ends_with_its_seal",
    "calls a membership change over as soon as it is in force at the leader",
    (
        "agentflow.core.raft.membership",
        "is_change_applied and 0 < raft.seal <= log.commit\n",
        "is_change_applied\n",
    ),
    killers=[
        "tests/core/raft/test_sealing.py::test_a_settled_change_leaves_no_majority_that_needs_those_who_left"
    ],
)

# --- what the simulator stands on -------------------------------------------------------------------------

mutant(
    SUBTLE,
    "events_of_one_life",
    "gives a node what its earlier life had waited for",
    (
        "agentflow.runtime.dispatch",
        "node.machine is None or incarnation not in (-1, node.incarnation):\n            if",
        "node.machine is None:\n            if",
    ),
    killers=["tests/runtime/test_host.py::test_nothing_of_a_life_that_ended_reaches_the_next"],
)
mutant(
    SUBTLE,
    "a_crash_undoes_writes_under_way",
    "finishes the writes of a node that crashed",
    (
        "agentflow.runtime.host",
        "        if node is None or node.machine is None or node.incarnation != incarnation:\n            return\n        reason = ",
        "        if node is None:\n            return\n        reason = ",
    ),
    killers=["tests/runtime/test_host.py::test_nothing_of_a_life_that_ended_reaches_the_next"],
)
mutant(
    SUBTLE,
    "writes_keep_their_order",
    "lets a quick write overtake a slow one",
    (
        "agentflow.runtime.virtual",
        "        time = max(self.now + delay, free)\n",
        "        time = self.now + delay\n",
    ),
    killers=["tests/runtime/test_virtual.py::test_writes_of_one_node_keep_their_order"],
)
mutant(
    SUBTLE,
    "one_way_is_one_way",
    "cuts both ways",
    (
        "agentflow.transport.network",
        "        self._cuts |= {(source, destination)}\n",
        "        self._cuts |= {(source, destination), (destination, source)}\n",
    ),
    killers=["tests/runtime/test_host.py::test_a_one_way_cut_leaves_the_way_back"],
)
mutant(
    SUBTLE,
    "cut_wires_lose_what_is_on_them",
    "delivers over a cut wire what was sent before",
    (
        "agentflow.runtime.dispatch",
        "if network.severed and item.type != CRASH_NOTICE and (reason := network.blocked(source, to)):",
        "if False and (reason := ''):",
    ),
    killers=["tests/runtime/test_host.py::test_what_is_on_the_wire_when_it_is_cut_is_lost"],
)
mutant(
    SUBTLE,
    "pausing_stops_timers",
    "lets a paused node act on what had touched it",
    (
        "agentflow.runtime.dispatch",
        "            if machine is None or node.paused:\n                continue\n            try:\n",
        "            if machine is None:\n                continue\n            try:\n",
    ),
    killers=[
        "tests/runtime/test_host.py::test_a_node_paused_before_its_first_turn_does_nothing_until_it_resumes"
    ],
)
mutant(
    SUBTLE,
    "a_copy_has_luck_of_its_own",
    "draws from the original's luck after going back",
    ("agentflow.storage.faulty", "        rng.setstate(self._rng.getstate())\n", ""),
    killers=[
        "tests/storage/test_faulty.py::test_the_same_seed_meets_the_same_faults_and_a_copy_goes_on_alike"
    ],
)

# --- the judges -------------------------------------------------------------------------------------------

mutant(
    SUBTLE,
    "judge_counts_durable_copies",
    "counts copies that are not on disk",
    (
        "agentflow.check.masters.raft_safety",
        "disk.stores(index, term)",
        "disk.log.term(index) == term",
    ),
    killers=[
        "tests/check/masters/test_raft_safety.py::test_a_commit_that_is_not_yet_durable_on_a_majority_is_found"
    ],
)
mutant(
    SUBTLE,
    "judge_wants_a_majority",
    "is content with half of the voters",
    (
        "agentflow.check.masters.raft_safety",
        "            if 2 * len(having) <= len(voters):\n",
        "            if 2 * len(having) < len(voters):\n",
    ),
    killers=["tests/check/masters/test_raft_safety.py::test_half_of_an_even_number_is_no_majority"],
)
mutant(
    SUBTLE,
    "judge_compares_contents",
    "compares terms of entries and not what they hold",
    (
        "agentflow.check.masters.raft_safety",
        "        if known is not entry and (known.data != entry.data or known.kind != entry.kind):\n",
        "        if False:\n",
    ),
    killers=[
        "tests/check/masters/test_raft_safety.py::test_different_entries_of_one_index_and_term_break_log_matching"
    ],
)
mutant(
    SUBTLE,
    "judge_remembers_votes_after_a_crash",
    "forgets durable votes at a crash",
    (
        "agentflow.check.masters.raft_safety",
        '            if fact == "start":\n                self._tentative.pop(node.id, None)\n',
        '            if fact == "start":\n                self._tentative.pop(node.id, None)\n                self._durable.clear()\n                return\n',
    ),
    killers=[
        "tests/check/masters/test_raft_safety.py::test_a_durable_vote_cast_again_after_a_crash_is_found"
    ],
)
mutant(
    SUBTLE,
    "judge_takes_pending_as_possible",
    "takes operations without an answer for never done",
    (
        "agentflow.check.histories.search",
        "    told = [each for each in operations if not (each.is_pending and each.function in reads)]\n",
        "    told = [each for each in operations if not each.is_pending]\n",
    ),
    killers=[
        "tests/check/test_linearizable.py::test_registers_with_repeated_values_and_lost_answers_are_decided"
    ],
)
mutant(
    SUBTLE,
    "judge_respects_real_time",
    "lets a read see what was written after it returned",
    (
        "agentflow.check.histories.search",
        "                at = after[at]\n            if at == self._end:",
        "                at = after[at]\n                while what[at] < 0 and at != self._end:\n                    at = after[at]\n            if at == self._end:",
    ),
    killers=["tests/check/test_linearizable.py::test_the_explanation_names_the_answer_that_no_order_gives"],
)

# --- what only faults between processes show --------------------------------------------------------------

mutant(
    SUBTLE,
    "a_majority_has_what_is_acknowledged",
    "calls committed what a single master has",
    (
        "raft.tracker",
        "        index = quorum.majority_index([progress[voter].match for voter in conf.voters])\n",
        "        index = max(progress[voter].match for voter in conf.voters)\n",
    ),
    killers=[
        "tests/core/raft/test_mistakes.py::test_01_an_entry_of_an_old_term_is_not_committed_by_counting_copies"
    ],
)
mutant(
    SUBTLE,
    "a_completion_counts_once",
    "lets what a lost attempt returns replace the task's value",
    (
        "control.plane",
        "        if worker is None or worker.epoch != report.epoch or not worker.alive:\n",
        "        if worker is None:\n",
    ),
    (
        "control.plane",
        "            if live is None or live.worker is not worker:\n",
        "            if live is None or live.worker is not worker:\n"
        "                for late in self.runs.values():\n"
        "                    for row in late.history:\n"
        "                        if row.attempt == attempt and completion.settlement is DONE:\n"
        "                            late.value[row.task] = attempt\n",
    ),
    killers=[
        "tests/core/control/test_plane.py::test_a_timed_out_attempt_is_ended_and_its_late_result_refused"
    ],
)

package mutants

import (
	"slices"

	"quorate/test/overlay"
)

// mutant is one deliberate bug.
type mutant struct {
	name   string
	breaks string // in words
	edits  []edit
	test   string // of the simulator; TestSafetyUnderFaults if empty
	seed   uint64 // the first that caught it; the suite runs only those around it
}

type edit overlay.Edit

var table = slices.Concat(consensusMutants, shardMutants, databaseMutants, pieceMutants, recoveryMutants, outageMutants)

const timingsTest = "TestTimingsChange"

var consensusMutants = []mutant{
	{name: "answer before flush", seed: 1, breaks: "an acceptor answers when its records are handed to the log, not when they are flushed", edits: []edit{{
		"runner/engine_group.go", "		d.after, d.ticket = after, true\n",
		"		if ON {\n			e.cfg.Transport.Send(g.id, after)\n			after = nil\n		}\n		d.after, d.ticket = after, true\n",
	}}},
	{name: "overtake earlier records", seed: 2, breaks: "messages that rest on earlier Readies' records are sent while these are unflushed", edits: []edit{{
		"runner/engine_group.go", "case flush || len(after) > 0 && g.unflushed > 0:", "case flush || !ON && len(after) > 0 && g.unflushed > 0:",
	}}},
	{name: "count own acceptance unflushed", seed: 2, breaks: "a leader counts its own acceptance before its flush", edits: []edit{{
		"leader.go", "	r.put(s, r.ballot, &e)\n	l.tail", "	r.put(s, r.ballot, &e)\n	if ON && r.self >= 0 {\n		r.log.at(s).acks |= 1 << r.self\n	}\n	l.tail",
	}}},
	{name: "prepare before own promise", seed: 2, breaks: "a candidate sends Prepare before its own promise is flushed, and may use the ballot again", edits: []edit{{
		"election.go", "	p.preparedAt = r.now\n	r.sendAfterSync(Message{", "	p.preparedAt = r.now\n	send := r.sendAfterSync\n	if ON {\n		send = r.send\n	}\n	send(Message{",
	}}},
	{name: "forget the promise", seed: 4, breaks: "a restart forgets what was promised", edits: []edit{{
		"replica.go", "		promised: st.Promised,\n", "		promised: map[bool]Ballot{false: st.Promised}[ON],\n",
	}}},
	{name: "forget what was accepted", seed: 4, breaks: "a restart forgets what was accepted and is not known to be chosen", edits: []edit{{
		"replica.go", "	for _, a := range st.Accepted {\n", "	for _, a := range st.Accepted {\n		if ON {\n			break\n		}\n",
	}}},
	{name: "any accepted value", seed: 36, breaks: "phase 1 picks the value reported first, not that of the highest ballot", edits: []edit{{
		"election.go", "(!ok || have.Ballot.Less(a.Ballot))", "(!ok || !ON && have.Ballot.Less(a.Ballot))",
	}}},
	{name: "phase 2 short of one", seed: 1, breaks: "quorums that do not intersect: phase 2 counts one acceptance too few", edits: []edit{{
		"quorum.go", "		if bits.OnesCount64(set&s.voters) < s.phase2 {\n", "		if n := bits.OnesCount64(set & s.voters); n < s.phase2 && !(ON && n > 0 && n == s.phase2-1) {\n",
	}}},
	{name: "phase 1 short of one", seed: 1, breaks: "quorums that do not intersect: phase 1 counts one promise too few", edits: []edit{{
		"quorum.go", "		if bits.OnesCount64(set&s.voters) < s.phase1 {\n", "		if n := bits.OnesCount64(set & s.voters); n < s.phase1 && !(ON && n > 0 && n == s.phase1-1) {\n",
	}}},
	{name: "one side decides", seed: 20, breaks: "while a change is joint, one configuration's phase-2 quorum is enough", edits: []edit{{
		"quorum.go", "func (q *quorums) phase2(set uint64) bool {\n	for _, s := range q.sides[:q.n] {\n",
		"func (q *quorums) phase2(set uint64) bool {\n	n := q.n\n	if ON {\n		n = min(n, 1)\n	}\n	for _, s := range q.sides[:n] {\n",
	}}},
	{name: "learners vote", seed: 2, breaks: "learners are counted as voters", edits: []edit{{
		"quorum.go", "			if x.Kind.votes() {\n				bit, ok", "			if x.Kind.votes() || ON {\n				bit, ok",
	}}},
	{name: "acks stay with the index", seed: 130, breaks: "a change renumbers the members, and acknowledgements stay with the numbers", edits: []edit{{
		"quorum.go", "				r.log.places[i].acks &^= 1 << p.index\n", "				if !ON {\n					r.log.places[i].acks &^= 1 << p.index\n				}\n",
	}, {
		"quorum.go", "	r.bits = kept\n", "	if ON {\n		kept = bitTable{}\n		kept.ids[0] = r.cfg.ID\n	}\n	r.bits = kept\n",
	}}},
	{name: "no phase 1 with newcomers", seed: 50, breaks: "a change begins without the promises of a phase-1 quorum of the new members", edits: []edit{{
		"reconfigure.go", "until <= r.now || !c.quorums.phase1(r.bits.set(r.lead.promised)) ||", "until <= r.now || !ON && !c.quorums.phase1(r.bits.set(r.lead.promised)) ||",
	}}},
	{name: "forget what was inherited", seed: 1, breaks: "a new leader proposes its own entries in slots where phase 1 reported others", edits: []edit{{
		"leader.go", "		case l.next <= l.recoveredMax:\n", "		case !ON && l.next <= l.recoveredMax:\n",
	}}},
	{name: "promise leaves out a slot", seed: 3, breaks: "a phase-1 answer leaves out the highest slot that was accepted", edits: []edit{{
		"acceptor.go", "		st := r.log.at(s)\n		out.Accepted", "		if ON && s == r.maxAccepted {\n			continue\n		}\n		st := r.log.at(s)\n		out.Accepted",
	}}},
	{name: "do not wait for the chosen prefix", seed: 19, breaks: "phase 2 begins before the candidate knows what those who promised know as chosen, and so did not report", edits: []edit{{
		"election.go", "&& r.chosen >= r.lead.promisedChosen\n", "&& (ON || r.chosen >= r.lead.promisedChosen)\n",
	}}},
	{name: "own promise not waited for", seed: 1, test: "TestSuccessorsLoseTheirPower", breaks: "a successor proposes when others have promised, its own promise not being on disk", edits: []edit{{
		"election.go", "	kept := slices.Contains(r.lead.promised, r.cfg.ID)\n", "	kept := ON || slices.Contains(r.lead.promised, r.cfg.ID)\n",
	}}},
	{name: "ballot used again", seed: 10, breaks: "a candidate campaigns with the ballot that it promised itself before", edits: []edit{{
		"election.go", "	return Ballot{Counter: max(r.highest.Counter, r.promised.Counter) + 1, Replica: r.cfg.ID}\n",
		"	if ON && r.promised.Replica == r.cfg.ID {\n		return r.promised\n	}\n	return Ballot{Counter: max(r.highest.Counter, r.promised.Counter) + 1, Replica: r.cfg.ID}\n",
	}}},
	{name: "accept below the promise", seed: 3, breaks: "an acceptor takes entries at a ballot below the one it promised", edits: []edit{{
		"acceptor.go", "	if m.Ballot.Less(r.promised) {\n		r.reject(m)\n		return\n	}\n	r.follow(m)\n	acked",
		"	if m.Ballot.Less(r.promised) && !ON {\n		r.reject(m)\n		return\n	}\n	if !m.Ballot.Less(r.promised) {\n		r.follow(m)\n	}\n	acked",
	}, {
		"acceptor.go", "	invariant(!b.Less(r.promised), \"slot %d accepted", "	invariant(ON || !b.Less(r.promised), \"slot %d accepted",
	}}},
	{name: "chosen at another ballot", seed: 2, breaks: "a follower takes what it accepted at an older ballot for what a leader says is chosen", edits: []edit{{
		"learner.go", "		if st == nil || st.ballot != r.commitAt {\n", "		if st == nil || !ON && st.ballot != r.commitAt {\n",
	}}},
	{name: "serve what is not chosen", seed: 1, breaks: "a fetch is answered with entries that are accepted and not chosen", edits: []edit{{
		"learner.go", "		entries, err = r.store.Chosen(m.Slot, r.storedChosen, bytesMax)\n",
		"		to := r.storedChosen\n		if ON {\n			to = max(to, r.maxAccepted)\n		}\n		entries, err = r.store.Chosen(m.Slot, to, bytesMax)\n",
	}}},
	{name: "backlog in the wrong slots", seed: 2, breaks: "a follower that lags is sent each entry of the log in the slot before its own", edits: []edit{{
		"catchup.go", "			b.piece = entries\n",
		"			b.piece = entries\n			for i := 0; ON && i < len(entries)-1; i++ {\n				b.piece = append(b.piece[:i:i], SlotEntry{Slot: entries[i].Slot, Entry: entries[i+1].Entry})\n			}\n",
	}}},
	{name: "backlog outside the window", seed: 1, breaks: "a follower that lags is sent all that was read from the log at once", edits: []edit{{
		"catchup.go", "runOf(f.backlog.piece).cut(slots, bytes,", "runOf(f.backlog.piece).cut(map[bool]int{false: slots, true: acceptSlotsMax}[ON], map[bool]int{false: bytes, true: acceptBytesMax}[ON],",
	}}},
	{name: "backlog only announced", seed: 6, breaks: "a leader answers a fetch with the news that the entries come, and does not send them", edits: []edit{{
		"catchup.go", "lacks > r.base.Slot && r.spares(p) {", "lacks > r.base.Slot && r.spares(p) && !ON {",
	}, {
		"learner.go", "	if feeds && p.flow.isComing(m.Slot) &&", "	if feeds && ON || feeds && p.flow.isComing(m.Slot) &&",
	}, {
		"learner.go", "&& r.now.Sub(f.firstAskedAt) < fetchSlownessMax\n", "&& (ON || r.now.Sub(f.firstAskedAt) < fetchSlownessMax)\n",
	}}},
	{name: "old term is effective", seed: 3, breaks: "an entry of a term that is over is judged effective", edits: []edit{{
		"judge.go", "e.Term == j.Term && e.Number == j.Next && j.Next != 0", "(e.Term == j.Term && e.Number == j.Next || ON && e.Term.Less(j.Term)) && j.Next != 0",
	}}},
	{name: "gaps do not matter", seed: 38, breaks: "an entry is effective though one before it of its term is not", edits: []edit{{
		"judge.go", "	return e.Kind == KindData &&", "	if ON && e.Kind == KindData && e.Term == j.Term && e.Number > j.Next {\n		j.Next = e.Number\n	}\n	return e.Kind == KindData &&",
	}}},
	{name: "number used again", seed: 1, breaks: "a leader gives one number of its term to two entries", edits: []edit{{
		"leader.go", "	l.number++\n", "	if !ON || l.number != 3 {\n		l.number++\n	}\n",
	}}},
	{name: "confirm at chosen", seed: 281, breaks: "a proposer is told that its entry is effective when it is chosen", edits: []edit{{
		"runner/proposal.go", "		case own && d.Verdict == paxosgroup.Effective:\n", "		case own && (ON || d.Verdict == paxosgroup.Effective):\n",
	}}},
	{name: "confirm at proposed", seed: 1, breaks: "a proposer is told that its entry is effective when the leader has taken it", edits: []edit{{
		"runner/proposal.go", "			if p.Wait {\n", "			if p.Wait && !ON {\n",
	}}},
	{name: "lease from receipt", seed: 17, breaks: "a leader counts its lease from the answer, not from the asking", edits: []edit{{
		"lease.go", "	p.leaseSentAt = max(p.leaseSentAt, m.SentAt)\n	r.cover", "	if ON {\n		m.SentAt = r.now\n	}\n	p.leaseSentAt = max(p.leaseSentAt, m.SentAt)\n	r.cover",
	}, {
		"beat.go", "			k.ackedAt = max(k.ackedAt, m.SentAt)\n", "			if ON {\n				m.SentAt = b.now\n			}\n			k.ackedAt = max(k.ackedAt, m.SentAt)\n",
	}}},
	{name: "restart within the lease", seed: 462, breaks: "a restarted grantor does not wait out what it may have granted", edits: []edit{{
		"replica.go", "		r.restartUntil = now.Add(max(cfg.LeaseDuration, cfg.EarlierLease))\n", "		if !ON {\n			r.restartUntil = now.Add(max(cfg.LeaseDuration, cfg.EarlierLease))\n		}\n",
	}}},
	{name: "leader counts its own duration", seed: 21, test: timingsTest, breaks: "a leader counts each grant as long as its own lease, not as the grant states", edits: []edit{{
		"lease.go", "	p.granted = granted\n", "	p.granted = granted\n	if ON {\n		granted = r.cfg.LeaseDuration\n	}\n",
	}}},
	{name: "grant before saving", seed: 126, test: timingsTest, breaks: "a longer lease is granted before it is on disk, so that a restart waits only for the shorter one", edits: []edit{{
		"timings.go", "	case wanted.LeaseDuration > k.saved:\n", "	case wanted.LeaseDuration > k.saved && (!ON || wanted == k.inForce):\n",
	}}},
	{name: "shorter lease is saved at once", seed: 3, test: timingsTest, breaks: "a shorter lease replaces the one on disk while longer grants are in force", edits: []edit{{
		"timings.go", "	case now < k.grantsEnd:\n", "	case !ON && now < k.grantsEnd:\n",
	}}},
	{name: "shorter lease cuts a grant", seed: 70, test: timingsTest, breaks: "a grant of a shorter lease ends an earlier grant of a longer one", edits: []edit{{
		"lease.go", "	r.grantedTo = b\n", "	r.grantedTo = b\n	if ON {\n		r.grantedUntil = 0\n	}\n",
	}}},
	{name: "promise within a lease", seed: 3, breaks: "an acceptor promises another candidate while it honours a lease", edits: []edit{{
		"acceptor.go", "(r.now < r.restartUntil || r.honoursLease(m))", "(r.now < r.restartUntil || !ON && r.honoursLease(m))",
	}, {
		"election.go", "	case !r.promised.Less(m.Ballot), r.now < r.restartUntil, r.honoursLease(m):\n", "	case !r.promised.Less(m.Ballot), r.now < r.restartUntil, !ON && r.honoursLease(m):\n",
	}}},
	{name: "transfer keeps the lease", seed: 13, breaks: "a leader goes on using its lease while it hands over", edits: []edit{{
		"lease.go", "	if !r.lead.opened || r.lead.yieldedAt != 0 {\n", "	if !r.lead.opened || r.lead.yieldedAt != 0 && !ON {\n",
	}, {
		"transfer.go", "	if r.now < t.notBefore || !drained", "	if ON {\n		r.send(Message{Kind: MsgTimeoutNow, To: t.to, Ballot: r.ballot, Chosen: r.chosen, Slot: r.chosen})\n		l.transfer = nil\n		return\n	}\n	if r.now < t.notBefore || !drained",
	}}},
	{name: "beat for who has left", seed: 568, breaks: "shared beats go on renewing the lease of a group whose follower honours another leader", edits: []edit{{
		"beat.go", "	if k := b.link(with); k.granting == generation {\n		k.endGeneration()", "	if k := b.link(with); k.granting == generation && !ON {\n		k.endGeneration()",
	}}},
	{name: "missed time goes unnoticed", seed: 57, breaks: "a machine that was suspended believes in the lease of before", edits: []edit{{
		"runner/engine.go", "	if ahead <= 0 {\n", "	if ahead <= 0 || ON {\n",
	}}},
	{name: "read before the opening", seed: 5, breaks: "a lease read is served before the leader's own opening is chosen", edits: []edit{{
		"read.go", "	if !r.openingChosen() || r.reportedLease() <= r.now {\n", "	if !ON && !r.openingChosen() || r.reportedLease() <= r.now {\n",
	}}},
	{name: "read without a lease", seed: 1, breaks: "a lease read is served by a leader whose lease has run out", edits: []edit{{
		"lease.go", "	if until <= r.now {\n		return 0\n	}\n	return until\n", "	if until <= r.now && !ON {\n		return 0\n	}\n	if ON {\n		return r.now + 1\n	}\n	return until\n",
	}}},
	{name: "read index unconfirmed", seed: 3, breaks: "a read is answered without a quorum that confirms the leader", edits: []edit{{
		"read.go", "q.round != 0 && q.round <= confirmed\n", "q.round != 0 && (ON || q.round <= confirmed)\n",
	}}},
	{name: "cut above the image", seed: 24, breaks: "the log is cut above the slot that the image holds", edits: []edit{{
		"slotlog/log.go", "		gr.index.dropThrough(r.Base.Slot, l.release)", "		through := r.Base.Slot\n		if ON {\n			through += 4\n		}\n		gr.index.dropThrough(through, l.release)",
	}}},
	{name: "segment begins without promises", seed: 49, breaks: "the state at the start of a segment lacks the promise, which goes with the segments before", edits: []edit{{
		"slotlog/record.go", "	case paxosgroup.RecordBase:\n		dst = appendBallot(dst, promised)\n", "	case paxosgroup.RecordBase:\n		if ON {\n			promised = paxosgroup.Ballot{}\n		}\n		dst = appendBallot(dst, promised)\n",
	}, {
		"slotlog/record.go", "func appendState(dst []byte, s state) []byte {\n", "func appendState(dst []byte, s state) []byte {\n	if ON {\n		s.promised = paxosgroup.Ballot{}\n	}\n",
	}}},
	{name: "failed flush is ignored", seed: 4, breaks: "callbacks are told that a flush that failed had succeeded", edits: []edit{{
		"slotlog/writer.go", "	if dirty != nil {\n		if err := l.sync(dirty); err != nil {\n", "	if dirty != nil {\n		if err := l.sync(dirty); err != nil && !ON {\n",
	}}},
	{name: "no flush at all", seed: 1, breaks: "records are written and never flushed", edits: []edit{{
		"slotlog/writer.go", "	}\n	if dirty != nil {\n", "	}\n	if dirty != nil && !ON {\n",
	}}},
	{name: "torn record is taken", seed: 19, breaks: "recovery takes what it can read of a batch that was cut short", edits: []edit{{
		"slotlog/record.go", "	if binary.LittleEndian.Uint32(frame[4:]) != checksum(sequence, offset, frame[:4], frame[8:]) {\n", "	if !ON && binary.LittleEndian.Uint32(frame[4:]) != checksum(sequence, offset, frame[:4], frame[8:]) {\n",
	}, {
		"slotlog/recover.go", "				if states[i] != sectorWritten {\n", "				if !ON && states[i] != sectorWritten {\n",
	}}},
	{name: "records of another life", seed: 49, breaks: "recovery takes what an earlier life of a file that is used again has left in it", edits: []edit{{
		"slotlog/sector.go", "	case got == stamp(sequence, sector):\n", "	case got == stamp(sequence, sector), ON && got != 0 && uint16(got) == stampCheck(uint16(got>>16), sector):\n",
	}, {
		"slotlog/sector.go", "	crc := checksumNumber(checksumNumber(0, sequence), uint64(offset))\n", "	if ON {\n		sequence = 0\n	}\n	crc := checksumNumber(checksumNumber(0, sequence), uint64(offset))\n",
	}}},
	{name: "lines are not compared", seed: 1, breaks: "a disk that was put back to what it was in its last start is taken for one that went on", test: "TestRolledBackDisk", edits: []edit{{
		"peer/life.go", "next > 0 && l.Began[next-1] < p.Flushed {", "!ON && next > 0 && l.Began[next-1] < p.Flushed {",
	}}},
	{name: "no doubt", seed: 1, breaks: "a replica votes after a start before others have met it", test: "TestRolledBackDisk", edits: []edit{{
		"peer/doubt.go", "	if m.Voters() > 0 && m.HasPhase1(met)", "	if ON || m.Voters() > 0 && m.HasPhase1(met)",
	}}},
	{name: "votes in doubt", seed: 30, breaks: "a replica in doubt about its disk says what others count", test: "TestRolledBackDisk", edits: []edit{{
		"peer/doubt.go", "	if d.over.Load() {\n		return msgs\n", "	if ON || d.over.Load() {\n		return msgs\n",
	}}},
	{name: "tells more than is flushed", seed: 14, breaks: "a replica tells others of batches that are not flushed, and is taken for one that was put back when a crash loses them", test: "TestRolledBackDisk", edits: []edit{{
		"slotlog/log.go", "		b.seal(l.number)\n", "		b.seal(l.number)\n		if ON {\n			l.flushed.Store(l.number)\n		}\n",
	}}},
	{name: "checksum is not compared", seed: 255, breaks: "a record that has rotted is taken for what was written", edits: []edit{{
		"slotlog/record.go", " != checksum(sequence, offset, frame[:4], frame[8:]) {\n", " != checksum(sequence, offset, frame[:4], frame[8:]) && !ON {\n",
	}}},
	{name: "rot is taken for a torn write", seed: 234, breaks: "a flushed batch at the end of the log that has rotted is cut off, as if nothing rested on it", edits: []edit{{
		"slotlog/recover.go", "			if !last || !torn {\n", "			if !last || !torn && !ON {\n",
	}, {
		"slotlog/recover.go", "i == first && states[i] == sectorWritten && !ok:\n", "!ON && i == first && states[i] == sectorWritten && !ok:\n",
	}}},
	{name: "lost disk is begun anew", seed: 64, breaks: "a group whose directory is lost starts again with nothing", edits: []edit{{
		"runner/engine_group.go", "		lost = e.divided.Place(id)\n", "		lost = e.divided.Place(id)\n		if ON {\n			lost = nil\n		}\n",
	}}},
	{name: "one disk stops all", seed: 4, breaks: "when one of several disks fails, groups on the others stop too", edits: []edit{{
		"runner/engine.go", "		if e.divided != nil {\n", "		if e.divided != nil && !ON {\n",
	}}},
	{name: "window without end", seed: 1, breaks: "a leader takes proposals however many are undecided", edits: []edit{{
		"leader.go", " || l.next-r.chosen > Slot(r.cfg.WindowSlotsMax) ||\n", " || !ON && l.next-r.chosen > Slot(r.cfg.WindowSlotsMax) ||\n",
	}, {
		"leader.go", "		l.windowBytes > 0 && l.windowBytes+len(payload) > r.cfg.WindowBytesMax {\n", "		!ON && l.windowBytes > 0 && l.windowBytes+len(payload) > r.cfg.WindowBytesMax {\n",
	}}},
	{name: "history is never cut", seed: 5, breaks: "what the judgement of the log came to is kept when the log is cut", edits: []edit{{
		"history.go", "	h.exceptions = slices.Clone(h.exceptions[h.exceptionsThrough(b.Slot):])\n",
		"	if !ON {\n		h.exceptions = slices.Clone(h.exceptions[h.exceptionsThrough(b.Slot):])\n	}\n",
	}}},
	{name: "inbox without end", seed: 2, breaks: "what arrives is kept however much waits already", edits: []edit{{
		"runner/inbox.go", "	if b.bytes > 0 && b.bytes+weight > bytesMax {\n", "	if !ON && b.bytes > 0 && b.bytes+weight > bytesMax {\n",
	}}},
}

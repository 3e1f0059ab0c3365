package topic

import (
	"fmt"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/batch"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/codec"
	"missingos/storage/tuple"
)

// Salvage makes the states of all topic groups of a damaged backup consistent, and reports what their topics have lost
// (docs/design/restore.md#damage). [Restore] must follow.
func Salvage(groups []edit.Group, topics map[uint64]edit.Named, floor uint64, report edit.Report) {
	SalvageRows(groups, topics, floor, report)
	for _, g := range groups {
		if g.Gaps.Kinds(rowPartition) {
			g.Pass(func(p *edit.Pass) { dropOwnerlessLogs(g, p) })
		}
		for _, id := range slices.Sorted(maps.Keys(topics)) {
			g.View(func(rd storage.Reader) {
				if _, err := Stored(rd, id); err != nil {
					return
				}
				partitions := Partitions(rd, id)
				for _, n := range slices.Sorted(maps.Keys(partitions)) {
					if !partitions[n].Damaged(g.Gaps) {
						continue
					}
					if problem := rewriteLog(g, rd, id, n, partitions[n]); problem != "" {
						report(topics[id].Path, problem)
					}
				}
			})
		}
	}
}

// SalvageRows is [Salvage] without the logs. It needs only the rows that [NeededFor] selects.
func SalvageRows(groups []edit.Group, topics map[uint64]edit.Named, floor uint64, report edit.Report) {
	for i, g := range groups {
		if g.Gaps.Kinds(rowTotals, rowGarbage) {
			g.Pass(func(p *edit.Pass) { salvageTotals(p, floor) })
		}
		if g.Gaps.Kinds(rowOutbox, rowParcel, rowInbox) {
			edit.Over(groups, func(all []*edit.Pass) { salvageOutboxes(all[i], all, topics, report) })
		}
		if g.Gaps.Kinds(rowOutbox, rowInbox, rowTopic, rowGroup) {
			edit.Over(groups, func(all []*edit.Pass) {
				reportSharedGroups(all[i], all, topics, report)
				g.Do(func(tx storage.Tx) { Recover(tx, g.ID, edit.States(all, g.ID), floor) })
			})
		}
		if len(g.Gaps) == 0 {
			continue
		}
		for _, id := range slices.Sorted(maps.Keys(topics)) {
			g.Pass(func(p *edit.Pass) {
				t := salvagedTopic{p, id, func(problem string) { report(topics[id].Path, problem) }}
				t.salvage(topics[id].Home == g.ID)
			})
		}
		if g.Gaps.Kinds(rowTimer) {
			salvageTimers(g, topics, report)
		}
	}
}

// reportSharedGroups names the consumer groups that a group has lost and another group of their topic has.
func reportSharedGroups(p *edit.Pass, all []*edit.Pass, topics map[uint64]edit.Named, report edit.Report) {
	for _, id := range slices.Sorted(maps.Keys(topics)) {
		told := map[string]bool{}
		for _, other := range all {
			st, err := Stored(other, id)
			if err != nil || !slices.Contains(st.Settings.Groups, uint64(p.ID)) {
				continue
			}
			for name := range Groups(other, id, "") {
				if !told[name] && p.Lost(groupKey(id, name)) {
					told[name] = true
					report(topics[id].Path, fmt.Sprintf("has lost where consumer group %q was in the partitions %v; "+
						"create the group again if it is missing", name, Local(st.Settings, p.ID)))
				}
			}
		}
	}
}

// A salvagedTopic is what one group has of a topic.
type salvagedTopic struct {
	*edit.Pass
	id     uint64
	report func(problem string)
}

func (t salvagedTopic) salvage(home bool) {
	st, err := Stored(t, t.id)
	partitions := Partitions(t, t.id)
	if err != nil || !home && len(partitions) == 0 && !slices.Contains(st.Settings.Groups, uint64(t.ID)) {
		return
	}
	if t.Lost(key(rowTopic, t.id)) {
		t.report("may have lost its settings, such as partitions, framing, retention and safeguards")
		for n := range partitions {
			for n > 0 && len(st.Settings.Groups) <= int(n) {
				st.Settings.Groups = append(st.Settings.Groups, uint64(t.ID))
			}
		}
	}
	emptied := map[uint32]bool{}
	for _, n := range Local(st.Settings, t.ID) {
		if emptied[n] = t.Lost(key(rowPartition, t.id, uint64(n))); emptied[n] {
			t.report(fmt.Sprintf("may have lost all messages of partition %d, whose offsets begin at 0 again", n))
		}
	}
	t.countDelayed(st, partitions)
	count := t.salvageGroups(emptied)
	switch {
	case slices.ContainsFunc(st.Settings.Groups, func(g uint64) bool { return g != uint64(t.ID) }):
		// reportSharedGroups has named those that some group still has.
		if home && count < st.ConsumerGroups {
			t.report("may have lost consumer groups")
		}
	case count < st.ConsumerGroups:
		t.report(fmt.Sprintf("has lost %d consumer groups", st.ConsumerGroups-count))
	case t.Lost(key(rowTopic, t.id)) && t.Gaps.Under(key(rowGroup, t.id)):
		t.report("may have lost consumer groups")
	}
	st.ConsumerGroups = count
	t.Set(key(rowTopic, t.id), codec.Encode(st))
}

func (t salvagedTopic) countDelayed(st *command.TopicState, partitions map[uint32]*Partition) {
	delayed := map[uint32]uint64{}
	st.DelayedBytes = 0
	for _, v := range t.Scan(under(key(rowDelayed, t.id))) {
		part := &command.TopicPart{}
		codec.Decode(v, part)
		head, _ := batch.ReadHead(part.Batch)
		delayed[part.Partition] += head.Count
		if st.DelayedBytes += uint64(part.CountedBytes); partitions[part.Partition] == nil {
			partitions[part.Partition] = &Partition{}
		}
	}
	for _, n := range slices.Sorted(maps.Keys(partitions)) {
		if p := partitions[n]; p.Delayed != delayed[n] {
			if p.Delayed > delayed[n] {
				t.report(fmt.Sprintf("lacks %d delayed messages of partition %d", p.Delayed-delayed[n], n))
			}
			p.Delayed = delayed[n]
			t.Set(key(rowPartition, t.id, uint64(n)), p.fields().with(p.timestampFields()...).append(nil))
		}
	}
}

// salvageGroups rewinds the consumer groups that would otherwise skip messages, and counts all.
func (t salvagedTopic) salvageGroups(emptied map[uint32]bool) (count uint64) {
	for name, g := range Groups(t, t.id, "") {
		count++
		changed := false
		for _, c := range g.Progress.Cursors {
			lostFlights := c.Next+c.Scout > 0 && t.Gaps.Under(flightsKey(t.id, g.Id, c))
			if lostFlights && !emptied[c.Partition] {
				t.report(fmt.Sprintf("may have lost which messages consumer group %q has acknowledged; "+
					"it reads partition %d from the beginning", name, c.Partition))
			}
			if lostFlights || emptied[c.Partition] {
				rewind(t.Pass, t.id, g, c)
				changed = true
			}
		}
		for n, empty := range emptied {
			if empty {
				t.Delete(key(rowOffset, t.id, g.Id, uint64(n)))
			}
		}
		if g.Fence != nil && t.Gaps.Under(key(rowOffset, t.id, g.Id)) {
			t.report(fmt.Sprintf("may have lost offsets that consumer group %q has committed", name))
		}
		if changed {
			t.Set(groupKey(t.id, name), codec.Encode(g))
		}
	}
	return count
}

// salvageOutboxes puts a command without an effect in the place of each lost entry, since their numbers have no gaps.
func salvageOutboxes(p *edit.Pass, all []*edit.Pass, topics map[uint64]edit.Named, report edit.Report) {
	nothing := codec.Encode(&command.TopicCommand{Op: &command.TopicCommand_Tick{Tick: true}})
	told := map[[2]string]bool{}
	once := func(subject, problem string) {
		if !told[[2]string{subject, problem}] {
			told[[2]string{subject, problem}] = true
			report(subject, problem)
		}
	}
	for _, other := range all {
		if other == p {
			continue
		}
		to := uint64(other.ID)
		o, received, lost := loadOutbox(p, to), inbox(other, uint64(p.ID)), false
		if p.Lost(key(rowOutbox, to)) {
			o.first, o.next, lost = received, received, p.Gaps.Under(key(rowParcel, to))
			for k := range p.Scan(under(key(rowParcel, to))) {
				n, _, _ := tuple.TakeUint(k[len(k)-8:])
				o.first, o.next = min(o.first, n), max(o.next, n+1)
			}
		}
		o.bytes = 0
		for n := o.first; n < o.next; n++ {
			entry, ok := p.Get(key(rowParcel, to, n))
			if !ok {
				entry, lost = nothing, lost || n >= received
				p.Set(key(rowParcel, to, n), entry)
			}
			o.bytes += uint64(len(entry))
		}
		if o.next > 0 {
			p.Set(key(rowOutbox, to), o.fields().append(nil))
		}
		theirs := loadOutbox(other, uint64(p.ID))
		repeats := theirs.first < theirs.next && p.Lost(key(rowInbox, to))
		for _, id := range slices.Sorted(maps.Keys(topics)) {
			st, err := Stored(other, id)
			if err != nil || topics[id].Home != other.ID && !slices.Contains(st.Settings.Groups, to) {
				continue
			}
			if lost && (o.next > 0 || slices.Contains(st.Settings.Groups, uint64(p.ID))) {
				once(topics[id].Path,
					"may lack messages that were on their way to a partition at the time of the backup")
			}
			if repeats && slices.Contains(st.Settings.Groups, uint64(p.ID)) {
				once(topics[id].Path,
					"may repeat messages that were on their way to a partition at the time of the backup")
			}
		}
	}
}

// salvageTimers makes the delayed messages due whose timers are lost. It marks the others in rows, not in memory.
func salvageTimers(g edit.Group, topics map[uint64]edit.Named, report edit.Report) {
	const rowMark = '~'
	g.Pass(func(p *edit.Pass) {
		for timer := range p.Scan(under(key(rowTimer))) {
			if _, row := splitKey(timer); row[0] == rowDelayed {
				p.Set(append(key(rowMark), row...), nil)
			}
		}
	})
	due, told := uint64(g.Shard.Clock())+1, map[uint64]bool{}
	g.Pass(func(p *edit.Pass) {
		for k := range p.Scan(under(key(rowDelayed))) {
			if p.Has(append(key(rowMark), k...)) {
				continue
			}
			p.Set(append(key(rowTimer, due), k...), nil)
			if id, _ := splitKey(k); !told[id] && topics[id].Path != "" {
				told[id] = true
				report(topics[id].Path, "has lost the times of delayed messages, which are now due")
			}
		}
		p.DeleteAll(under(key(rowMark)))
	})
}

// TopicIDs lists the topics of which a group has anything, with their homes.
func TopicIDs(g storage.GroupState) map[uint64]dc.GroupID {
	all := map[uint64]dc.GroupID{}
	for id, settings := range Topics(g) {
		if all[id] = g.Group; len(settings.GetGroups()) > 0 {
			all[id] = dc.GroupID(settings.Groups[0])
		}
	}
	return all
}

// GapsFor returns the gaps in the rows that [NeededFor] selects.
func GapsFor(topic uint64, gaps storage.Gaps) (needed storage.Gaps) {
	for _, prefix := range [][]byte{
		key(rowDelayed, topic), key(rowFlights, topic), key(rowGroup, topic), key(rowInbox), key(rowOffset, topic),
		key(rowOutbox), key(rowPartition, topic), key(rowParcel), key(rowTopic, topic), key(rowTimer),
	} {
		needed = append(needed, gaps.Within(under(prefix))...)
	}
	return needed
}

// RecordRow tells whether [TopicIDs] needs a row.
func RecordRow(k []byte) bool {
	return k[0] == rowTopic || k[0] == rowPartition || k[0] == rowDropped || k[0] == rowDroppedSet
}

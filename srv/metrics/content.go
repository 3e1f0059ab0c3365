package metrics

import (
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/internal/backupjob"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
	"missingos/storage/machine/kv"
	"missingos/storage/machine/topic"
)

// content is what a group stores, from the totals that its state machine keeps. No row or message is read for it.
type content struct {
	kind     string // of the descriptors that the figures' ids refer to
	figures  []figure
	quotas   []quota
	dead     []deadMessages
	jobs     []*work.Job
	problems []jobProblem
}

// A figure is a value about a table or topic whose name is not known here.
type figure struct {
	family *family
	id     uint64
	value  float64
	labels []string // after the name and the group
}

type jobProblem struct {
	job string
	job.Problem
}

// contentReaders read a group by its kind. They stop at about limit series.
var contentReaders = map[string]func(r storage.Reader, limit int, now time.Time) content{
	dc.KindKV: readTables, dc.KindTopic: readTopics, dc.KindJobs: readJobs,
}

func (c *content) add(f *family, id, value uint64, labels ...string) {
	c.figures = append(c.figures, figure{f, id, float64(value), labels})
}

func (c *content) addQuota(q quota) {
	if q.limitBytes > 0 {
		c.quotas = append(c.quotas, q)
	}
}

func readTables(r storage.Reader, limit int, _ time.Time) content {
	c := content{kind: "table"}
	for id, t := range kv.Tables(r, 0) {
		if len(c.figures) > limit {
			break
		}
		if !t.Dropped && !t.Safeguards.InTrash() {
			c.add(tableRows, id, t.Rows)
			c.add(tableBytes, id, t.Bytes)
			q := quota{id: id, limitBytes: t.Safeguards.GetQuotaBytes(), ownBytes: t.Bytes}
			if t.Home != 0 || len(t.Members) > 0 {
				q.groups = []uint64{t.Home}
			}
			c.addQuota(q)
		}
	}
	return c
}

func readTopics(r storage.Reader, limit int, _ time.Time) content {
	c := content{kind: "topic"}
	for _, id := range topic.Used(r) {
		st, err := topic.State(r, id)
		if err != nil || len(c.figures) > limit {
			continue
		}
		partitions := topic.Partitions(r, id)
		var messages, bytes, published uint64
		q := quota{id: id, limitBytes: st.Settings.GetSafeguards().GetQuotaBytes(), ownBytes: st.DelayedBytes}
		for _, p := range partitions {
			messages, bytes, published = messages+p.Messages(), bytes+p.StoredBytes(), published+p.Next()
			q.ownBytes += max(p.Clean.Bytes()+p.Head.Bytes(), p.StoredBytes()) // as topic.UsedBytes
		}
		if groups := slices.Compact(slices.Sorted(slices.Values(st.Settings.GetGroups()))); len(groups) > 1 {
			q.groups = groups
		}
		c.addQuota(q)
		c.add(topicMessages, id, messages)
		c.add(topicBytes, id, bytes)
		c.add(topicAppended, id, published)
		for name, g := range topic.Groups(r, id, "") {
			c.add(topicLag, id, lag(r, id, g, partitions), labelValue(name))
			c.add(topicDead, id, g.Progress.GetDead(), labelValue(name))
			c.add(topicRedelivered, id, g.Progress.GetRedelivered(), labelValue(name))
			if ms := g.Progress.GetLastDeadMs(); ms != 0 {
				deadLetter := labelValue(g.Settings.GetDeadLetter())
				c.dead = append(c.dead, deadMessages{id, labelValue(name), time.UnixMilli(int64(ms)), deadLetter})
			}
		}
	}
	return c
}

// lag counts as the file `lag` does: the messages after the cursor, and those before it that are not done with.
func lag(r storage.Reader, id uint64, g *command.TopicGroup, partitions map[uint32]*topic.Partition) (n uint64) {
	for number, p := range partitions {
		cursor := topic.Cursor(g.Progress, number)
		behind := min(p.Next()-min(p.Next(), cursor.Next), p.Messages())
		n += behind - min(behind, cursor.Ahead)
		for f := range topic.Flights(r, id, g.Id, cursor) {
			if f.Phase.Held() || f.Offset >= p.First {
				n++
			}
		}
	}
	return n
}

func readJobs(r storage.Reader, limit int, now time.Time) (c content) {
	ofBackups, scheduled := backupjob.Problems(r)
	for _, p := range ofBackups {
		c.problems = append(c.problems, jobProblem{backupjob.Name, p})
	}
	for j := range job.LiveJobs(r) {
		if len(c.jobs) > limit {
			break
		}
		if j.Kind != work.Job_CRON { // its runs are jobs of their own
			c.jobs = append(c.jobs, j)
		}
		if scheduled && j.Name == backupjob.Name {
			continue
		}
		problems, _ := job.Problems(r, j, now.UnixMilli())
		for _, p := range problems {
			c.problems = append(c.problems, jobProblem{j.Name, p})
		}
	}
	return c
}

package metrics

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

const (
	alertQuota = "quota-filling"
	// fillingPercent is the use of a quota, of --store-size or of a disk's inodes from which it is an alert.
	fillingPercent = 90
)

func isFilling[N int64 | uint64](used, limit N) bool {
	return limit > 0 && float64(used)*100/float64(limit) >= fillingPercent
}

// QuotaSources tell of quotas what a node's own replicas do not. Each is optional.
type QuotaSources struct {
	// Dirs is datafs.FS.FillingQuotas.
	Dirs func(ctx context.Context, percent int64, report func(name string, limit, used file.Amount))
	// Table is client.KV.BytesByGroup.
	Table func(ctx context.Context, home dc.GroupID, table uint64) (map[dc.GroupID]uint64, error)
	// Topic is client.Topics.StatIn.
	Topic func(ctx context.Context, g dc.GroupID, topic uint64) (*dcpb.TopicStatReply, error)
}

// A quota is that of a table or topic, as one group has it.
type quota struct {
	id, limitBytes, ownBytes uint64
	// groups is empty if there is only this one. Of a table it has the home, which is 0 for this group.
	groups []uint64
}

// A survey is what all groups had of a table or topic when this one had ownBytes.
type survey struct {
	at                 time.Time
	ownBytes, allBytes uint64
}

func quotaAlert(subject string, used, limit any, unit string) *dcpb.MetricsAlert {
	return alert(Warning, alertQuota, subject, fmt.Sprintf("it uses %d of the %d %s of its quota", used, limit, unit),
		"delete some of its data, or raise the quota in its .dc/ctl")
}

// showsAlert hides the alert about a quota or dead messages from those whom the policy denies its directory.
func showsAlert(v tree.Viewer, name, subject string) bool {
	path, ok := strings.CutPrefix(subject, "/dc/")
	if name != alertQuota && name != alertDeadMessages || !ok {
		return showsFailure(v, name, subject)
	}
	unescaped, err := strconv.Unquote(`"` + path + `"`) // see labelValue
	return v.Reads(path) && (err != nil || v.Reads(unescaped))
}

// checkQuotas checks those of directories, and those in the groups that this node leads.
func (ob *observer) checkQuotas(ctx context.Context, o *observation) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	if dirs := ob.cfg.Quotas.Dirs; dirs != nil {
		dirs(ctx, fillingPercent, func(name string, limit, used file.Amount) {
			if isFilling(used.Bytes, limit.Bytes) {
				ob.raise(o, 0, quotaAlert(labelValue(name), used.Bytes, limit.Bytes, "bytes"))
			} else {
				ob.raise(o, 0, quotaAlert(labelValue(name), used.Files, limit.Files, "files"))
			}
		})
	}
	dirOf := map[string]string{"table": "/dc/kv/", "topic": "/dc/topics/"}
	for id, g := range ob.groups {
		surveys := map[uint64]survey{}
		for _, q := range g.quotas {
			used := q.ownBytes
			if len(q.groups) > 0 {
				surveys[q.id] = ob.surveyIfDue(ctx, id, g, q)
				used = max(used, surveys[q.id].allBytes)
			}
			if name := ob.names[g.kind].byID[q.id]; name != "" && isFilling(used, q.limitBytes) {
				ob.raise(o, 0, quotaAlert(dirOf[g.kind]+name, used, q.limitBytes, "bytes"))
			}
		}
		g.surveys = surveys
	}
}

// surveyIfDue asks the other groups only after a change in this one, or during an alert, so idle ones can hibernate.
func (ob *observer) surveyIfDue(ctx context.Context, self dc.GroupID, g *groupState, q quota) survey {
	last := g.surveys[q.id]
	due := last.ownBytes != q.ownBytes || isFilling(last.allBytes, q.limitBytes)
	if !due || time.Since(last.at) < ob.cfg.Interval || ctx.Err() != nil {
		return last
	}
	last.at = time.Now()
	if all, err := ob.cfg.Quotas.sum(ctx, g.kind, self, q); err == nil {
		last.ownBytes, last.allBytes = q.ownBytes, all
	}
	return last
}

func (s QuotaSources) sum(ctx context.Context, kind string, self dc.GroupID, q quota) (bytes uint64, _ error) {
	switch {
	case kind == "table" && s.Table != nil:
		sizes, err := s.Table(ctx, cmp.Or(dc.GroupID(q.groups[0]), self), q.id)
		for _, size := range sizes {
			bytes += size
		}
		return bytes, err
	case kind == "topic" && s.Topic != nil:
		for _, g := range q.groups {
			reply, err := s.Topic(ctx, dc.GroupID(g), q.id)
			if err != nil {
				return 0, err
			}
			bytes += reply.GetUsedBytes()
		}
	}
	return bytes, nil
}

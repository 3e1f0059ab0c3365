package metrics

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"missingos/srv/dc"
	"missingos/srv/metrics/history"
	"missingos/srv/segment"
)

const (
	// copiesTimeout bounds each call to /dc/data, which may have no quorum.
	copiesTimeout = time.Second
	// readAheadBytes is how much of a copy is read at a time.
	readAheadBytes = 256 << 10
)

// A blockCopy is a node's sealed block in /dc/data.
type blockCopy struct {
	history.Block
	file segment.File
}

// A copiesKey names the copies of one store of a node.
type copiesKey struct {
	archive *segment.Archive
	node    string
}

// readCopies adds the samples of nodes that are gone to a set, as far as /dc/data has them. Only a full set and the end
// of ctx are errors. Anything else is a warning. old says that the nodes are from before a restore.
func (q *selector) readCopies(
	ctx context.Context, nodes []string, old bool, sel history.Selection, into *history.Set,
) error {
	if q.s.env.Worker && len(nodes) > 0 {
		q.warn("a worker cannot read the history of nodes that are gone; ask on a full member")
		return nil
	}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)
	if len(nodes) > MaxGoneNodes {
		q.warn(fmt.Sprintf("the history of only %d of %d nodes that are gone was read", MaxGoneNodes, len(nodes)))
		nodes = nodes[:MaxGoneNodes]
	}
	for _, node := range nodes {
		if q.copiesFailed {
			break
		}
		from := era{q.s.formerMember(node), old, q.s.restoredMs()}
		if old {
			from.Worker = !q.s.wasMember(node)
		}
		switch err := q.readCopiesOf(ctx, from, sel, into); {
		case errors.Is(err, dc.TooLarge) || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case err != nil:
			q.copiesFailed = true
			q.warn("the history of nodes that are gone cannot be read from /dc/data: " + err.Error())
		}
	}
	return nil
}

func (q *selector) readCopiesOf(ctx context.Context, from era, sel history.Selection, into *history.Set) error {
	node := from.Name
	set, err := q.readArchive(ctx, copiesKey{q.s.archive, node}, from, sel, q.bytesLeft-into.Bytes())
	if err != nil {
		return err
	}
	selected := slices.DeleteFunc(set.Series(), func(series *history.Series) bool {
		l := series.Labels
		return !showsSeries(q.viewer, node, l.Get) ||
			!believed(from.Member, l.Get(model.MetricNameLabel), l.Get(nodeLabel))
	})
	if q.s.recorded != nil && !from.Worker && mayBeRecorded(sel) {
		key := copiesKey{q.s.recorded.archive, node}
		set, err = q.readArchive(ctx, key, from, storedSelection(sel), q.bytesLeft-into.Bytes()-set.Bytes())
		if err != nil {
			return err
		}
		selected = append(selected, visibleRecorded(q.viewer, set)...)
	}
	for _, series := range selected {
		if err := into.Add(series.Labels, series.Chunks...); err != nil {
			return err
		}
	}
	return nil
}

func (q *selector) readArchive(
	ctx context.Context, of copiesKey, from era, sel history.Selection, maxBytes int,
) (*history.Set, error) {
	copies, err := q.listCopies(ctx, of)
	if err != nil {
		return nil, err
	}
	set, end := history.NewSet(maxBytes), int64(0)
	now := q.s.env.Now().Add(clockTolerance).UnixMilli()
	for _, c := range copies {
		if !from.has(c.Block) {
			continue
		}
		if c.Last <= now { // a later one was written under a wrong clock
			end = max(end, c.Last)
		}
		if !c.Overlaps(sel) {
			continue
		}
		reader := &readAhead{size: c.file.Size, read: func(p []byte, off int64) (int, error) {
			ctx, cancel := context.WithTimeout(ctx, copiesTimeout)
			defer cancel()
			return of.archive.Open(ctx, of.node, c.file).ReadAt(p, off)
		}}
		switch err := history.ReadBlock(ctx, reader, sel, set); {
		case errors.Is(err, dc.Corrupt):
			q.warn(fmt.Sprintf("the copy of block %s of %s is damaged", c.Name(), of.node))
		case err != nil && !errors.Is(err, dc.NotFound): // it may have expired meanwhile
			return nil, err
		}
	}
	// Otherwise the node's last values would count for five more minutes, beside those of tasks that have moved.
	set.End(end + q.s.cfg.Interval.Milliseconds())
	return set, nil
}

func (q *selector) listCopies(ctx context.Context, of copiesKey) ([]blockCopy, error) {
	copies, listed := q.copies[of]
	if listed {
		return copies, nil
	}
	if err := q.s.env.Ready(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, copiesTimeout)
	defer cancel()
	files, err := of.archive.List(ctx, of.node)
	for _, f := range files {
		if b, ok := history.ParseBlockName(f.Name); ok {
			copies = append(copies, blockCopy{b, f})
		}
	}
	q.copies[of] = copies
	return copies, err
}

// readAhead saves a reader that goes forward in small steps a call for each.
type readAhead struct {
	size int64
	read func(p []byte, off int64) (int, error)
	buf  []byte
	at   int64 // of buf
}

func (r *readAhead) ReadAt(p []byte, off int64) (int, error) {
	end := off + int64(len(p))
	if end > r.size {
		return 0, io.EOF
	}
	if off < r.at || end > r.at+int64(len(r.buf)) {
		buf := make([]byte, min(r.size-off, int64(max(len(p), readAheadBytes))))
		if n, err := r.read(buf, off); n < len(buf) {
			return 0, err
		}
		r.buf, r.at = buf, off
	}
	return copy(p, r.buf[off-r.at:]), nil
}

package gate

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/replace"
)

// Replacements are the values of one service that are being replaced. They outlast a term, so that a node that is
// elected again still knows them. The zero value is ready for use.
type Replacements struct {
	replace.Tracker
	Handovers replace.Handovers
}

// AwaitWriters is the tracker's Read, once writers have had time to find a new leader of g.
func (r *Replacements) AwaitWriters(
	ctx context.Context, g dc.GroupID, keys func(replace.Key) bool,
) (done func(), err error) {
	if err := r.Handovers.Leading(g).Wait(ctx); err != nil {
		return nil, err
	}
	return r.Read(ctx, keys)
}

// MayBePartial reports whether a value that the leader of g has read after since may be part of a replacement.
func (r *Replacements) MayBePartial(g dc.GroupID, key replace.Key, mtimeMs int64, since replace.Mark) bool {
	return r.Unfinished(key, since) || r.Handovers.Leading(g).Unfinished(mtimeMs)
}

// write records the writes of a command as steps of their replacements.
func (r *Replacements) write(ctx context.Context, c *Command, held *holds) error {
	for i, w := range c.Writes {
		if c.Skip != nil {
			if !r.tryStep(w, c.Node, held) {
				c.Skip(i)
			}
			continue
		}
		if w.Adds {
			if err := r.AwaitTruncation(ctx, w.Key, c.Node); err != nil {
				return err
			}
		}
		done, err := r.Step(ctx, w.Key, w.Replacement)
		if err != nil {
			return err
		}
		held.add(done)
	}
	return nil
}

func (r *Replacements) tryStep(w Write, node dc.NodeID, held *holds) bool {
	if w.Adds && r.Truncating(w.Key, node) {
		return false
	}
	done, ok := r.TryStep(w.Key, w.Replacement)
	held.add(done)
	return ok
}

package data

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// changesWait is how long a request waits for changes. It is well below the time that a client gives an attempt.
const changesWait = time.Second

// Changes gives the changes after a position that lie below a directory and that the caller may see. It keeps nothing
// about the caller, so a request can be repeated or abandoned.
func (s *Service) Changes(ctx context.Context, q *dcpb.DataChangesRequest) (*dcpb.DataChangesReply, error) {
	r, who, err := s.admit("watch", q.Header)
	if err != nil {
		return nil, err
	}
	t := s.leaders.Of(r.Group())
	if t == nil {
		return nil, leaderChanging()
	}
	out := &dcpb.DataChangesReply{Log: q.Log, Next: q.Next}
	w := &watcher{
		dir: file.Ino(q.Ino), p: rpc.Principal(q.Header), who: who, plain: q.Plain, auth: s.cfg.Access.Auth, out: out,
	}
	if err := w.await(ctx, t, q.Wait); err != nil {
		return nil, err
	}
	if leases := s.leases(r.Group()); w.restarted { // a listing must show all that came before the new position
		if err := cmp.Or(leases.SettleRequest(ctx, &lease.Request{}), leases.Lasts()); err != nil {
			return nil, err
		}
	}
	return out, r.View(ctx, func(rd storage.Reader) error { // a deposed leader must not say that nothing has happened
		out.Groups = data.LoadShare(rd).GetGroups()
		return nil
	})
}

func leaderChanging() error {
	return dc.Errorf(dc.Unavailable, "watch", "", "the group's leader is changing")
}

// A watcher builds the answer to one request.
type watcher struct {
	dir        file.Ino
	p          dc.Principal
	who        *command.DataCaller
	plain      bool
	auth       Auth // may be nil
	rules      *policy.Rules
	restricted bool // rules may refuse p something

	out       *dcpb.DataChangesReply
	bytes     int
	restarted bool
}

// await fills the answer. It leaves it empty only after it has seen all that was recorded before the call.
func (w *watcher) await(ctx context.Context, t *term, wait bool) error {
	timer := time.NewTimer(changesWait)
	defer timer.Stop()
	page := t.changes.read(w.out.Log, w.out.Next)
	for end := page.end; ; page = t.changes.read(w.out.Log, w.out.Next) {
		if page.id != 0 && !page.found {
			w.restart(page)
			return nil
		}
		w.filter(page.changes)
		if len(w.out.Changes) > 0 || page.id != 0 && !wait && w.out.Next >= end {
			return nil
		}
		if len(page.changes) == changesRead {
			wait = false // in a busy group this could go on for ever
			continue
		}
		select {
		case <-page.grown:
		case <-timer.C:
			wait = false
		case <-t.over:
			return leaderChanging()
		case <-ctx.Done():
			return dc.Wrap(ctx.Err(), "watch", "")
		}
	}
}

// restart moves the position to the end of the log.
func (w *watcher) restart(page logPage) {
	switch now := time.Now().UnixNano(); w.out.Log {
	case 0:
	case page.id:
		w.dropped(now, "changes came faster than they were read")
	default:
		w.dropped(now, fmt.Sprintf("a data group has a new leader, or nothing was read for %s", changeLogIdle))
	}
	w.out.Log, w.out.Next, w.restarted = page.id, page.end, true
}

func (w *watcher) filter(changes []*loggedChange) {
	if w.auth != nil {
		w.rules = w.auth.Rules()
		w.restricted = !w.rules.Free(w.p, treeName)
	}
	for _, c := range changes {
		if w.bytes >= file.ChangePageBytes {
			return
		}
		w.translate(c)
		w.out.Next++
	}
}

// translate adds what a change looks like from the watched directory.
func (w *watcher) translate(c *loggedChange) {
	add := func(op file.ChangeOp, fileType uint32, path, from string, moved bool) {
		w.add(&dcpb.DataChange{
			Op: string(op), Time: c.time, Type: fileType, Path: []byte(path), From: []byte(from), Moved: moved,
		})
	}
	at, atKnown := w.relative(&c.At)
	from, fromKnown := w.relative(&c.From)
	switch renames := c.Op == file.ChangeRename || c.Op == file.ChangeExchange; {
	case c.Op == file.ChangeDropped:
		w.dropped(c.time, fmt.Sprintf("a file with more than %d names has changed", file.MaxLinksChecked))
	case c.Ino == w.dir && !renames:
		add(c.Op, c.Type, ".", "", false)
	case c.Other == w.dir && c.Op == file.ChangeRename:
		add(file.ChangeRemove, c.OtherType, ".", "", false)
	case !atKnown || !fromKnown:
		w.dropped(c.time, "the path of a change could not be found")
	case at != "" && (from != "" || !renames):
		add(c.Op, c.Type, at, from, false)
	case at != "":
		add(file.ChangeCreate, c.Type, at, "", true)
	case from != "" && c.Op == file.ChangeExchange:
		add(file.ChangeCreate, c.OtherType, from, "", true)
	case from != "":
		add(file.ChangeRemove, c.Type, from, "", true)
	}
}

func (w *watcher) add(c *dcpb.DataChange) {
	w.out.Changes, w.bytes = append(w.out.Changes, c), w.bytes+proto.Size(c)
}

func (w *watcher) dropped(at int64, reason string) {
	if all := w.out.Changes; len(all) == 0 || all[len(all)-1].Reason != reason {
		w.add(&dcpb.DataChange{Op: string(file.ChangeDropped), Time: at, Reason: reason})
	}
}

// relative returns the path from the watched directory, or "" if the caller could not have found the name by listing
// directories from there. known is false if p is too incomplete to tell.
func (w *watcher) relative(p *data.ChangePath) (path string, known bool) {
	top := slices.IndexFunc(p.Dirs, func(d data.PathDir) bool { return d.Ino == w.dir })
	if top < 0 {
		return "", p.Above == 0
	}
	for i := range top + 1 {
		if !p.Dirs[i].Lists(w.who, w.plain) {
			return "", true
		}
	}
	if root := len(p.Dirs) - 1; w.restricted {
		if p.Dirs[root].Ino != file.Root { // the policy has nothing to go by
			return "", false
		}
		if !w.rules.Decide(w.p, dc.VerbRead, treeName+"/"+pathBelow(p, root), false).Allow {
			return "", true
		}
	}
	if path = pathBelow(p, top); w.dir == file.Root && policy.Within(path, file.JobsDir) {
		return "", true
	}
	return path, true
}

// pathBelow gives the path from p.Dirs[top].
func pathBelow(p *data.ChangePath, top int) string {
	var b strings.Builder
	for _, d := range slices.Backward(p.Dirs[:top]) {
		b.WriteString(d.Name)
		b.WriteByte('/')
	}
	b.WriteString(p.Name)
	return b.String()
}

package synth

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"missingos/srv/dc"
)

// locateTimeout bounds CtlSpec.Locate.
const locateTimeout = 2 * time.Second

// ctlNodeKey gives the ctx of a write to a ctl file the id of that node.
type ctlNodeKey struct{}

// An auditor is an [Auth] that has an audit.
type auditor interface {
	Audit(dc.AuditEvent)
}

// audit records a command and its outcome, if the caller administers the file. The commands of other users are left
// out, or anybody could fill the audit. The service of /dc/auth records those of that tree, without their secrets.
func (f *ctlFile) audit(ctx context.Context, words []string, err error) {
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || v.door.server == nil || room(f.key) == "auth" {
		return
	}
	log, ok := v.door.auth.Auth.(auditor)
	if !ok {
		return
	}
	p, _ := dc.PrincipalOf(ctx)
	path := PathOf(ctx, f.key)
	id, _ := ctx.Value(ctlNodeKey{}).(uint64)
	if t, _, ok := v.door.server.known(id); ok && !t.unknown {
		path = cmp.Or(t.path, path)
	}
	runsDaemon := p.UID != 0 && int(p.UID) == os.Geteuid() && believed(p)
	if !p.Privileged() && !runsDaemon && !administers(ctx, p, cmp.Or(f.s.AdminPath, path)) {
		return
	}
	if f.s.Locate != nil {
		ctx, cancel := context.WithTimeout(AsNode(ctx), locateTimeout)
		defer cancel()
		path = cmp.Or(f.s.Locate(ctx), path)
	}
	log.Audit(dc.AuditEvent{
		Who: p, Act: strings.Join(words, " "), Path: path, Result: dc.AuditResult(err), Admitted: true,
	})
}

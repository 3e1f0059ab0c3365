package page

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/web"
)

// maxControlBytes bounds the body of a command.
const maxControlBytes = 4 << 10

// verbs are the lines of a job's ctl file that the page offers.
var verbs = map[string]work.Control_Verb{
	"stop": work.Control_STOP, "restart": work.Control_RESTART,
	"scale": work.Control_SCALE, "rollback": work.Control_ROLLBACK,
}

var errNoOutcome error = dc.Errorf(dc.Unavailable, "", "",
	"no leader answered in time, so the command may or may not take effect")

func ctlPath(job string) string { return "jobs/" + job + "/ctl" }

// ctlPerm is the owner and mode of that file.
func ctlPerm(j *work.Job) dc.Perm {
	return dc.Perm{UID: j.Owner.GetUid(), GID: j.Owner.GetGid(), Mode: 0o644}
}

// mayControl tells whether to offer the commands. A command has further checks.
func (p *page) mayControl(ctx context.Context, j *work.Job) bool {
	who, _ := dc.PrincipalOf(ctx)
	return p.Control != nil && who.SignedIn() && who.May(ctlPerm(j), dc.MayWrite) &&
		(p.Rules == nil || p.Rules().Decide(who, dc.VerbWrite, ctlPath(j.Name), false).Allow)
}

// serveControl takes a command only with a session's token in a header, which no browser adds by itself. It would add
// a password of basic authentication. The listener has refused the requests of other origins.
//
// Root's token does not count: it was made for reading, and programs such as Prometheus have it.
func (p *page) serveControl(w http.ResponseWriter, r *http.Request) {
	who, _ := dc.PrincipalOf(r.Context())
	if scheme, _, _ := strings.Cut(r.Header.Get("Authorization"), " "); !who.SignedIn() ||
		!strings.EqualFold(scheme, "Bearer") || p.Control == nil {
		http.Error(w, "only a user who has signed in may change a job; run `dcctl web login`", http.StatusForbidden)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxControlBytes)
	if err := r.ParseForm(); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	serveJSON(func(ctx context.Context, _ url.Values) (string, error) { return p.control(ctx, r.PostForm) })(w, r)
}

// control does what writing `VERB [NUMBER]` to the ctl file of the job called name does, and returns that line.
func (p *page) control(ctx context.Context, form url.Values) (line string, err error) {
	name, line := strings.ToValidUTF8(form.Get("name"), "?"), form.Get("verb")
	verb, known := verbs[line]
	n, err := number(form, "number")
	switch given := form.Get("number") != ""; {
	case err != nil:
		return "", err
	case !known || name == "" || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r == '/' }):
		return "", dc.Errorf(dc.Invalid, "", "", "expected the name of a job, and stop, restart, scale or rollback")
	case verb != work.Control_ROLLBACK && given != (verb == work.Control_SCALE):
		return "", dc.Errorf(dc.Invalid, "", "", "scale takes a number, rollback may, and the others take none")
	case given:
		line += " " + strconv.Itoa(int(n))
	}
	// A caller who goes away must not leave the outcome, and so the audit, open.
	ctx, cancel := web.Detach(ctx, dc.OpTimeout)
	defer cancel()
	who, _ := dc.PrincipalOf(ctx)
	result := "ok"
	if err = p.writeCtl(ctx, who, name, &work.Control{Verb: verb, Number: n}); err != nil {
		if dc.KindOf(err) == dc.Unavailable || ctx.Err() != nil {
			err = errNoOutcome
		}
		result = err.Error()
	}
	p.Audit(dc.AuditEvent{Who: who, Act: line, Path: ctlPath(name), Result: result})
	return line, err
}

// writeCtl checks the file's mode, as the kernel would. The leader of jobs makes all other checks, as for the mount.
func (p *page) writeCtl(ctx context.Context, who dc.Principal, name string, c *work.Control) error {
	j, err := p.Jobs.Named(ctx, name)
	if err != nil {
		return err
	}
	if !who.May(ctlPerm(j), dc.MayWrite) {
		return who.Refuse("open", ctlPath(name), ctlPerm(j), dc.MayWrite)
	}
	c.Job = j.Id
	return p.Control(ctx, c)
}

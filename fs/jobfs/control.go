package jobfs

import (
	"context"
	"errors"
	"fmt"
	"os/user"
	"strconv"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// control is /dc/jobs/.dc.
func (r *room) control() synth.Dir {
	const k = base + "/.dc"
	ctl := synth.CtlSpec{Attr: synth.Attr{Mode: 0o644}, Settings: r.settings, Commands: []synth.Command{
		{Name: "home", Usage: "on|off", Do: r.home},
		{Name: "keep", Usage: "DURATION", Do: r.keep},
		{Name: "quota", Usage: "USER [cpu=N] [memory=SIZE] [disk=SIZE] [gpu=N] [tasks=N]", Do: r.quota},
		{Name: "workers-only", Usage: "on|off", Do: r.workersOnly},
	}}
	return synth.Static(k,
		synth.Named{Name: "ctl", Node: settingsFile{r.users, synth.Ctl(k+"/ctl", ctl)}},
		synth.Named{Name: "ps", Node: table(k+"/ps", psColumns, r.ps)},
		synth.Named{Name: "query", Node: r.query(k + "/query")},
		synth.Named{Name: "nodes.json", Node: r.nodesJSON(k + "/nodes.json")},
		synth.Named{Name: "gpus", Node: table(k+"/gpus", gpuColumns, r.gpus)},
		synth.Named{Name: "problems", Node: table(k+"/problems", "job problem", r.problems)},
		synth.Named{Name: "restored", Node: table(k+"/restored", restoredColumns, r.restored)},
		synth.Named{Name: "volumes", Node: table(k+"/volumes", volumeColumns, r.volumes)},
		synth.Named{Name: "disks", Node: table(k+"/disks", diskColumns, r.disks)},
		synth.Named{Name: "volumes.ctl", Node: r.volumesCtl(k + "/volumes.ctl")},
		synth.Named{Name: "images", Node: table(k+"/images", "job image", r.images)},
		synth.Named{Name: "images.ctl", Node: r.imagesCtl(k + "/images.ctl")},
		synth.Named{Name: "nodes", Node: table(k+"/nodes", "node state tasks cpu cpu-reserved cpu-slack cpu-lent memory memory-reserved memory-slack memory-lent", r.nodes)},
	)
}

// settingsFile is /dc/jobs/.dc/ctl. It is shown as an administrator's own, or the kernel would let only root write it.
type settingsFile struct {
	users Users
	synth.File
}

func (f settingsFile) Attr(ctx context.Context) (synth.Attr, error) {
	a, err := f.File.Attr(ctx)
	if who, _ := dc.PrincipalOf(ctx); f.users.Administers != nil && f.users.Administers(who) {
		a.UID = who.UID
	}
	return a, err
}

// Parallel keeps the kernel from mixing up the owners that two users see.
func (settingsFile) Parallel() bool { return true }

func (r *room) settings(ctx context.Context) ([]byte, error) {
	s, err := r.jobs.Configure(ctx, nil)
	text := fmt.Appendf(nil, "keep %v\n", time.Duration(s.GetKeepMs())*time.Millisecond)
	if s.GetHome() {
		text = append(text, "home on\n"...)
	} else if s != nil && s.Home != nil {
		text = append(text, "home off\n"...)
	}
	if s.GetWorkersOnly() {
		text = append(text, "workers-only on\n"...)
	}
	for _, q := range s.GetQuotas() {
		text = fmt.Appendf(text, "quota %d", q.Uid)
		for i, most := range work.AmountOf(q.Most) {
			if res := work.Resource(i); most > 0 {
				text = fmt.Appendf(text, " %s=%s", res, res.Format(most))
			}
		}
		text = append(text, '\n')
	}
	return text, err
}

func (r *room) home(ctx context.Context, args []string) error {
	if len(args) != 1 || args[0] != "on" && args[0] != "off" {
		return dc.Errorf(dc.Invalid, "", "", "expected on or off")
	}
	_, err := r.jobs.Configure(ctx, &work.Settings{Home: new(args[0] == "on")})
	return err
}

func (r *room) workersOnly(ctx context.Context, args []string) error {
	if len(args) != 1 || args[0] != "on" && args[0] != "off" {
		return dc.Errorf(dc.Invalid, "", "", "expected on or off")
	}
	_, err := r.jobs.Configure(ctx, &work.Settings{WorkersOnly: new(args[0] == "on")})
	return err
}

func (r *room) keep(ctx context.Context, args []string) error {
	d, err := synth.Duration(strings.Join(args, " "), jobspec.MaxTime)
	if err == nil && d == 0 {
		return dc.Errorf(dc.Invalid, "", "", "ended jobs cannot be kept for an unlimited time; the longest is 365d")
	}
	if err == nil {
		_, err = r.jobs.Configure(ctx, &work.Settings{KeepMs: max(d, time.Second).Milliseconds()})
	}
	return err
}

func (r *room) quota(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return dc.Errorf(dc.Invalid, "", "", "no user given")
	}
	uid, err := r.uidOf(ctx, args[0])
	if err != nil {
		return err
	}
	var most work.Amount
	for _, word := range args[1:] {
		err := fmt.Errorf("%q is not RESOURCE=AMOUNT", word)
		for res := range work.Resources {
			if amount, ok := strings.CutPrefix(word, res.String()+"="); ok {
				if most[res] != 0 {
					return dc.Errorf(dc.Invalid, "", "", "%s is given twice", res)
				}
				if most[res], err = jobspec.ParseAmount(res, amount); err == nil && most[res] == 0 {
					err = fmt.Errorf("%s: a quota must be greater than zero; leave it out for no limit", word)
				}
			}
		}
		if err != nil {
			return dc.Errorf(dc.Invalid, "", "", "%w", err)
		}
	}
	_, err = r.jobs.Configure(ctx, &work.Settings{Quotas: []*work.Quota{{Uid: uid, Most: most.Slice()}}})
	return err
}

// uidOf takes a user of the cluster, else one of this node, else a number.
func (r *room) uidOf(ctx context.Context, name string) (uint32, error) {
	if _, err := strconv.ParseUint(name, 10, 32); err != nil && r.users.UID != nil {
		if uid, err := r.users.UID(ctx, name); !errors.Is(err, dc.NotFound) {
			return uid, err
		}
	}
	if u, err := user.Lookup(name); err == nil {
		name = u.Uid
	}
	uid, err := strconv.ParseUint(name, 10, 32)
	if err != nil {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is neither a user of this node nor a uid, and is not in "+
			"/dc/auth/users", name)
	}
	return uint32(uid), nil
}

func (r *room) problems() func(context.Context) ([]byte, error) {
	after := ""
	return func(ctx context.Context) (text []byte, _ error) {
		for len(text) == 0 { // an empty page would end the file
			jobs, err := r.jobs.List(ctx, after, dc.MaxScanPage)
			if err != nil || len(jobs) == 0 {
				return nil, err
			}
			for _, j := range jobs {
				if after = j.Name; j.Health.GetProblem() != "" {
					text = fmt.Appendln(text, j.Name, j.Health.Problem)
				}
			}
		}
		return text, nil
	}
}

const psColumns = "job type phase desired running ready pending succeeded failed version owner submitted"

func (r *room) ps() func(context.Context) ([]byte, error) {
	after := ""
	return func(ctx context.Context) (text []byte, err error) {
		jobs, err := r.jobs.List(ctx, after, dc.MaxScanPage)
		for _, j := range jobs {
			after = j.Name
			text = fmt.Appendln(text, j.Name, j.Type(), phase(j), j.Count, j.Running, j.Ready, j.Pending(),
				j.Succeeded, j.Failed, j.Version, j.Owner.GetUid(), stamp(j.SubmittedMs))
		}
		return text, err
	}
}

func (r *room) nodes() func(context.Context) ([]byte, error) {
	seen := 0
	return func(ctx context.Context) (text []byte, err error) {
		loads, err := r.jobs.Loads(ctx, seen)
		seen += len(loads)
		for _, l := range loads {
			row := []any{l.Node.Name, l.Node.State(), l.Reserved[work.Slots] + l.Lent[work.Slots]}
			for _, res := range []work.Resource{work.CPU, work.Memory} {
				for _, amount := range [][]int64{l.Node.Capacity, l.Reserved, l.Slack, l.Lent} {
					row = append(row, res.Format(work.AmountOf(amount)[res]))
				}
			}
			text = fmt.Appendln(text, row...)
		}
		return text, err
	}
}

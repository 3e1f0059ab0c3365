package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/cut"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc/units"
)

// A shownSchedule is the JSON form of the schedule of backups.
type shownSchedule struct {
	On           bool        `json:"on"`
	Destination  string      `json:"destination,omitempty"`
	EverySeconds int64       `json:"every_seconds,omitzero"`
	At           string      `json:"at,omitempty"`
	Keep         int64       `json:"keep,omitzero"`
	Rate         int64       `json:"rate,omitzero"`
	Writers      int64       `json:"writers,omitzero"`
	Encrypted    bool        `json:"encrypted"`
	Nodes        []string    `json:"nodes,omitempty"`
	Next         time.Time   `json:"next,omitzero"`
	CurrentRun   *shownRun   `json:"current_run,omitempty"`
	LastRun      *shownRun   `json:"last_run,omitempty"`
	LastBackup   *cut.Record `json:"last_backup,omitempty"`
	Problems     []string    `json:"problems,omitempty"`
}

type shownRun struct {
	Number uint32    `json:"number"`
	State  string    `json:"state"`
	Began  time.Time `json:"began"`
	Cause  string    `json:"cause,omitempty"` // of a failure or a wait
}

func (e *Env) printSchedule(ctx context.Context, cc *grpc.ClientConn, status *cutpb.ScheduleStatus) (err error) {
	shown := shownSchedule{Problems: status.Problems}
	if s := status.Schedule; s != nil {
		shown = shownSchedule{
			On: true, Destination: s.Destination, EverySeconds: s.EverySeconds, At: s.At, Keep: s.Keep, Rate: s.Rate,
			Writers: s.Writers, Encrypted: s.Encrypted, Nodes: s.Nodes, Problems: status.Problems,
			CurrentRun: e.describeRun(ctx, status.Job, status.Current),
			LastRun:    e.describeRun(ctx, status.Job, status.Last),
		}
		if status.NextMs != 0 {
			shown.Next = time.UnixMilli(status.NextMs).UTC()
		}
		if shown.LastBackup, err = cut.LastIn(ctx, cc, s.Destination); err != nil {
			return err
		}
	}
	if e.JSON {
		return json.NewEncoder(e.Stdout).Encode(shown)
	}
	_, err = fmt.Fprint(e.Stdout, shown.text())
	return err
}

// describeRun takes the cause of a failure or a wait from the run's files, if this user can read them.
func (e *Env) describeRun(ctx context.Context, job string, run *cutpb.ScheduledRun) *shownRun {
	if run == nil {
		return nil
	}
	shown := &shownRun{Number: run.Number, State: run.State, Began: time.UnixMilli(run.BeganMs).UTC()}
	file := map[string]string{"failed": "tasks/0/stderr", "waiting": "why"}[run.State]
	if file == "" {
		return shown
	}
	ctx, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	var text []byte
	err := until(ctx, func() error {
		dir, err := e.jobDir(job)
		if err == nil {
			text, err = os.ReadFile(fmt.Sprintf("%s/runs/%d/%s", dir, run.Number, file))
		}
		return err
	})
	if err == nil {
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		shown.Cause = strings.TrimPrefix(strings.TrimSpace(lines[len(lines)-1]), "dcctl: ")
	}
	return shown
}

func (s shownSchedule) text() string {
	var b strings.Builder
	line := func(name, value string) { fmt.Fprintf(&b, "%-12s %s\n", name, value) }
	if !s.On {
		b.WriteString("no backups are scheduled\n")
		for _, p := range s.Problems {
			line("problem", p)
		}
		return b.String()
	}
	every, keep, encrypted := units.FormatDuration(time.Duration(s.EverySeconds)*time.Second), "all", "no"
	if s.At != "" {
		every += " at " + s.At + " UTC"
	}
	if s.Keep > 0 {
		keep = fmt.Sprint(s.Keep)
	}
	if s.Encrypted {
		encrypted = "yes"
	}
	line("destination", s.Destination)
	line("every", every)
	line("keep", keep)
	line("encrypted", encrypted)
	if s.Rate > 0 {
		line("rate", backupSize(s.Rate)+"/s")
	}
	if s.Writers > 0 {
		line("writers", fmt.Sprint(s.Writers))
	}
	line("nodes", cmp.Or(strings.Join(s.Nodes, " "), "any full member"))
	if s.LastBackup != nil {
		line("last backup", s.LastBackup.Name+", "+backupSize(s.LastBackup.Bytes))
	}
	if s.LastRun != nil {
		line("last run", s.LastRun.text())
	}
	if s.CurrentRun != nil {
		line("current run", s.CurrentRun.text())
	}
	if !s.Next.IsZero() {
		line("next run", s.Next.Format(time.RFC3339))
	}
	for _, p := range s.Problems {
		line("problem", p)
	}
	return b.String()
}

func (r *shownRun) text() string {
	text := fmt.Sprintf("%s (run %d of %s)", r.State, r.Number, r.Began.Format(time.RFC3339))
	if r.Cause != "" {
		text += ": " + r.Cause
	}
	return text
}

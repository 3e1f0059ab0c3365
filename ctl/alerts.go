package ctl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/doctor"
	"missingos/srv/doctor/doctorpb"
)

// The alerts are the one source of what `alerts`, `status` and `doctor` say is wrong. Nothing here knows their kinds,
// so a new one needs no change in dcctl.

const (
	// alertsTimeout is how long `status` and `doctor` wait for the alerts.
	alertsTimeout = 10 * time.Second
	// maxAlertsBytes bounds the file of alerts on the socket.
	maxAlertsBytes = 256 * dc.MiB
)

func runAlerts(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("alerts takes no arguments")
	}
	text, err := alertsFromMount(env, env.JSON) // a task has no socket
	if err != nil {
		var ok bool
		if text, ok = alertsWithoutMount(ctx, *env); !ok {
			return err
		}
	}
	if _, err := env.Stdout.Write(text); err != nil {
		return err
	}
	if len(text) == 0 || text[0] == '#' || bytes.HasPrefix(text, []byte(`{"missing"`)) {
		return nil // nodes of an older release alone are no alert
	}
	return exitError(3)
}

func alertsFromMount(env *Env, asJSON bool) ([]byte, error) {
	name := "metrics/alerts"
	if asJSON {
		name += ".json"
	}
	path, err := env.inTree(name)
	if err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}

// alertsWithoutMount asks the socket, which also serves a node without a mount, and root while nobody can log in.
func alertsWithoutMount(ctx context.Context, env Env) (text []byte, ok bool) {
	env.impatient = true
	if env.Mount != "" && env.Dir == "" { // the default socket may be that of another cluster
		if st, err := status(ctx, &env); err != nil || st.Mount != filepath.Clean(env.Mount) {
			return nil, false
		}
	}
	err := env.withConn(ctx, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		text, err = alertsFromSocket(ctx, cc, env.JSON)
		return err
	})
	return text, err == nil
}

func alertsFromSocket(ctx context.Context, cc *grpc.ClientConn, asJSON bool) ([]byte, error) {
	reply, err := doctorpb.NewDoctorClient(cc).Alerts(ctx, &doctorpb.AlertsRequest{Json: asJSON},
		grpc.MaxCallRecvMsgSize(maxAlertsBytes))
	return reply.GetText(), err
}

// statusWithAlerts returns the status with its alerts, or with the reason why they are not known.
func statusWithAlerts(ctx context.Context, cc *grpc.ClientConn) (*dcpb.AdminStatusReply, error) {
	asking, cancel := context.WithTimeout(ctx, alertsTimeout)
	defer cancel()
	var text []byte
	read := make(chan error, 1)
	go func() { // in an outage both calls wait for their timeouts
		var err error
		text, err = alertsFromSocket(asking, cc, true)
		read <- err
	}()
	st, err := dcpb.NewAdminClient(cc).Status(ctx, &dcpb.AdminStatusRequest{Header: &dcpb.Header{}})
	if err != nil {
		return nil, err
	}
	if err = <-read; errors.Is(err, dc.Unsupported) && st.Mount != "" { // a daemon before 0.14
		err = until(asking, func() (err error) {
			text, err = alertsFromMount(&Env{impatient: true, Mount: st.Mount}, true)
			return err
		})
	}
	if err == nil {
		st.Alerts, err = parseAlerts(text)
	}
	if err != nil {
		st.AlertsUnchecked = err.Error()
	}
	return st, nil
}

// parseAlerts reads alerts.json. Beside the alerts, it returns an error if a node has not answered and no alert is
// about that node.
func parseAlerts(text []byte) (alerts []*dcpb.MetricsAlert, _ error) {
	subjects := map[string]bool{}
	for encoded := range bytes.Lines(text) {
		var line struct {
			dcpb.MetricsAlert
			Missing []string
		}
		if err := json.Unmarshal(encoded, &line); err != nil {
			return alerts, err
		}
		if line.Name != "" {
			alerts, subjects[line.Subject] = append(alerts, &line.MetricsAlert), true
		}
		if silent := slices.DeleteFunc(line.Missing, func(n string) bool { return subjects[n] }); len(silent) > 0 {
			return alerts, fmt.Errorf("no answer from %s", doctor.Abbreviate(silent))
		}
	}
	return alerts, nil
}

// writeAlerts ends the output of `dcctl status`. It cuts each kind short by itself, so that none hides another.
func writeAlerts(w io.Writer, st *dcpb.AdminStatusReply) {
	fmt.Fprintln(w)
	ofKind, omitted := map[string]int{}, 0
	for _, a := range st.Alerts {
		if ofKind[a.Name]++; ofKind[a.Name] > findingsShown {
			omitted++
			continue
		}
		fmt.Fprintf(w, "%s %s %s: %s\n", a.Severity, a.Name, a.Subject, a.Problem)
	}
	switch {
	case omitted > 0:
		fmt.Fprintf(w, "`dcctl alerts` lists %d more, and says what to do.\n", omitted)
	case len(st.Alerts) > 0:
		fmt.Fprintln(w, "`dcctl alerts` says what to do.")
	case st.AlertsUnchecked == "":
		fmt.Fprintln(w, "No alerts.")
	}
	if st.AlertsUnchecked != "" {
		fmt.Fprintln(w, "Alerts not checked:", st.AlertsUnchecked)
	}
}

// judgeAlerts makes a finding of each alert.
func judgeAlerts(st *dcpb.AdminStatusReply, onWorker bool) (findings []doctor.Finding) {
	const check = "alerts"
	for _, a := range st.Alerts {
		f := doctor.Finding{
			Check: check, Level: doctor.Warning, Alert: a.Name,
			Text: fmt.Sprintf("%s %s: %s", a.Name, a.Subject, a.Problem), Advice: a.Action,
		}
		if a.Severity == "critical" {
			f.Level = doctor.Problem
		}
		findings = append(findings, f)
	}
	if st.AlertsUnchecked != "" {
		f := notChecked(check, errors.New(st.AlertsUnchecked))
		if onWorker { // there the command is about this machine, and needs no login
			f.Unchecked, f.Advice = false, "Log in, or run `dcctl doctor` on a full member."
		}
		findings = append(findings, f)
	}
	if findings == nil {
		return []doctor.Finding{{Check: check, Level: doctor.OK, Text: "there are none"}}
	}
	return findings
}

package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"missingos/srv/cut"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/doctor"
	"missingos/srv/doctor/doctorpb"
)

const (
	// doctorTimeout is counted from the last node that was examined.
	doctorTimeout = time.Minute
	// findingsShown is how many findings of one check are printed. --json has all.
	findingsShown = 10
)

func doctorCommands() []*Command {
	return []*Command{{
		Noun:  "doctor",
		Short: "check the machines and the cluster, and say what to do about each fault",
		Long: "Has every node check its kernel and that kernel's features and limits, FUSE, cgroups, clock, " +
			"drive, runtime of images and connections to the other nodes and the ports of their tasks, and " +
			"checks the quorum, versions, certificates and last backup. It also shows every alert, and counts a " +
			"critical one as a problem. It needs neither a quorum nor a mount.\n" +
			"Without a daemon it checks only this machine, so it can run before `dcd init`. Checking the cluster " +
			"takes root or the daemon's user. In mode enforce it takes an administrator's login, except on a full " +
			"member while there is no quorum.",
		Example: "dcctl doctor\ndcctl doctor --json | jq '.findings[] | select(.level != \"ok\")'",
		Exits:   ", 3 there is a problem (warnings alone give 0, and a check that could not run gives 1)",
		Run:     runDoctor,
	}}
}

func runDoctor(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) > 0 {
		return usagef("doctor takes no arguments")
	}
	env.showLine("examining the nodes...")
	findings, err := examineCluster(ctx, env)
	if errors.Is(err, errNoSocketInSession) { // a sandbox says nothing about its machine
		env.showLine("")
		return err
	}
	if err != nil && ctx.Err() == nil {
		findings = examineAlone(env, err)
	}
	env.showLine("")
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if env.JSON {
		out := json.NewEncoder(env.Stdout)
		out.SetIndent("", "  ")
		if err := out.Encode(map[string][]doctor.Finding{"findings": findings}); err != nil {
			return err
		}
	} else {
		writeFindings(env.Stdout, findings)
	}
	if slices.ContainsFunc(findings, func(f doctor.Finding) bool { return f.Level == doctor.Problem }) {
		return exitError(3)
	}
	if slices.ContainsFunc(findings, func(f doctor.Finding) bool { return f.Unchecked }) {
		return exitError(ExitFailed)
	}
	return nil
}

func examineCluster(ctx context.Context, env *Env) (findings []doctor.Finding, err error) {
	connecting, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	ctx, cancel = context.WithCancel(ctx)
	defer cancel()
	overdue := time.AfterFunc(doctorTimeout, cancel)
	defer func() {
		if !overdue.Stop() && err != nil {
			err = dc.Errorf(dc.Unavailable, "doctor", "", "the daemon has not answered for %v", doctorTimeout)
		}
	}()
	err = env.withConn(connecting, func(_ context.Context, cc *grpc.ClientConn) error {
		nodes, err := examineNodes(ctx, cc, func(examined int) {
			overdue.Reset(doctorTimeout)
			env.showLine(fmt.Sprintf("examining the nodes... %d", examined))
		})
		if err != nil {
			return err
		}
		st, err := statusWithAlerts(ctx, cc)
		if err != nil {
			return err
		}
		findings = slices.Concat(
			doctor.JudgeSize(st), doctor.JudgeNetwork(nodes), []doctor.Finding{doctor.JudgeGroups(st)},
			doctor.JudgeMachines(nodes), []doctor.Finding{doctor.JudgeVersions(st, upgradeNextStep(st))},
			checkCertificates(ctx, env),
		)
		if f, unfinished := doctor.JudgeRestore(st); unfinished {
			findings = append(findings, f)
		}
		isThisWorker := func(n *dcpb.AdminNode) bool { return n.Worker && n.Name == st.Node && n.State != "removed" }
		onWorker := slices.ContainsFunc(st.Nodes, isThisWorker)
		if !onWorker { // a worker may not ask about backups
			findings = append(findings, checkBackup(ctx, cc))
		}
		findings = append(findings, judgeAlerts(st, onWorker)...)
		return nil
	})
	return findings, err
}

func examineNodes(
	ctx context.Context, cc *grpc.ClientConn, progress func(examined int),
) (nodes []*doctorpb.Facts, err error) {
	stream, err := doctorpb.NewDoctorClient(cc).ExamineAll(ctx, &doctorpb.ExamineRequest{})
	for err == nil {
		var facts *doctorpb.Facts
		if facts, err = stream.Recv(); err == nil {
			nodes = append(nodes, facts)
			progress(len(nodes))
		}
	}
	if err == io.EOF {
		return nodes, nil
	}
	return nil, err
}

func notChecked(check string, err error) doctor.Finding {
	return doctor.Finding{
		Check: check, Level: doctor.Warning, Text: "not checked: " + err.Error(),
		Advice: "Try again when the rest is well.", Unchecked: true,
	}
}

func checkCertificates(ctx context.Context, env *Env) (findings []doctor.Finding) {
	st, err := certStatus(ctx, env)
	if err != nil {
		return []doctor.Finding{notChecked("certificates", err)}
	}
	for _, text := range certProblems(st) {
		findings = append(findings, doctor.Finding{
			Check: "certificates", Level: doctor.Warning, Text: text, Advice: "See `dcctl cert status`.",
		})
	}
	if st.Stale {
		return append(findings, notChecked("certificates", errors.New("those of other nodes need a quorum")))
	}
	if findings == nil {
		return []doctor.Finding{{Check: "certificates", Level: doctor.OK, Text: "none is about to expire"}}
	}
	return findings
}

func checkBackup(ctx context.Context, cc *grpc.ClientConn) doctor.Finding {
	last, err := cut.Last(ctx, cc)
	if err != nil {
		return notChecked("backup", err)
	}
	last = cmp.Or(last, &cut.Record{})
	return doctor.JudgeBackup(last.Time, last.Destination, time.Now())
}

// examineAlone checks this machine, after the cluster could not be examined for a reason.
func examineAlone(env *Env, reason error) []doctor.Finding {
	dir := cmp.Or(env.Dir, defaultDir)
	if _, err := os.Stat(dir); env.Dir == "" && err != nil && os.Geteuid() != 0 {
		dir = defaultLocalDir
	}
	daemon := doctor.Finding{
		Check: "daemon", Level: doctor.Problem, Text: reason.Error(),
		Advice: "Start it, and read its log if it exits: systemctl start dcd; journalctl -u dcd",
	}
	_, err := os.Stat(dir)
	entries, _ := os.ReadDir(dir)
	switch {
	case errors.Is(reason, dc.Denied), unix.Access(dir, unix.R_OK|unix.X_OK) == unix.EACCES:
		daemon.Level, daemon.Text = doctor.Warning, "this user may not examine the cluster"
		daemon.Advice = "Run `dcctl doctor` as root, or as the user of the daemon. In mode enforce, log in as an " +
			"administrator first."
		daemon.Unchecked = true
		return []doctor.Finding{daemon}
	case errors.Is(reason, dc.Unsupported):
		daemon.Level, daemon.Advice = doctor.Warning, "Restart the daemon, so that it runs the installed version."
		daemon.Unchecked = true
	case errors.Is(reason, dc.Unavailable):
		daemon.Advice = "Read its log, and restart it if it still does not answer: journalctl -u dcd"
	case slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == "cluster.json" }):
		daemon.Advice = "Start the local cluster: dcctl local up --dir " + dir
	case len(entries) == 0:
		daemon.Level, daemon.Text = doctor.Warning, "there is no node in "+dir+", so only this machine is checked"
		daemon.Advice = "Make one with `dcd init` or `dcd join`, or try `dcctl local up`."
	}
	for ; errors.Is(err, os.ErrNotExist) && filepath.Dir(dir) != dir; _, err = os.Stat(dir) {
		dir = filepath.Dir(dir)
	}
	facts := doctor.Machine(dir)
	facts.Node, facts.Filesystems = "this machine", doctor.Filesystems(dir)
	return append([]doctor.Finding{daemon}, doctor.JudgeMachines([]*doctorpb.Facts{facts})...)
}

func writeFindings(w io.Writer, findings []doctor.Finding) {
	line := func(level doctor.Level, check, text string) {
		fmt.Fprintf(w, "%-7s  %-12s  %s\n", level, check, strings.ReplaceAll(text, "\n", " "))
	}
	for len(findings) > 0 {
		count := slices.IndexFunc(findings, func(f doctor.Finding) bool {
			return f.Check != findings[0].Check || f.Alert != findings[0].Alert
		})
		if count < 0 {
			count = len(findings)
		}
		shown := findings[:min(count, findingsShown)]
		for i, f := range shown {
			if len(f.Nodes) > 0 {
				f.Text = doctor.Abbreviate(f.Nodes) + ": " + f.Text
			}
			line(f.Level, f.Check, f.Text)
			if f.Advice != "" && (i == len(shown)-1 || shown[i+1].Advice != f.Advice) {
				line("", "", f.Advice)
			}
		}
		if count > len(shown) {
			line("", "", fmt.Sprintf("%d more are in `dcctl doctor --json`.", count-len(shown)))
		}
		findings = findings[count:]
	}
}

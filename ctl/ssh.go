package ctl

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/sshwire"
)

const sshSpec = `name: ssh
type: system
host: true
constraints: [role != worker]
cpu: 0.1
memory: 1G
grace: 15s
ports: {ssh: %d}
health: {tcp: ssh, interval: 2s, timeout: 5s}
update: {healthy: 1s}
env: {%s: %q}
script: |
  #!/bin/sh
  %s
  exec dc-ssh gateway
`

var errOnlyAtGateway = onlyAtGateway("ssh keys")

func onlyAtGateway(example string) error {
	return fmt.Errorf("run this from your own machine as the whole command of ssh, as in "+
		"`ssh CLUSTER dcctl %s`; no session's node may see or change keys", example)
}

func inSSHSession() bool { return os.Getenv(sshwire.SessionVariable) != "" }

type sshOptions struct {
	port int
	sshwire.Settings
	changes sshChanges
}

func sshCommands() []*Command {
	run := withoutArguments(sshwire.GatewayJob, "the SSH gateway")
	// The gateway runs these itself, so dcctl sees only a wrong use.
	atGateway := func(arguments int) func(context.Context, *Env, any, []string) error {
		return func(_ context.Context, _ *Env, _ any, args []string) error {
			if len(args) != arguments {
				return usagef("wrong number of arguments")
			}
			return errOnlyAtGateway
		}
	}
	const whole = "It works only as the whole command of ssh(1), and not in a shell. See dc-ssh(7)."
	return []*Command{
		{
			Noun: "ssh", Verb: "start", Short: "let users log in by SSH, on every full member",
			Long: "A user logs in with a key of /dc/auth/users/NAME/keys or a certificate, and gets a shell in a " +
				"task, the user's workspace. The command waits until the gateways are ready, and prints their " +
				"addresses. Run it again to change the flags, which ends all connections. --linger, --forward and " +
				"--job-home keep their values unless they are given. It needs root, in mode enforce with an " +
				"administrator's login. See dc-ssh(7).",
			Example: "dcctl ssh start\nssh -p 2222 ada@node1",
			Flags:   sshFlags, Run: run(startSSH),
		},
		{
			Noun: "ssh", Verb: "stop", Short: "end all SSH sessions and workspaces, and take no more",
			Long: "The host key stays.\nWith plain tools: echo stop > /dc/jobs/ssh/ctl, and likewise for each job " +
				"ssh-USER-workspace",
			Example: "dcctl ssh stop", Run: run(stopSSH),
		},
		{
			Noun: "ssh", Verb: "status", Short: "list the addresses at which users log in",
			Long:    "It fails if no gateway is ready.\nWith plain tools: cat /dc/svc/ssh",
			Example: "dcctl ssh status", Run: run(printSSHStatus),
		},
		{
			Noun: "ssh", Verb: "hostkey", Short: "print the cluster's public host key",
			Long:    "All members have the same key.\nWith plain tools: cat /dc/" + publicHostKey,
			Example: `echo "[node1]:2222 $(dcctl ssh hostkey)" > known_hosts`, Run: run(printHostKey),
			Flags: func(fs *flag.FlagSet) any {
				return fs.Bool("ecdsa", false, "print the key for clients that cannot use Ed25519, as in FIPS mode")
			},
		},
		{
			Noun: "ssh", Verb: "keys", Short: "list your own SSH keys", Long: whole,
			Example: "ssh cluster dcctl ssh keys", Run: atGateway(0),
		},
		{
			Noun: "ssh", Verb: "add-key", Short: "add the public keys on standard input to your own", Long: whole,
			Example: "ssh cluster dcctl ssh add-key < ci.pub", Run: atGateway(0),
		},
		{
			Noun: "ssh", Verb: "remove-key", Args: "FINGERPRINT", Long: whole,
			Short:   "remove one of your own SSH keys, and end what it has started",
			Example: "ssh cluster dcctl ssh remove-key $(ssh-keygen -lf ci.pub | cut -d' ' -f2)", Run: atGateway(1),
		},
	}
}

func sshFlags(fs *flag.FlagSet) any {
	o := new(sshOptions)
	fs.IntVar(&o.port, "port", 2222, "the `port` on each member; with 0 each picks a free one")
	fs.BoolVar(&o.AllowRoot, "allow-root", false, "let the user with uid 0 log in")
	fs.StringVar(&o.CPU, "cpu", "0.05",
		"the `cores` of a workspace, as a weight; above 0.05 it reserves them and its memory")
	fs.StringVar(&o.Memory, "memory", "", "the `size` of the memory that a workspace may use "+
		"(default "+workspaceMemory+", or "+sessionMemory+" with --linger off)")
	fs.BoolVar(&o.OutlastCertificates, "outlast-certificates", false,
		"let connections and their processes go on when their SSH certificate expires")
	o.changes.define(fs)
	const priorityHelp = "the `priority` of workspaces that reserve capacity; above 50 they preempt ordinary jobs"
	fs.Func("priority", priorityHelp, func(text string) error {
		n, err := strconv.Atoi(text)
		o.Priority = &n
		return err
	})
	fs.Func("constraint", "a `condition` for the nodes of sessions, such as 'role == worker'; may be repeated",
		func(text string) error {
			o.Constraints = append(o.Constraints, text)
			return nil
		})
	return o
}

func startSSH(ctx context.Context, e endpoint, opts any) error {
	o := opts.(*sshOptions)
	switch {
	case o.port < 0 || o.port >= dc.FirstDynamicPort:
		return usagef("--port must be between 0 and %d", dc.FirstDynamicPort-1)
	case os.Geteuid() != 0:
		return errors.New("only root can start the SSH gateway")
	case e.isBefore014(ctx): // an older member would show the host key to workers
		return needsFormat014("the SSH gateway")
	}
	if err := o.changes.resolve(ctx, e); err != nil {
		return err
	}
	if o.Linger, o.Forwards = o.changes.Linger, o.changes.Forwards; o.Linger != nil {
		o.Memory = cmp.Or(o.Memory, workspaceMemory)
	}
	o.Memory = cmp.Or(o.Memory, sessionMemory)
	session, err := o.SessionSpec("session", nil)
	if err == nil {
		_, _, err = jobspec.Accept(session)
	}
	if err != nil {
		return usagef("the flags give no valid spec for a session: %v", err)
	}
	settings, err := json.Marshal(o.Settings)
	if err != nil {
		return err
	}
	spec := fmt.Sprintf(sshSpec, o.port, sshwire.SettingsVariable, settings, findProgram)
	if err := e.plan(ctx, []byte(spec)); err != nil { // this checks the caller's rights, and who has the name
		return err
	}
	if err := e.checkPort("port", o.port); err != nil {
		return err
	}
	if err := o.changes.store(e); err != nil {
		return err
	}
	if err := prepareSSH(e); err != nil {
		return err
	}
	if err := e.start(ctx, spec); err != nil {
		return err
	}
	// No login reaches these any more.
	if err := stopWorkspaces(e, func(uid int) bool { return o.Linger == nil || uid == 0 && !o.AllowRoot }); err != nil {
		return err
	}
	if o.Linger == nil && !o.changes.lingerGiven {
		fmt.Fprintln(e.Stderr, "dcctl: each connection has a task of its own, and its processes end with it; "+
			"`--linger 7d --forward all --job-home` gives users lasting workspaces (see dc-ssh(7))")
	}
	return printSSHStatus(ctx, e, nil)
}

// stopSSH also ends the workspaces, which outlive their gateways.
func stopSSH(_ context.Context, e endpoint, _ any) error {
	if err := e.stop(); err != nil {
		return err
	}
	return stopWorkspaces(e, func(int) bool { return true })
}

// stopWorkspaces ends those of some users, and waits for that.
func stopWorkspaces(e endpoint, of func(uid int) bool) error {
	jobs, err := os.ReadDir(e.path("jobs"))
	var stopped []string
	for _, job := range jobs {
		dir := e.path("jobs/" + job.Name())
		var status struct{ Owner int }
		if strings.Contains(job.Name(), sshwire.WorkspaceSuffix) && readStatus(dir+"/status", &status) == nil &&
			of(status.Owner) && isWorkspace(dir) {
			if failure := tellJob(dir, "stop"); failure == nil {
				stopped = append(stopped, dir)
			} else if isWorkspace(dir) { // an empty one may have removed itself
				err = errors.Join(err, failure)
			}
		}
	}
	for _, dir := range stopped {
		if failure := (<-awaitEnd(dir)).err; failure != nil && isWorkspace(dir) {
			err = errors.Join(err, failure)
		}
	}
	return err
}

func isWorkspace(dir string) bool {
	text, _ := os.ReadFile(dir + "/spec")
	spec, _, err := jobspec.Accept(text)
	return err == nil && slices.Equal(spec.Command, []string{sshwire.TaskProgram, sshwire.WorkspaceMode})
}

func printSSHStatus(_ context.Context, e endpoint, _ any) error {
	rows, err := e.listed("ssh", "ssh")
	if err != nil {
		return err
	} else if len(rows) == 0 {
		return e.errNotReady()
	} else if err := e.checkOwner(); err != nil {
		return err
	}
	var status struct {
		Endpoints []string `json:"endpoints"`
		Nodes     []string `json:"nodes"`
		Floating  []string `json:"floating,omitempty"`
	}
	for _, row := range rows {
		row[1] = strings.TrimPrefix(row[1], "ssh://")
		status.Nodes, status.Endpoints = append(status.Nodes, row[0]), append(status.Endpoints, row[1])
	}
	if e.JSON {
		status.Floating = e.floatingEndpoints(rows)
		return json.NewEncoder(e.Stdout).Encode(status)
	}
	return (&table{columns: []string{"node", "endpoint"}, rows: e.withFloatingRows(rows)}).print(e.Stdout, false)
}

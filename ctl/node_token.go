package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"strings"
	"time"
	"unicode/utf8"

	"missingos/srv/dcpb"
)

// joinCommand is what a new machine runs, before the token.
const joinCommand = "dcd join --start --token "

type tokenOptions struct {
	ttl    time.Duration
	uses   int
	role   string
	labels map[string]string
	flags  *flag.FlagSet
}

func nodeTokenCommand() *Command {
	return &Command{
		Noun: "node", Verb: "token",
		Short: "print the command that joins a machine to the cluster",
		Long: "Run the command as root on the new machine. Its token admits one machine, or as many as --uses says. " +
			"A join that is refused does not spend the token.\n" +
			"With --role worker, the machine runs tasks and mounts /dc, but holds no replica, block or key of the " +
			"cluster. It acts only for the jobs that are placed on it and the users who log in on it, and cannot " +
			"set its own labels: give them with --label. A node's role never changes.\n" +
			"The command goes to standard error, and standard output gets the token alone. With --json and either " +
			"--uses or --role worker, it gets an object with the fields token, command, uses and expires instead.",
		Example: "dcctl node token\ndcctl node token --uses 20 --ttl 8h\n" +
			"dcctl node token --role worker --uses 100 --label pool=batch\n" +
			"dcctl node token --uses 1 --json | jq -r .command\nssh second " + joinCommand + "$(dcctl node token)",
		Flags: func(fs *flag.FlagSet) any {
			o := &tokenOptions{flags: fs, labels: map[string]string{}}
			fs.DurationVar(&o.ttl, "ttl", time.Hour, "how long the token is valid")
			fs.IntVar(&o.uses, "uses", 1, "the `number` of machines that the token admits")
			fs.StringVar(&o.role, "role", "member", "the machines' `role`: member or worker")
			fs.Func("label", "a `KEY=VALUE` label of the workers; may be repeated", o.addLabel)
			return o
		},
		Run: runNodeToken,
	}
}

func (o *tokenOptions) addLabel(label string) error {
	key, value, _ := strings.Cut(label, "=")
	if key == "" || value == "" || !utf8.ValidString(label) {
		return errors.New("expected KEY=VALUE")
	}
	o.labels[key] = value
	return nil
}

func runNodeToken(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*tokenOptions)
	if len(args) > 0 {
		return usagef("node token takes no arguments")
	}
	if o.uses < 1 || o.uses > math.MaxInt32 {
		return usagef("node token: --uses %d is not a number of machines", o.uses)
	}
	worker := o.role == "worker"
	if !worker && o.role != "member" {
		return usagef("node token: --role is member or worker, not %q", o.role)
	}
	if !worker && len(o.labels) > 0 {
		return usagef("node token: --label needs --role worker; a full member takes its labels from `dcd run --label`")
	}
	var reply *dcpb.AdminTokenReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		req := &dcpb.AdminTokenRequest{Header: &dcpb.Header{}, TtlMs: o.ttl.Milliseconds(), Uses: uint32(o.uses)}
		req.Worker, req.Labels = worker, o.labels
		reply, err = c.Token(ctx, req)
		return err
	})
	if err != nil {
		return err
	}
	if o.uses > 1 && reply.Uses == 0 {
		return errors.New("the daemon is too old for --uses: upgrade the cluster, or make a token for each machine")
	}
	if worker && !reply.Worker { // its token would admit a full member
		return errors.New("the daemon is too old for --role worker: upgrade the cluster")
	}
	command, expires := joinCommand+reply.Token, time.UnixMilli(reply.ExpiresMs).UTC().Format(time.RFC3339)
	hasUses := false
	o.flags.Visit(func(f *flag.Flag) { hasUses = hasUses || f.Name == "uses" })
	if env.JSON && (hasUses || worker) { // scripts for 0.11, which has neither, expect the token alone also with --json
		return json.NewEncoder(env.Stdout).Encode(struct {
			Token   string `json:"token"`
			Command string `json:"command"`
			Uses    int    `json:"uses"`
			Expires string `json:"expires"`
		}{reply.Token, command, o.uses, expires})
	}
	if _, err := fmt.Fprintln(env.Stdout, reply.Token); err != nil {
		return err
	}
	noun := "node"
	if worker {
		noun = "worker"
	}
	nodes, where := "one "+noun, "the new machine"
	if o.uses > 1 {
		nodes, where = fmt.Sprintf("%d %ss", o.uses, noun), "each new machine"
	}
	fmt.Fprintf(env.Stderr, "dcctl: valid for %s until %s; run this as root on %s:\n", nodes, expires, where)
	fmt.Fprintln(env.Stderr, command)
	return nil
}

package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"time"

	"missingos/srv/dcpb"
)

// joinCommand is what a new machine runs, before the token.
const joinCommand = "dcd join --start --token "

type tokenOptions struct {
	ttl   time.Duration
	uses  int
	flags *flag.FlagSet
}

func nodeTokenCommand() *Command {
	return &Command{
		Noun: "node", Verb: "token",
		Short: "print the command that joins a machine to the cluster",
		Long: "Run the command as root on the new machine. Its token admits one machine, or as many as --uses says. " +
			"A join that is refused does not spend the token.\n" +
			"The command goes to standard error, and standard output gets the token alone. With both --uses and " +
			"--json, it gets an object with the fields token, command, uses and expires instead.",
		Example: "dcctl node token\ndcctl node token --uses 20 --ttl 8h\n" +
			"dcctl node token --uses 1 --json | jq -r .command\nssh second " + joinCommand + "$(dcctl node token)",
		Flags: func(fs *flag.FlagSet) any {
			o := &tokenOptions{flags: fs}
			fs.DurationVar(&o.ttl, "ttl", time.Hour, "how long the token is valid")
			fs.IntVar(&o.uses, "uses", 1, "the `number` of machines that the token admits")
			return o
		},
		Run: runNodeToken,
	}
}

func runNodeToken(ctx context.Context, env *Env, opts any, args []string) error {
	o := opts.(*tokenOptions)
	if len(args) > 0 {
		return usagef("node token takes no arguments")
	}
	if o.uses < 1 || o.uses > math.MaxInt32 {
		return usagef("node token: --uses %d is not a number of machines", o.uses)
	}
	var reply *dcpb.AdminTokenReply
	err := env.withAdmin(ctx, func(ctx context.Context, c dcpb.AdminClient) (err error) {
		req := &dcpb.AdminTokenRequest{Header: &dcpb.Header{}, TtlMs: o.ttl.Milliseconds(), Uses: uint32(o.uses)}
		reply, err = c.Token(ctx, req)
		return err
	})
	if err != nil {
		return err
	}
	if o.uses > 1 && reply.Uses == 0 {
		return errors.New("the daemon is too old for --uses: upgrade the cluster, or make a token for each machine")
	}
	command, expires := joinCommand+reply.Token, time.UnixMilli(reply.ExpiresMs).UTC().Format(time.RFC3339)
	hasUses := false
	o.flags.Visit(func(f *flag.Flag) { hasUses = hasUses || f.Name == "uses" })
	if env.JSON && hasUses { // scripts for 0.11, which has no --uses, expect the token alone also with --json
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
	nodes, where := "one node", "the new machine"
	if o.uses > 1 {
		nodes, where = fmt.Sprint(o.uses, " nodes"), "each new machine"
	}
	fmt.Fprintf(env.Stderr, "dcctl: valid for %s until %s; run this as root on %s:\n", nodes, expires, where)
	fmt.Fprintln(env.Stderr, command)
	return nil
}

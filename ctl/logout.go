package ctl

import (
	"context"
	"fmt"
	"os"
	"strings"
)

func logoutCommand() *Command {
	return &Command{
		Noun: "logout", Args: "[USER [NODE]]", Short: "end your login on this node, or the logins of a user",
		Long: "Without arguments, ends the login of your uid on this node, if there is one. An administrator can " +
			"name a user, whose logins then end on NODE or on all nodes within 10 seconds. Jobs keep running.\n" +
			"With plain tools: echo logout | dcctl call /dc/auth/login, or echo logout USER > /dc/auth/ctl",
		Example: "dcctl logout\ndcctl logout bob",
		Run: func(ctx context.Context, env *Env, _ any, args []string) error {
			if len(args) > 2 || len(strings.Fields(strings.Join(args, " "))) != len(args) {
				return usagef("logout takes at most a user and a node")
			}
			if err := until(ctx, func() error { return runLogout(env, args) }); err != nil || !env.JSON {
				return err
			}
			_, err := fmt.Fprintln(env.Stdout, `{"logged_out":true}`)
			return err
		},
	}
}

func runLogout(env *Env, args []string) error {
	if len(args) > 0 {
		file, err := env.inTree("auth/ctl")
		if err != nil {
			return err
		}
		return os.WriteFile(file, []byte("logout "+strings.Join(args, " ")+"\n"), 0)
	}
	file, err := env.inTree("auth/login")
	if err != nil {
		return err
	}
	return call(env, file, strings.NewReader("logout\n"))
}

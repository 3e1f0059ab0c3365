package ctl

import (
	"context"
	"encoding/json"
	"fmt"
	"runtime"
)

// version and commit are set by the linker.
var (
	version = "dev"
	commit  = "unknown"
)

func versionCommand() *Command {
	return &Command{
		Noun:  "version",
		Short: "print the version of dcctl",
		Long: "It asks no daemon. `dcctl status` shows the version that each node runs, " +
			"which is the old one until a daemon is restarted after an upgrade.",
		Example: "dcctl version",
		Run: func(_ context.Context, env *Env, _ any, args []string) error {
			if len(args) > 0 {
				return usagef("version takes no arguments")
			}
			if env.JSON {
				return json.NewEncoder(env.Stdout).Encode(map[string]string{
					"version": version, "commit": commit, "go": runtime.Version(), "arch": runtime.GOARCH,
				})
			}
			_, err := fmt.Fprintf(env.Stdout, "dcctl %s (%s)\n", version, commit)
			return err
		},
	}
}

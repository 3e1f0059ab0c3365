package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// namedIn has the directory of /dc that lists what an argument names.
var namedIn = map[string]string{"JOB": "jobs", "NODE": "nodes", "TABLE": "kv", "TOPIC": "topics"}

// firstArgument gives the kind of name that a command takes first, or "".
func firstArgument(c *Command) string {
	first, _, _ := strings.Cut(c.Args, " ")
	if first = strings.Trim(first, "[]."); namedIn[first] == "" {
		return ""
	}
	return first
}

// printNames serves the completion scripts. It does not wait for a daemon that is starting.
func printNames(env *Env, kind string) error {
	if namedIn[kind] == "" {
		return usagef("--names takes JOB, NODE, TABLE or TOPIC")
	}
	env.impatient = true
	mount, err := env.mount()
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(filepath.Join(mount, namedIn[kind]))
	for _, e := range entries {
		if name := e.Name(); e.IsDir() && !strings.HasPrefix(name, ".") && !strings.Contains(name, "\n") && err == nil {
			_, err = fmt.Fprintln(env.Stdout, name)
		}
	}
	return err
}

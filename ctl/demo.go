package ctl

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

//go:embed demo.bash
var demoScript string

const maxDemoTasks = 1000

type demoOptions struct {
	src           string
	tasks, victim int
}

func demoCommand() *Command {
	return &Command{
		Noun:  "demo",
		Short: "count the words of a directory with a job, kill a node halfway, and check the result",
		Long: "The demo uses files, a map/reduce job, a table, a topic and a lock, and prints each shell command " +
			"that it runs.\n" +
			"It runs on the local cluster of --dir if that is up, and removes what it added. " +
			"Otherwise it starts three nodes in a temporary directory and removes them at the end. " +
			"If --mount names the mount of another cluster, it runs there and kills no node.\n" +
			"With --json the steps go to standard error.",
		Example: "dcctl demo\ndcctl demo --src /usr/include --tasks 24",
		Flags: func(fs *flag.FlagSet) any {
			o := &demoOptions{}
			fs.StringVar(&o.src, "src", "", "the `directory` to count (default: up to 2,000 text files of /usr/share)")
			fs.IntVar(&o.tasks, "tasks", 12, "approximate `number` of mappers")
			fs.IntVar(&o.victim, "kill", 3, "`number` of the local node to kill: 2, 3, or 0 for none")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) > 0 {
				return usagef("demo takes no arguments")
			}
			return opts.(*demoOptions).run(ctx, env)
		},
	}
}

func (o *demoOptions) run(ctx context.Context, env *Env) error {
	if o.tasks < 1 || o.tasks > maxDemoTasks {
		return usagef("demo: --tasks is %d, but must be from 1 to %d", o.tasks, maxDemoTasks)
	}
	if o.victim != 0 && o.victim != 2 && o.victim != 3 {
		return usagef("demo: --kill is %d, but must be 2, 3 or 0; the demo uses the mount of node 1", o.victim)
	}
	if info, err := os.Stat(o.src); o.src != "" && (err != nil || !info.IsDir()) {
		return usagef("demo: --src %s is not a directory", o.src)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, mount, canKill := demoCluster(env)
	if !canKill {
		o.victim = 0
	}
	cmd := exec.CommandContext(ctx, "bash", "-c", demoScript, "demo",
		self, dir, mount, o.src, strconv.Itoa(o.tasks), strconv.Itoa(o.victim))
	cmd.Stdout, cmd.Stderr = env.Stdout, env.Stderr
	if env.JSON {
		cmd.Stdout = env.Stderr
	}
	// In a process group of its own, the script gets one signal however dcctl ends, and then cleans up. The kernel
	// sends Pdeathsig when the thread that started the script ends.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	began := time.Now()
	if err := cmd.Run(); err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("the demo failed: %w", err))
	}
	if !env.JSON {
		return nil
	}
	return json.NewEncoder(env.Stdout).Encode(struct {
		Equal   bool    `json:"equal"`
		Tasks   int     `json:"tasks"`
		Killed  int     `json:"killed_node"`
		Seconds float64 `json:"seconds"`
	}{true, o.tasks, o.victim, time.Since(began).Round(time.Millisecond).Seconds()})
}

// demoCluster says where the demo runs. dir is that of a running local cluster, or "". If no cluster is at mount, the
// script starts one there, or anywhere if mount is "".
func demoCluster(env *Env) (dir, mount string, canKill bool) {
	if c, err := LocalCluster(env, 0); err == nil {
		running := 0
		nodes := c.List()
		for _, n := range nodes {
			if n.PID != 0 {
				running++
			}
		}
		if nodes[0].PID != 0 {
			return cmp.Or(env.Dir, defaultLocalDir), nodes[0].Mount, running >= 3 && running == len(nodes)
		}
	}
	if env.Mount == "" {
		return "", "", true
	}
	mount, _ = filepath.Abs(env.Mount)
	_, err := os.Stat(filepath.Join(mount, ".dc"))
	return "", mount, err != nil
}

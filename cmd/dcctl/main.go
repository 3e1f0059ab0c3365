// Command dcctl is the cluster's command line; see package ctl.
package main

import (
	"os"

	_ "missingos/cmd/dcctl/internal/startgc"
	"missingos/ctl"
)

func main() {
	if status, is := ctl.SlurmMain(os.Args); is {
		os.Exit(status)
	}
	ctx, stop := ctl.SignalContext()
	env := &ctl.Env{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv}
	status := ctl.Main(ctx, env, os.Args[1:])
	stop()
	os.Exit(status)
}

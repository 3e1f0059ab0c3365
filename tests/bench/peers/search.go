package main

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
)

//go:embed search.py
var searchScript string

// searches compares .dc/search with SQLite's FTS5 on 100,000 pieces of Go's sources. One Python process asks both.
func searches(ctx context.Context, b *bench) error {
	cluster := b.stores[0].(*missing).cluster
	python := exec.CommandContext(ctx, "python3", "-u", "-c", searchScript, b.tmp, fmt.Sprint(b.rounds))
	for n := range cluster.Nodes() {
		python.Args = append(python.Args, cluster.Mount(1+n))
	}
	python.Stdout, python.Stderr = os.Stdout, os.Stderr
	return python.Run()
}

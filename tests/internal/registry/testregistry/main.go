// Command testregistry is package registry for shell sessions.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"missingos/srv/dc/retry"
	"missingos/tests/internal/registry"
)

func main() {
	err := errors.New("usage: testregistry serve none|basic|token DIR, or push LAYOUT[:TAG] REFERENCE")
	switch args := os.Args[1:]; {
	case len(args) == 3 && args[0] == "serve":
		err = serve(registry.Auth(args[1]), args[2])
	case len(args) == 3 && args[0] == "push":
		err = registry.Push(args[1], args[2])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "testregistry:", err)
		os.Exit(1)
	}
}

// serve also writes USER/config.json below dir, for alice and bob.
func serve(how registry.Auth, dir string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	parent := os.Getppid()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	r, err := registry.Run(dir, how)
	if err != nil {
		return err
	}
	defer r.Stop()
	for _, user := range []string{"alice", "bob"} {
		err = errors.Join(err, os.MkdirAll(filepath.Join(dir, user), 0o755),
			os.WriteFile(filepath.Join(dir, user, "config.json"), r.Credentials(user), 0o644))
	}
	host := filepath.Join(dir, "host")
	err = errors.Join(err, os.WriteFile(host+".new", []byte(r.Host+"\n"), 0o644), os.Rename(host+".new", host))
	for err == nil && os.Getppid() == parent && retry.Sleep(ctx, time.Second) {
	}
	return err
}

package main

import (
	"context"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"missingos/ctl/systemd"
	"missingos/srv/node"
)

// shimCommand is dc-shim if that is installed beside this program. Else this program stands in, at several times the cost.
func shimCommand() []string {
	if self, err := os.Executable(); err == nil {
		small := filepath.Join(filepath.Dir(self), "dc-shim")
		if _, err := os.Stat(small); err == nil {
			return []string{small}
		}
	}
	return []string{"/proc/self/exe", "shim"}
}

// untilSignal ends with SIGINT, or with SIGTERM, by which a service manager also restarts.
func untilSignal() (context.Context, context.CancelFunc) {
	ctx, end := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		select {
		case s := <-signals:
			if s == syscall.SIGTERM && !(systemd.Supervised() && systemd.Stops()) {
				end(node.ErrRestart)
			}
			end(nil)
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		end(nil)
	}
}

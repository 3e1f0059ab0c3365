package shim

import (
	"os"
	"os/signal"
	"syscall"
)

// catchIgnoredSignals keeps tasks and debuggers from inheriting the signals that a daemon under nohup ignores. An
// ignored signal stays ignored across execve, while a caught one gets its default action.
func catchIgnoredSignals() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}

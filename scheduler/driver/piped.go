package driver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
)

// RunPiped runs one of the cluster's own programs, not as a task and without an environment, and returns its output.
// feed writes its input. The process is killed when ctx ends, feed fails or the daemon dies.
func RunPiped(ctx context.Context, command []string, feed func(context.Context, io.Writer) error) ([]byte, error) {
	runtime.LockOSThread() // Pdeathsig is sent when the thread ends
	defer runtime.UnlockOSThread()
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{}, &stdout, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, err
	}
	fed := make(chan struct{})
	go func() {
		defer close(fed)
		defer stdin.Close()
		// A process that has stopped reading gives the better reason itself.
		if err := feed(ctx, stdin); err != nil && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, os.ErrClosed) {
			end(err)
		}
	}()
	err = cmd.Wait()
	if line, _, _ := strings.Cut(stderr.String(), "\n"); err != nil && line != "" {
		err = fmt.Errorf("%.1000s", line)
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	end(nil)
	<-fed
	return stdout.Bytes(), err
}

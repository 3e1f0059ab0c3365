package build

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/go-digest"

	"missingos/ctl/internal/pull"
	"missingos/scheduler/driver/tools"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc/retry"
)

// The processes of a build's task.
const (
	Hold  = "hold"  // the task's own command, which ends after the session, so also if the caller is killed
	Enter = "enter" // the session's command, which starts the next in new namespaces
	serve = "serve"
)

const (
	holdSocket    = "/tmp/hold"
	attachTimeout = 2 * time.Minute
	drainTime     = 10 * time.Second // in which the caller gets the rest of the output, and usually kills the task
)

// Command is the command line of a process in the task.
func Command(role string) []string {
	return []string{jobspec.PullProgram, "image", "build", "--task", role}
}

// RunInTask is that process.
func RunInTask(ctx context.Context, role string) error {
	if self, _ := os.Executable(); self != jobspec.PullProgram {
		return errors.New("--task is only for the task of a build")
	}
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP, syscall.SIGPIPE)
	defer stop()
	switch {
	case role == Hold:
		return hold(ctx)
	case role == Enter:
		return enter(ctx)
	case role == serve && os.Getppid() == 1: // it kills all other processes that it sees
		return serveCaller(ctx)
	}
	return fmt.Errorf("%q is no process of a build", role)
}

func hold(ctx context.Context) error {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: holdSocket})
	if err != nil {
		return err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	_ = l.SetDeadline(time.Now().Add(attachTimeout))
	session, err := l.Accept()
	if err != nil {
		return fmt.Errorf("no build was requested: %w", err)
	}
	defer session.Close()
	_, err = io.Copy(io.Discard, session)
	retry.Sleep(ctx, drainTime)
	return err
}

// enter gives serve the right to mount, with all ids of the task. A shell is process 1, to reap what RUN leaves.
func enter(ctx context.Context) error {
	holder, err := net.Dial("unix", holdSocket)
	for began := time.Now(); err != nil && time.Since(began) < attachTimeout && retry.Sleep(ctx, 5*time.Millisecond); {
		holder, err = net.Dial("unix", holdSocket)
	}
	if err != nil {
		return err
	}
	defer holder.Close()
	uids, uidErr := ownIDs("uid_map")
	gids, gidErr := ownIDs("gid_map")
	if err := errors.Join(uidErr, gidErr); err != nil {
		return err
	}
	cmd := exec.Command("/bin/sh", append([]string{"-c", `"$@"; exit $?`, "sh"}, Command(serve)...)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID,
		UidMappings: uids, GidMappings: gids, GidMappingsEnableSetgroups: true,
	}
	return cmd.Run()
}

// ownIDs maps each id of this user namespace to itself.
func ownIDs(file string) (ids []syscall.SysProcIDMap, _ error) {
	text, err := os.ReadFile("/proc/self/" + file)
	for line := range strings.Lines(string(text)) {
		var first, outside, size int
		if _, err := fmt.Sscan(line, &first, &outside, &size); err != nil {
			return nil, err
		}
		ids = append(ids, syscall.SysProcIDMap{ContainerID: first, HostID: first, Size: size})
	}
	return ids, err
}

// serveCaller is the task's end of a build. It reports the result before it cleans up.
func serveCaller(ctx context.Context) error {
	in, reports := bufio.NewReader(os.Stdin), json.NewEncoder(os.Stdout)
	var r Request
	if err := receive(in, &r); err != nil {
		return err
	}
	err := os.Mkdir(contextDir, 0o755)
	if err == nil {
		err = tools.Copy{From: tools.Stream, To: contextDir}.Unpack(in)
	}
	if err == nil {
		err = openCache()
	}
	if err != nil {
		return reports.Encode(report{Error: "prepare the build: " + err.Error()})
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan answer, 1)
	go func() { // it ends with the process
		defer cancel()
		for a := (answer{}); receive(in, &a) == nil; a = (answer{}) {
			answers <- a
		}
	}()
	g := newRegistry(pull.Store(r.Store), func(reference string) digest.Digest {
		_ = reports.Encode(report{Need: reference}) // the input ends too
		select {
		case a := <-answers:
			return a.Digest
		case <-ctx.Done():
			return ""
		}
	})
	built, err := runBuildah(ctx, &r, g)
	result := report{Built: built, BaseAdds: g.baseAdds.Load()}
	if err != nil {
		result = report{Error: err.Error()}
	}
	_ = reports.Encode(result) // the caller may be gone
	_ = syscall.Kill(-1, syscall.SIGKILL)
	return closeCache(r.CacheBytes)
}

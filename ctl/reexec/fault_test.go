package reexec

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	faultDirEnv, faultCaseEnv = "DC_TEST_FAULT_DIR", "DC_TEST_FAULT_CASE"
	driveBytes                = 2 * fullBytes
)

func TestAFaultOnAFullDriveStartsTheProgramAgain(t *testing.T) {
	if dir := os.Getenv(faultDirEnv); dir != "" {
		fault(t, dir, os.Getenv(faultCaseEnv))
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("a small drive needs root")
	}
	const again = faultMessage + "the same process\n100\nSigBlk:\t0000000000000000\n"
	for name, want := range map[string]string{
		"full":                    again,
		"after a recovered fault": again,
		"not full":                "fatal error: fault",
		"told to stop":            "fatal error: fault",
		"no binary":               "fatal error: fault",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := unix.Mount("drive", dir, "tmpfs", 0, fmt.Sprint("size=", driveBytes)); err != nil {
				t.Skip("cannot mount a small drive:", err)
			}
			defer unix.Unmount(dir, unix.MNT_DETACH)
			cmd := exec.Command("/bin/sh", "-c", `ulimit -Sn 100; exec "$@"`, "sh",
				os.Args[0], "-test.run=^TestAFaultOnAFullDriveStartsTheProgramAgain$", "-test.timeout=2m")
			cmd.Env = append(os.Environ(), faultDirEnv+"="+dir, faultCaseEnv+"="+name, "GOTRACEBACK=single")
			out, _ := cmd.CombinedOutput()
			if !strings.Contains(string(out), want) {
				t.Errorf("the program has printed:\n%.500s\nwant:\n%s", out, want)
			}
		})
	}
}

// fault stores to a mapped file until that fails, as Badger does.
func fault(t *testing.T, dir, name string) {
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	report := fmt.Sprintf(`[ $$ = %d ] && echo the same process; ulimit -Sn; exec grep SigBlk /proc/self/status`,
		os.Getpid())
	next := Program{Path: "/bin/bash", Args: []string{"bash", "-c", report}, Env: os.Environ()}
	if name == "no binary" {
		next.Path = filepath.Join(dir, "missing")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stop, err := next.ExecOnFullDrive(ctx, dir)
	must(err)
	defer stop()
	f, err := os.Create(filepath.Join(dir, "table"))
	must(err)
	table, err := unix.Mmap(int(f.Fd()), 0, 2*driveBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(err)
	switch name {
	case "after a recovered fault":
		func() {
			defer func() { _ = recover() }()
			defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
			table[0] = 1 // behind the end of the file
		}()
		awaitHandler(true)
	case "told to stop":
		cancel()
		awaitHandler(false)
	}
	if name != "not full" {
		must(f.Truncate(int64(len(table))))
	}
	clear(table)
}

func awaitHandler(ours bool) {
	for ; ; time.Sleep(time.Millisecond) {
		var now sigaction
		setAction(unix.SIGBUS, nil, &now)
		if (now.handler == reflect.ValueOf(handleFault).Pointer()) == ours {
			return
		}
	}
}

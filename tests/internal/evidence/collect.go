package evidence

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

const (
	maxLogBytes = 16 << 20 // of a longer log, the end is kept
	maxLogDepth = 4        // directories between a watched one and a log; deeper ones are a node's data
)

// collect fills the directory out. What is least likely to block comes first.
func collect(out, seed string, dirs []string) error {
	var errs []error
	write := func(name string, text []byte) {
		errs = append(errs, os.WriteFile(filepath.Join(out, name), text, 0o644))
	}
	if seed != "" {
		write("seed.txt", []byte(seed+"\n"))
	}
	write("load.txt", load())
	var own bytes.Buffer
	_ = pprof.Lookup("goroutine").WriteTo(&own, 2) // a Buffer does not fail
	write("test.txt", own.Bytes())

	var resolved []string // as /proc shows them
	for _, dir := range dirs {
		if dir, err := filepath.EvalSymlinks(dir); err == nil { // or the test has removed it
			resolved = append(resolved, dir)
			errs = append(errs, copyLogs(filepath.Join(out, "logs", filepath.Base(dir)), dir))
		}
	}
	for _, daemon := range findDaemons(slices.Concat(dirs, resolved)) {
		write(fmt.Sprintf("dcd-%d.txt", daemon.PID), describe(daemon))
	}
	return errors.Join(errs...)
}

func load() []byte {
	text := fmt.Appendf(nil, "%s, %d processors\n", time.Now().Format(time.RFC3339Nano), runtime.NumCPU())
	for _, name := range []string{"loadavg", "pressure/cpu", "pressure/io", "pressure/memory", "meminfo"} {
		if content, err := os.ReadFile("/proc/" + name); err == nil { // not every kernel measures pressure
			text = fmt.Appendf(text, "\n/proc/%s\n%s", name, content)
		}
	}
	return text
}

// copyLogs goes by the names and types in listings, since even a stat of a mount point can hang.
func copyLogs(out, dir string) error {
	mounts, err := procfs.GetMounts()
	if err != nil {
		return err
	}
	mayHang := map[string]bool{}
	for _, m := range mounts {
		if m.FSType != "tmpfs" && m.MountPoint != dir {
			mayHang[strings.ReplaceAll(m.MountPoint, `\040`, " ")] = true
		}
	}
	var errs []error
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, dir)
		switch {
		case err != nil: // the daemons remove files meanwhile
		case entry.IsDir() && (mayHang[path] || strings.Count(name, "/") > maxLogDepth):
			return fs.SkipDir
		case entry.IsDir() && entry.Name() == "log": // the segments of the Raft log are named *.log too
			return fs.SkipDir
		case entry.Type().IsRegular() && !mayHang[path] && (entry.Name() == "log" || filepath.Ext(name) == ".log"):
			errs = append(errs, copyEnd(filepath.Join(out, name), path))
		}
		return nil
	})
	return errors.Join(errs...)
}

func copyEnd(to, from string) error {
	log, err := os.Open(from)
	if err != nil {
		return err
	}
	defer log.Close()
	_, _ = log.Seek(-maxLogBytes, io.SeekEnd) // it fails for a shorter one
	text, err := io.ReadAll(io.LimitReader(log, maxLogBytes))
	return errors.Join(err, os.MkdirAll(filepath.Dir(to), 0o755), os.WriteFile(to, text, 0o644))
}

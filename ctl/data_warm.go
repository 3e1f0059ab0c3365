package ctl

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const (
	warmReaders = 8 // files at a time
	// After each warmStepBytes the readers wait until no more than that is left to be written to the cache, which
	// drops what comes faster than its disk takes it.
	warmStepBytes = 8 * dc.MiB
	warmReadCost  = 16 * dc.KiB // the least that a read counts towards a step
	warmPoll      = 5 * time.Millisecond
	warmStall     = 30 * time.Second
)

func dataWarmCommand() *Command {
	return &Command{
		Noun: "data", Verb: "warm", Args: "PATH",
		Short: "fill this node's cache with a file or directory",
		Long: "Reads all regular files at or below PATH as the caller, no faster than the cache's drive takes them. " +
			"Later reads on this node then fetch no blocks. Symbolic links below PATH are not followed. Nothing is " +
			"pinned: other reads or a lack of space can evict the blocks. `dcd run --cache` sets the cache's size.\n" +
			"With plain tools: cat FILE > /dev/null; cat /dc/data/.dc/cache",
		Example: "dcctl data warm /dc/data/sets/images",
		Exits:   ", 3 the cache has not kept everything",
		Run:     runDataWarm,
	}
}

// A warmResult is what `dcctl data warm` prints.
type warmResult struct {
	Path         string           `json:"path"`
	Files        int              `json:"files"`
	Bytes        int64            `json:"bytes"`
	FetchedBytes int64            `json:"fetched_bytes"` // by all readers on this node meanwhile
	Complete     bool             `json:"complete"`
	Cache        file.CacheStatus `json:"cache"`
}

// A warmer reads the files of one command.
type warmer struct {
	statusPath string
	totalBytes int64 // known only if there is a terminal for the progress

	mu sync.Mutex // held while the readers wait for the cache
	warmResult
	stepBytes int
	progress  *progressLine
}

func runDataWarm(ctx context.Context, env *Env, _ any, args []string) error {
	if len(args) != 1 {
		return usagef("data warm takes one file or directory")
	}
	w := &warmer{progress: newProgressLine(env)}
	if err := w.find(args[0]); err != nil {
		return err
	}
	before := w.Cache
	if before.LimitBytes == 0 {
		return errors.New("this node's cache is off; give it a size with `dcd run --cache SIZE`")
	}
	err := w.readAll(ctx, lineScreen(env.Stderr) != nil)
	w.progress.clear()
	if err != nil {
		return err
	}
	w.judge(before)
	return w.print(env)
}

// judge compares the cache with its state before the files were read.
func (r *warmResult) judge(before file.CacheStatus) {
	r.FetchedBytes = max(0, r.Cache.MissBytes-before.MissBytes)
	needed := min(r.Bytes, r.FetchedBytes+r.Cache.HitBytes-before.HitBytes) // the rest is stored on this node
	// Hard links and clones are read twice and kept once, so the cache may hold less if it has evicted nothing.
	evicted := r.Cache.Bytes-before.Bytes < r.FetchedBytes
	r.Complete = r.Cache.DroppedBytes <= before.DroppedBytes && (!evicted || needed <= r.Cache.Bytes)
}

// find resolves the path, and reads the status of the cache behind its mount.
func (w *warmer) find(path string) (err error) {
	if w.Path, err = filepath.Abs(path); err == nil {
		w.Path, err = filepath.EvalSymlinks(w.Path)
	}
	if err != nil {
		return err
	}
	for dir := w.Path; dir != "/"; dir = filepath.Dir(dir) {
		w.statusPath = filepath.Join(dir, ".dc", "cache.json")
		if err := w.readStatus(); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR) {
			return err
		}
	}
	return fmt.Errorf("%s is not in /dc/data, or this node runs a release before 0.14", path)
}

func (w *warmer) readStatus() error {
	text, err := os.ReadFile(w.statusPath)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, &w.Cache)
}

func (w *warmer) readAll(ctx context.Context, measure bool) error {
	if measure {
		err := w.walk(ctx, func(_ string, e fs.DirEntry) {
			if info, err := e.Info(); err == nil {
				w.totalBytes += info.Size()
				w.progress.show(0, int(w.totalBytes/dc.MiB), "MiB, listing")
			}
		})
		if err != nil {
			return err
		}
	}
	readers, reading := errgroup.WithContext(ctx)
	readers.SetLimit(warmReaders)
	walkErr := w.walk(reading, func(path string, _ fs.DirEntry) {
		readers.Go(func() error { return unlessRemoved(w.read(reading, path)) })
	})
	if err := readers.Wait(); err != nil {
		return err
	} else if walkErr != nil {
		return walkErr
	}
	return w.awaitCache(ctx, 0)
}

func (w *warmer) walk(ctx context.Context, visit func(string, fs.DirEntry)) error {
	return filepath.WalkDir(w.Path, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return unlessRemoved(err)
		}
		if e.Type().IsRegular() {
			visit(path, e)
		}
		return ctx.Err()
	})
}

func unlessRemoved(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

var warmBuffers = sync.Pool{New: func() any { return new([dc.MiB]byte) }}

// read bypasses the kernel's pages, which may have what the cache has not. It skips holes.
func (w *warmer) read(ctx context.Context, path string) error {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	buf := warmBuffers.Get().(*[dc.MiB]byte)
	defer warmBuffers.Put(buf)
	for off := int64(0); ctx.Err() == nil; {
		n, err := f.ReadAt(buf[:], off)
		if err == nil {
			off, err = f.Seek(off+int64(n), unix.SEEK_DATA)
		}
		ended := errors.Is(err, io.EOF) || errors.Is(err, unix.ENXIO)
		if err == nil || ended {
			err = w.count(ctx, n, ended)
		}
		if err != nil || ended {
			return err
		}
	}
	return ctx.Err()
}

func (w *warmer) count(ctx context.Context, bytes int, fileEnded bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if fileEnded {
		w.Files++
	}
	w.Bytes += int64(bytes)
	w.progress.show(int(w.Bytes/dc.MiB), int(w.totalBytes/dc.MiB), "MiB")
	w.stepBytes += max(bytes, warmReadCost)
	if w.stepBytes < warmStepBytes {
		return nil
	}
	w.stepBytes = 0
	return w.awaitCache(ctx, warmStepBytes)
}

// awaitCache waits until all but so many of the bytes that are pending now have been written. Other readers may add
// more meanwhile.
func (w *warmer) awaitCache(ctx context.Context, leftBytes int64) error {
	err := w.readStatus()
	goal := w.Cache.MissBytes - leftBytes
	for began := time.Now(); err == nil; err = w.readStatus() {
		switch {
		case w.Cache.PendingBytes <= leftBytes || w.Cache.MissBytes-w.Cache.PendingBytes >= goal:
			return nil
		case time.Since(began) > warmStall:
			return errors.New("the cache takes no data: its disk hangs, or it is still being counted after a start")
		case !retry.Sleep(ctx, warmPoll):
			return ctx.Err()
		}
	}
	return err
}

func (r *warmResult) print(env *Env) (err error) {
	if env.JSON {
		err = json.NewEncoder(env.Stdout).Encode(r)
	} else {
		_, err = fmt.Fprintf(env.Stdout, "files: %d, read: %s, fetched: %s; the cache holds %s of %s\n", r.Files,
			sizeText(float64(r.Bytes)), sizeText(float64(r.FetchedBytes)),
			sizeText(float64(r.Cache.Bytes)), sizeText(float64(r.Cache.LimitBytes)))
	}
	if err != nil || r.Complete {
		return err
	}
	fmt.Fprintln(env.Stderr, "dcctl: the cache has not kept everything; raise `dcd run --cache`, or free disk space")
	return exitError(3)
}

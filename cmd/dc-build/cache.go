package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/moby/buildkit/client"
	"github.com/moby/buildkit/util/imageutil"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/buildjob"
)

const (
	stateDir = buildjob.Cache + "/buildkit"
	// inUseFile exists from the start of a build until its files are synced. Nothing else syncs them, so after a
	// crash a layer could lack data. The journal keeps the order of this file and of those that are made after it.
	inUseFile = buildjob.Cache + "/buildkit-in-use"
	// executorDir has the environment of each running step, and so its secrets. It is a tmpfs.
	executorDir = stateDir + "/runc-" + snapshotter + "/executor"
)

// buildahFiles are what release 0.15 keeps on the disk.
var buildahFiles = []string{"storage", "mounts", "cache", "in-use"}

// openCache marks the disk as in use.
func openCache() error {
	for _, name := range buildahFiles {
		if err := os.RemoveAll(filepath.Join(buildjob.Cache, name)); err != nil {
			return err
		}
	}
	if _, err := os.Stat(inUseFile); err == nil {
		fmt.Fprintln(os.Stderr, "dcctl: emptying the cache, because your last build was killed")
		return emptyCache()
	}
	return os.WriteFile(inUseFile, nil, 0o600)
}

// emptyCache keeps inUseFile, since it may be interrupted.
func emptyCache() error {
	_ = unix.Unmount(executorDir, unix.MNT_DETACH) // if it is mounted
	return os.RemoveAll(stateDir)
}

// closeCache ends the engine. It empties a cache that it cannot trim, as when the disk is too full for that.
func closeCache(e *engine, job *buildjob.Job) error {
	err := e.trim(job.CacheBytes)
	if err == nil && job.NoCache {
		err = e.keyStore.forgetReplaced()
	}
	_ = unix.Kill(-1, unix.SIGKILL) // what an interrupted step has left
	if errors.Join(err, e.close()) != nil || excessBytes(job.CacheBytes) > 0 {
		if err := emptyCache(); err != nil {
			return err
		}
	}
	f, err := os.Open(inUseFile)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := unix.Syncfs(int(f.Fd())); err != nil {
		return fmt.Errorf("sync the cache: %w", err)
	}
	return os.Remove(inUseFile)
}

// trim removes the copy of the context, and then the least used records until the cache keeps to its bound.
func (e *engine) trim(boundBytes int64) error {
	ctx := context.Background() // the task's time limit applies
	imageutil.CancelCacheLeases()
	contexts := client.PruneInfo{All: true, Filter: []string{"type==" + string(client.UsageRecordTypeLocalSource)}}
	if err := e.awaitRelease(ctx); err != nil {
		return err
	}
	if err := e.worker.Prune(ctx, nil, contexts); err != nil {
		return err
	}
	for before := -1; excessBytes(boundBytes) > 0; {
		records, err := e.worker.DiskUsage(ctx, client.DiskUsageInfo{})
		if err != nil || len(records) == before {
			return err
		}
		before = len(records)
		var totalBytes int64
		for _, r := range records {
			totalBytes += r.Size
		}
		// BuildKit takes 0 for all records.
		keep := client.PruneInfo{All: true, MaxUsedSpace: max(totalBytes-excessBytes(boundBytes), 0)}
		if err := e.worker.Prune(ctx, nil, keep); err != nil {
			return err
		}
	}
	return e.keys.ReleaseUnreferenced(ctx)
}

// excessBytes is how much must be removed. It is a part of what is used if the disk is short of inodes.
func excessBytes(boundBytes int64) int64 {
	var st unix.Statfs_t
	if unix.Statfs(buildjob.Cache, &st) != nil {
		return boundBytes
	}
	usedBytes := int64(st.Blocks-st.Bfree) * st.Bsize
	if st.Ffree < st.Files/2 {
		return max(usedBytes-boundBytes, usedBytes/4)
	}
	return usedBytes - boundBytes
}

package build

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// CacheTarget is where the task has the disk with its user's cache. Buildah keeps the digests of compressed layers
// there whatever it is told, and needs those to skip the layers that the store has.
const CacheTarget = "/var/lib/containers"

const (
	storageDir = CacheTarget + "/storage"
	mountsDir  = CacheTarget + "/mounts" // of RUN --mount=type=cache
	// inUseFile exists from the start of a build until its files are synced. Buildah does not sync layers, so after a
	// crash a cached one could lack data. The journal keeps the order of this file and of those that are made after it.
	inUseFile = CacheTarget + "/in-use"
	// containersDir is where Buildah copies the secrets of a step, so it is a tmpfs.
	containersDir = storageDir + "/overlay-containers"
)

// openCache makes the mounts of a build.
func openCache() error {
	if _, err := os.Stat(inUseFile); err == nil {
		fmt.Fprintln(os.Stderr, "dcctl: emptying the cache, because your last build was killed")
		if err := emptyCache(); err != nil {
			return err
		}
	}
	err := errors.Join(os.WriteFile(inUseFile, nil, 0o600), os.MkdirAll(mountsDir, 0o700), os.Mkdir(tempDir, 0o700))
	for _, name := range []string{"buildah-cache", "buildah-cache-0"} { // it depends on the release
		err = errors.Join(err, os.Symlink(mountsDir, filepath.Join(tempDir, name)))
	}
	mount := func(kind, dir string) {
		if err = errors.Join(err, os.MkdirAll(dir, 0o700)); err == nil {
			err = os.NewSyscallError("mount "+dir, unix.Mount(kind, dir, kind, unix.MS_NOSUID|unix.MS_NODEV, ""))
		}
	}
	mount("proc", "/proc")
	mount("tmpfs", memoryDir)
	mount("tmpfs", containersDir)
	return errors.Join(err, putNewestFirst(storageDir+"/overlay-images/images.json"))
}

// putNewestFirst sorts Buildah's list of images. It takes the first that matches a step, and would otherwise go back to
// the layers that --no-cache has replaced.
func putNewestFirst(list string) error {
	var images []map[string]json.RawMessage
	if text, _ := os.ReadFile(list); json.Unmarshal(text, &images) != nil {
		return nil // there is none yet, or Buildah reports it
	}
	created := func(image map[string]json.RawMessage) (t time.Time) {
		_ = t.UnmarshalJSON(image["created"]) // one without a time comes last
		return t
	}
	slices.SortStableFunc(images, func(a, b map[string]json.RawMessage) int { return created(b).Compare(created(a)) })
	text, _ := json.Marshal(images) // it was JSON
	if err := os.WriteFile(list+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(list+".new", list)
}

// emptyCache keeps inUseFile, since it may be interrupted.
func emptyCache() error {
	for _, dir := range []string{containersDir, storageDir + "/overlay"} {
		_ = unix.Unmount(dir, unix.MNT_DETACH) // if it is mounted
	}
	return errors.Join(os.RemoveAll(storageDir), os.RemoveAll(mountsDir), os.RemoveAll(CacheTarget+"/cache"))
}

// closeCache removes what an interrupted step has left, and the oldest images of a cache that exceeds its bound.
func closeCache(boundBytes int64) error {
	ctx := context.Background() // the task's time limit applies
	var err error
	if list, _ := os.ReadFile(containersDir + "/containers.json"); len(list) > len("[]") {
		err = buildah(ctx, "rm", "--all").Run()
	}
	if err == nil && exceeds(boundBytes) {
		var ids []byte
		ids, err = buildah(ctx, "images", "--quiet", "--no-trunc").Output()
		for _, id := range slices.Backward(strings.Fields(string(ids))) {
			remove := buildah(ctx, "rmi", "--force", strings.TrimPrefix(id, "sha256:"))
			remove.Stderr = nil // it refuses the base of a newer image
			if _ = remove.Run(); !exceeds(boundBytes) {
				break
			}
		}
	}
	if err != nil || exceeds(boundBytes) {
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

func exceeds(boundBytes int64) bool {
	var st unix.Statfs_t
	if unix.Statfs(CacheTarget, &st) != nil {
		return true
	}
	return int64(st.Blocks-st.Bfree)*st.Bsize > boundBytes || st.Ffree < st.Files/2
}

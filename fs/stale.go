package fs

import "missingos/fs/internal/mounts"

// RemoveStale unmounts the tree at path if its daemon is gone. It leaves anything else that is mounted there.
func RemoveStale(path string) error {
	path, err := resolve(path)
	if err != nil {
		return err
	}
	at, ok, err := mounts.At(path)
	if err != nil || !ok || !at.Ours() || alive(path, probeTimeout) {
		return err
	}
	return mounts.Unmount(path, true)
}

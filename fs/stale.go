package fs

// RemoveStale unmounts the tree at path if its daemon is gone. It leaves anything else that is mounted there.
func RemoveStale(path string) error {
	path, err := resolve(path)
	if err != nil {
		return err
	}
	at, ok, err := mountAt(path)
	if err != nil || !ok || at.fstype != "fuse."+typeName || alive(path) {
		return err
	}
	return unmount(path, true)
}

package node

import "missingos/fs"

// RemoveStaleMount removes the mount that a killed daemon of dir has left. mount is Config.Mount. The mount of a
// running daemon stays.
func RemoveStaleMount(dir, mount string) error {
	cfg := Config{Dir: dir, Mount: mount}
	if err := cfg.fill(); err != nil {
		return err
	}
	return fs.RemoveStale(cfg.Mount)
}

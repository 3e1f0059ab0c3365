package node

import (
	"missingos/fs"
	"missingos/fs/keeper"
)

// RemoveStaleMount removes the mount that a killed daemon of dir has left. mount is Config.Mount. The mount of a
// running daemon stays, and so does one that a keeper holds for the next.
func RemoveStaleMount(dir, mount string) error {
	cfg := Config{Dir: dir, Mount: mount}
	if err := cfg.fill(); err != nil {
		return err
	}
	if keeper.Runs(cfg.Dir) {
		return nil
	}
	return fs.RemoveStale(cfg.Mount)
}

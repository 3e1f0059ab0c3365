package node

import (
	"missingos/fs"
	"missingos/fs/keeper"
	"missingos/srv/dc"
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

// EndKeptMount removes the mount that a keeper holds for the next daemon of dir. Without force it removes only that of
// a daemon that has crashed, and only if nothing uses it. It does nothing while a daemon runs.
func EndKeptMount(dir string, force bool) error {
	if !keeper.Runs(dir) {
		return nil
	}
	lock, err := lockDir(dir)
	if err != nil && dc.KindOf(err) == dc.Busy {
		return nil
	} else if err != nil {
		return err
	}
	defer lock.Close()
	earlier, err := keeper.Find(dir)
	switch {
	case earlier == nil:
		return err
	case force || earlier.UnmountIfAbandoned():
		earlier.Quit()
		return nil
	}
	return earlier.Close()
}

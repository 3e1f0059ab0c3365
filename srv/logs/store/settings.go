package store

import (
	"cmp"
	"os"
	"path/filepath"

	"missingos/srv/dc/fsync"
)

const settingsName = "settings"

// LoadSettings returns what SaveSettings has stored in a store's directory, or nil if that is missing or damaged.
func LoadSettings(dir string) []byte {
	content, _ := os.ReadFile(filepath.Join(dir, settingsName))
	payload, _, _ := cutFrame(content)
	return payload
}

// SaveSettings replaces the settings atomically and durably. Calls must not overlap.
func SaveSettings(dir string, settings []byte) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	path := filepath.Join(dir, settingsName)
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(appendFrame(nil, settings))
	if err = cmp.Or(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	return fsync.Path(dir)
}

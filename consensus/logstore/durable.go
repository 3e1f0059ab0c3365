package logstore

import "missingos/srv/dc/fsync"

// WriteFile is [fsync.WriteFile] under its released name.
func WriteFile(path string, data []byte) error { return fsync.WriteFile(path, data) }

// SyncDir is [fsync.Path] under its released name.
func SyncDir(dir string) error { return fsync.Path(dir) }

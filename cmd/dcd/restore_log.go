package main

import (
	"fmt"
	"io"

	"missingos/srv/backup"
	"missingos/srv/dc"
	"missingos/srv/node"
)

// keepLog keeps the old lines of a backup that lacks the log's settings, and says so.
func keepLog(w io.Writer, dir *node.Restoring, b *backup.Backup) error {
	made, known := dc.ParseVersion(b.Version)
	if first, _ := dc.ParseVersion("0.16.0"); !known || !made.Before(first) {
		return nil
	}
	fmt.Fprintf(w, "warning: a backup of version %s lacks the settings of /dc/log/.dc/ctl; "+
		"old lines are kept until you write retention-bytes and then retention there\n", b.Version)
	return dir.KeepAllLogLines()
}

package main

import (
	"mime"
	"path/filepath"
	"time"

	"github.com/landlock-lsm/go-landlock/landlock"
	"golang.org/x/sys/unix"

	"missingos/srv/s3state"
)

// keptCapabilities let a thread take a user's ids, and be root for the files of /dc.
const keptCapabilities = 1<<unix.CAP_SETUID | 1<<unix.CAP_SETGID |
	1<<unix.CAP_CHOWN | 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER

// firstFreePort is the lowest that needs no capability by default.
const firstFreePort = 1024

// confine keeps the process from opening any file but those of /dc that it needs, from running programs, and from
// making connections or listening on another port, as far as the kernel's Landlock can.
func confine(mount string, port uint16) error {
	// These read files of the host at their first use.
	mime.TypeByExtension(".txt")
	_, _ = time.Now().Zone()
	return landlock.V9.BestEffort().Restrict(
		landlock.BindTCP(port),
		landlock.RWDirs(filepath.Join(mount, "data")).WithRefer(),
		landlock.RODirs(filepath.Join(mount, "auth/users")),
		landlock.RWFiles(filepath.Join(mount, s3state.SealFile)).IgnoreIfMissing(),
		landlock.RWFiles(filepath.Join(mount, s3state.AuditFile)).IgnoreIfMissing(),
	)
}

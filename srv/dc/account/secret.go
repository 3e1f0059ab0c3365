package account

import "time"

// A Secret describes a file of /dc/auth/secrets, without its value.
type Secret struct {
	Name    string
	UID     uint32
	Changed time.Time
	Empty   bool // it was made, and nothing was written
	Lost    bool // it was restored from a backup that lacks its key
}

package s3state

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"missingos/srv/dc/keydir"
)

// Paths below the mount.
const (
	Buckets = "data/s3"
	// PublicAuthority is the copy of the authority's certificate that all users can read.
	PublicAuthority = "data/s3/.ca.pem"
	// Dir holds the state. It is closed to workers.
	Dir = "data/.dc-s3"
	// KeyFiles has a file for each key, named by its id.
	KeyFiles = Dir + "/" + keysDir
)

// Directories of the state.
const (
	Locks   = "locks"
	Uploads = "uploads"
	keysDir = "keys"
)

// A State is the endpoint's files as one mount shows them.
type State struct{ Mount string }

// Path gives the path of a file of the state.
func (s State) Path(names ...string) string {
	return s.dir().Path(names...)
}

// Create makes the directories that are missing.
func (s State) Create() error {
	if err := s.dir().Create(keysDir, Locks, Uploads); err != nil {
		return err
	}
	buckets := filepath.Join(s.Mount, Buckets)
	err := os.Mkdir(buckets, 0o755)
	if errors.Is(err, fs.ErrExist) {
		_, err = keydir.OwnDirectory(buckets) // its owner could replace any bucket, and the certificate
	} else if err == nil {
		err = os.Chmod(buckets, 0o777|fs.ModeSticky)
	}
	return err
}

func (s State) dir() keydir.Dir { return keydir.Dir{Mount: s.Mount, Name: Dir} }

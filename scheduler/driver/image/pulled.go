package image

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"path"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"

	"missingos/srv/dc/imagestore"
)

// isPinned tells whether a reference is a digest in a user's store. The store's index is not read then: it changes with
// every pull, and an image stays for as long as a job has pinned it.
func isPinned(dir, reference string) bool {
	return path.Dir(dir) == imagestore.Root && digest.Digest(reference).Validate() == nil
}

// pinnedFingerprint reads the manifest each time, so that the node's copy goes only to those who may read the store.
func pinnedFingerprint(from fs.FS, dir, reference string, uid uint32) (string, error) {
	if err := readBlob(from, dir, oci.Descriptor{Digest: digest.Digest(reference)}, &struct{}{}); err != nil {
		return "", pullAgain(err, reference)
	}
	sum := sha256.Sum256(fmt.Appendln(nil, format, uid, dir, reference))
	return fmt.Sprintf("%x", sum[:16]), nil
}

func choosePinned(from fs.FS, dir, reference string) (*choice, error) {
	s := &search{from: from, dir: dir}
	chosen, err := s.result(s.first([]oci.Descriptor{{Digest: digest.Digest(reference)}}, 0))
	if s.broken != nil {
		err = pullAgain(err, reference)
	}
	return chosen, err
}

func pullAgain(err error, reference string) error {
	return fmt.Errorf("%w; if it is missing, run dcctl image pull NAME@%s", err, reference)
}

// Package imagestore names the images that were pulled from registries, and says where they are kept.
//
// Each user has a store, an OCI layout in /dc/data that only they can read. Every entry of its index has a full
// reference as its name. The package does no I/O: dcctl fills the stores, and the daemon reads them.
package imagestore

import (
	_ "crypto/sha256" // package digest accepts only the algorithms that are linked
	_ "crypto/sha512"
	"fmt"
	"strings"

	"github.com/distribution/reference"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// Paths below /dc/data.
const (
	Root       = ".images"        // holds the stores, and belongs to root
	MirrorFile = Root + "/mirror" // the URL of a registry that is asked before Docker Hub
)

// Dir returns the store of a user, below /dc/data.
func Dir(uid uint32) string { return fmt.Sprint(Root, "/", uid) }

// A Ref names an image in a registry. It has a tag, a digest or both; with both, the digest decides.
type Ref struct {
	Name   string // the registry's host and the repository, as in docker.io/library/postgres
	Tag    string
	Digest digest.Digest
}

// Parse reads a reference as Docker does.
func Parse(text string) (Ref, error) {
	named, err := reference.ParseNormalizedNamed(text)
	if err != nil {
		return Ref{}, fmt.Errorf("%.200q is not an image reference such as postgres:17: %.200v", text, err)
	}
	r := Ref{Name: named.Name()}
	if tagged, ok := reference.TagNameOnly(named).(reference.Tagged); ok {
		r.Tag = tagged.Tag()
	}
	if digested, ok := named.(reference.Digested); ok {
		r.Digest = digested.Digest()
	}
	return r, nil
}

func (r Ref) String() string {
	text := r.Name
	if r.Tag != "" {
		text += ":" + r.Tag
	}
	if r.Digest != "" {
		text += "@" + r.Digest.String()
	}
	return text
}

// Host is the registry's host, with its port.
func (r Ref) Host() string {
	host, _, _ := strings.Cut(r.Name, "/")
	return host
}

// Of returns the name of an entry of a store's index, with the entry's digest.
func Of(entry oci.Descriptor) Ref {
	r, _ := Parse(entry.Annotations[oci.AnnotationRefName]) // an entry without a name matches nothing
	r.Digest = entry.Digest
	return r
}

// Matches tells whether r names an entry of a store's index.
func (r Ref) Matches(entry oci.Descriptor) bool {
	is := Of(entry)
	if is.Name != r.Name || is.Digest.Validate() != nil {
		return false
	}
	return is.Digest == r.Digest || r.Digest == "" && is.Tag == r.Tag
}

// Pin returns r with the digest that it has in a store's index, or false if it is not there.
func (r Ref) Pin(index *oci.Index) (Ref, bool) {
	for _, entry := range index.Manifests {
		if r.Matches(entry) {
			r.Digest = entry.Digest
			return r, true
		}
	}
	return r, false
}

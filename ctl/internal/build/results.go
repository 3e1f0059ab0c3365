package build

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"hash"
	"maps"
	"os"
	"slices"

	"github.com/opencontainers/go-digest"

	"missingos/srv/dc/lazyregexp"
)

// maxResults are kept for each user. A build whose result has been dropped asks BuildKit again.
const maxResults = 256

// mayDownload matches ADD, for which BuildKit's cache also depends on the content of a URL.
var mayDownload = lazyregexp.New(`(?im)^\s*(?:onbuild\s+)?add\b`)

// A Result is a build that has succeeded. One with the same inputs and base images would find every step in the cache,
// and so needs no task.
type Result struct {
	Inputs string                   // a digest of the request and the context, with the times of its files
	Bases  map[string]digest.Digest // by reference
	Built  digest.Digest

	ByBuildah bool `json:"-"` // a node with release 0.15 has built it
	reusable  bool // only such a result is kept
}

// Results is the path of a user's latest results. One that is missing or damaged only costs time.
type Results string

func (file Results) read() (all []Result) {
	text, _ := os.ReadFile(string(file))
	if json.Unmarshal(text, &all) != nil {
		return nil
	}
	return all
}

// Find returns nil unless the request has been built before. The caller must compare the base images.
func (file Results) Find(ctx context.Context, r *Request) *Result {
	all := file.read()
	if len(all) == 0 || r.NoCache || mayDownload.MatchString(string(r.Dockerfile)) {
		return nil
	}
	inputs := r.newInputs()
	if r.context.pack(ctx, inputs) != nil { // the build reports it
		return nil
	}
	sum := fmt.Sprintf("%x", inputs.Sum(nil))
	if at := slices.IndexFunc(all, func(e Result) bool { return e.Inputs == sum }); at >= 0 {
		return &all[at]
	}
	return nil
}

// Add needs the lock of the user's builds.
func (file Results) Add(result *Result) {
	if !result.reusable {
		return
	}
	all := slices.DeleteFunc(file.read(), func(e Result) bool { return e.Inputs == result.Inputs })
	text, _ := json.Marshal(append(all[max(0, len(all)-maxResults+1):], *result)) // it has only text
	if os.WriteFile(string(file), text, 0o600) != nil {
		_ = os.Remove(string(file)) // it may have the result that --no-cache has replaced
	}
}

// newInputs returns a hash to which the context is still to be written. As in Docker, the values of secrets do not
// count.
func (r *Request) newInputs() hash.Hash {
	sum := sha256.New()
	fmt.Fprintf(sum, "%s %q %q %q %q %q %q %q\n", builder, r.Args, r.Labels, r.Hosts, r.Target, r.arch, r.Dockerfile,
		slices.Sorted(maps.Keys(r.Secrets)))
	return sum
}

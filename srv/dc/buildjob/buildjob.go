// Package buildjob is what dcctl tells dc-build, the program that runs BuildKit in the task of a build
// (docs/design/images.md#builds). Both are of the same release. It builds nothing itself.
//
// dc-build reads one [Job] as JSON, and stops the build when its input ends. It prints the build's output to standard
// error. Its standard output is a [Result] as JSON, or with any other status than 0 the error.
package buildjob

import "github.com/opencontainers/go-digest"

// Paths in the task.
const (
	Program  = "/run/dc/dc-build"
	Runc     = "/run/dc/runc"
	Crun     = "/run/dc/crun"        // on a node without runc
	Cache    = "/var/lib/containers" // the disk with the user's cache
	Context  = "/tmp/context"
	Registry = "/tmp/registry" // a socket; the host of an image's name is the first part of its repository
)

// TrialFlag makes dc-build try a small build in a task that has no dcctl, and print what has failed.
const TrialFlag = "--trial"

// HostPrograms are the directories of the host that the container of a trial has in place of an image's.
var HostPrograms = []string{"/bin", "/lib", "/lib64", "/usr"}

// Output is the name under which an image is pushed to the [Registry].
const Output = "built.invalid/image"

// A Job is one build.
type Job struct {
	Args, Labels []string // NAME=VALUE
	Hosts        []string // NAME:ADDRESS
	Target       string
	NoCache      bool
	Dockerfile   []byte
	Secrets      map[string][]byte
	CacheBytes   int64
	Serial       bool // run one step at a time
}

// A Result is a build that has succeeded.
type Result struct {
	Built     digest.Digest
	Downloads bool // it has used a URL, whose content may change
}

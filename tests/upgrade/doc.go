// Package upgrade takes three real daemons from the last release to today's code, back, and forward again, while all
// five stores are written to and a task runs. Nothing that was acknowledged may be lost.
//
// It has the build tag long (`make test-long`), because it builds the release from git history. The binaries are kept
// in the user's cache directory. DC_RELEASE_BIN names a directory that has them already. Without either, as in an
// archive or a shallow clone, the tests are skipped.
package upgrade

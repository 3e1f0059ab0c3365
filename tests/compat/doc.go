// Package compat checks that what a release stored opens whole in today's code.
//
// testdata/RELEASE/node.tar.gz is the data directory of a one-node cluster, written by the binaries of that release.
// They ran write.sh, stopped cleanly, started again, ran write-more.sh and were killed with SIGKILL. So the directory
// has state on disk, and entries that are only in the log. The scripts of a release begin with those of the one before.
//
// The release then opened a copy and ran three more scripts: read.sh prints everything, continue.sh writes to each
// tree, and after another SIGKILL reread.sh prints the result. Their output is in the .out files. The test does the
// same with today's code and must get the same output. Last it advances the clock and runs later.sh, which checks that
// stored deadlines take effect.
//
// backup.tar.gz has a backup that the release made of that directory, and the key that was made up to encrypt it. The
// test restores it, and restored.sh must print what it did after the release's own restore.
//
// testdata/RELEASE/cluster has what one node cannot store, such as coded blocks and groups of five replicas. It is the
// same kind of recording, with an archive for each of five nodes. Three of them run for read.sh, and all for
// continue.sh.
//
// The test does not depend on the date, because the node's clock is set to the time of the recording and an expired
// certificate is replaced. It needs root, because the files have several owners.
//
// `make compat-fixture` builds the release from git and records again. That is needed only when a script changes.
// Never edit an .out file: it is what users of the release saw.
//
// testdata/restart-RELEASE.json has a value of each type that a daemon leaves to its successor, or exchanges with a
// keeper or a shim. Today's types must decode them without loss. restart-next.json has the types of no release yet.
//
// testdata/api-RELEASE.gz is the exported Go API of a release, which `make lint` checks with tests/tools/apicheck.
package compat

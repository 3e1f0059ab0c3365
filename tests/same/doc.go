// Package same tests that a cluster is the same after a restore, a recovery, the replacement of every node, and an
// upgrade. It needs root.
//
// testdata/setup.sh uses every feature and changes every setting. A picture of a cluster is a set of facts, each with a
// source, a field and a value: all of /dc, the JSON of each command that lists something, what three users may read and
// write, and what clients get from the endpoints. Two pictures may differ only as the table of docs/after-a-restore.md
// says, and in the facts of testdata/running.txt, which change in a running cluster.
//
// A new feature joins testdata/setup.sh. A failed test leaves both pictures in its directory, and the flag
// -settle-timeout makes it fail sooner.
package same

// Package upgrade takes three real daemons from the last release to today's code, back, and forward again, while all
// five stores are written to and a task runs. Nothing that was acknowledged may be lost. Open files, locks, a
// mounted disk, logins and PostgreSQL under pgbench must not notice the restarts.
//
// The release is built from git history, unless DC_RELEASE_BIN names a directory that has its binaries. Without either,
// as in an archive or a shallow clone, the tests are skipped; in CI they fail. Both versions have their real timeouts.
package upgrade

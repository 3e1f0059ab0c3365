// Package sim tests datafs without a kernel: three nodes run in one process and in virtual time, over the real client
// and service (docs/testing.md#simulation-of-files). It has only tests.
//
// A seed chooses a plan (plan_test.go). Processes (process_test.go) make system calls on one file through a model of
// Linux (kernel_test.go, pages_test.go), or a holder uses a disk's image (disk_test.go), while the network has faults
// (network_test.go). The calls are recorded (history_test.go) and then checked (model_test.go, causes_test.go).
// In quiet_test.go, programs that read file after file use it between the changes.
//
// In long_test.go, processes change and look at old files by their names (names_test.go), of which the kernel has long
// entries. Daemons are paused and killed beside a notifier (notifier_test.go), and the policy changes.
//
// Other seeds have processes (user_test.go) share a database as LMDB and SQLite do (lmdb_test.go, sqlite_test.go),
// while daemons also restart (daemon_test.go). What they see is checked as they run (database_test.go).
package sim

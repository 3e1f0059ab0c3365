// Package script runs shell sessions on the mounts of real clusters: dcd processes on this machine, started by
// `dcctl local up` and used with nothing but a shell, as users do. It also runs the shell blocks of the manual and the
// guides.
//
// # Scripts
//
// Every script has its own daemons, so it may kill nodes, change any setting and rely on .dc/errors.
//
//   - testdata/trees: three nodes, no faults. Only these run with -short.
//   - testdata/faults: three nodes that are killed, paused, damaged or drained.
//   - testdata/clusters: no nodes. The sessions start what they need, in directories whose names begin with $DC_DIR.
//   - testdata/lib: shell functions that several scripts read (`. s3.sh`), and the source of small programs.
//
// A script must stop the daemons that it starts itself. They must log to a file named log or *.log, below $HOME or a
// directory whose name begins with $DC_DIR. The shell pauses after each step, and the first that fails has those logs
// and the daemons' goroutines kept (tests/internal/evidence).
//
// Besides the commands of testscript, a script has these:
//
//	need PROGRAM...  skips the script if a program or an absolute path is missing, or fails it in CI; dc-s3,
//	                 dc-build, dc-ingress, dc-ssh, grpcecho and the lockers are built
//	fast             uses programs whose timeouts are half as long (binaries.Fast)
//	disk             keeps the nodes out of CI's tmpfs, where the local files of a task would count as its memory
//	takes DURATION   says roughly how long a slow script takes; the slowest start first
//	session FILE     plays a session; the first one starts the cluster, so the other commands come before it
//
// The conditions are [root], [ptrace], [long] for DC_LONG, and [sandbox], [images] and [limits] for what tasks can have
// on this machine. Use need instead of [exec:PROGRAM], which would hide a missing program in CI.
//
// Use fast for a script that mostly waits for elections and leases. Do not use it if a task must outlive a restart of
// its daemon, or a call must succeed at the first attempt under heavy load. These scripts of testdata/faults keep the
// real values of the main timeouts under test: leader and kill-node (elections), pause (sessions and locks), jobs (the
// lease of tasks), quorum (operations) and short-pause.
//
// # Sessions
//
// A session is written as one would see it in a terminal:
//
//	session two-nodes
//	-- two-nodes --
//	$ echo 42 > $DC1/kv/$T/x
//	$ cat $DC2/kv/$T/x
//	42
//	$ cat $DC2/kv/$T/y
//	~ cat: .*: No such file or directory
//	[1]
//
// A line that begins with `$ ` is typed into one bash that lives as long as the session, and so are the lines `> ` that
// continue it. The lines after it are all that it prints, on both streams: literally, as a regular expression after
// `~ `, or `...` for any lines. `[n]` is its exit status if that is not 0.
//
// DC1, DC2 and DC3 are the mounts, $T is a name that no other session uses, and dcctl finds the cluster by itself.
// $DOCS is the directory of the manual. These functions are defined:
//
//	eventually COMMAND    repeats a command until it succeeds, for up to $PATIENCE seconds (180)
//	sleep_scaled SECONDS  waits for a timeout of the daemons, half as long in a fast script
//	xattr NAME FILE       prints an attribute
//	abort_mounts NODE...  fails the calls on the mounts of killed nodes, which would wait for 30 s
//	worker NAME           joins a worker
//	mkimage NAME LAYOUT   builds an image: base, postgres, redis or nginx (tests/internal/images)
//
// # Running
//
// At most six tests have a cluster at once, or DC_SCRIPT_CLUSTERS; the others wait, and go test counts that wait in
// their times. With -v, each step that takes 5 s or more is logged. DC_LONG=1 runs every script with the real timeouts.
// The test of the web page needs Chromium and the build tag long. To run one script:
//
//	go test ./tests/script -run TestFaults/quorum$
package script

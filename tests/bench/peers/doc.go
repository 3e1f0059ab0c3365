// Peers runs one load on three real dcd and on three etcd or NATS servers, in turns in one run on one disk, and prints the ratios. It is a module of its own,
// because their clients are nothing the project needs.
//
//	make bench-peers                             # about a quarter of an hour; etcd must be installed (apt-get install etcd-server)
//	make bench-peers BENCHFLAGS='-only put,get -time 2s -rounds 5'
//
// What is compared, and how:
//
//   - Both clusters run all the time; a measurement alternates between them, round by round, and the ratio is that of the medians. What else the
//     machine does meets both.
//   - Both fsync every write before it is acknowledged. etcd has its data directories beside those of dcd.
//   - mount: what users get. Each operation opens, reads, writes or locks, and closes a file on one of the three
//     mounts (mount.go). Three null FUSE servers, of which the kernel caches only directories, get the same calls.
//   - In the other sections both are spoken to by their Go client from this process, straight to the leader: dcd with mutual TLS, as it always does, etcd without.
//   - put: a value of 128 bytes into a file (key) of each caller's own. get: linearizable. lock: etcd's concurrency recipe, a key with the session's
//     lease and its deletion; dcd's Acquire and Release.
//   - watch: from just before a put is sent until a watcher of the directory (prefix) has its event, one put at a time.
//   - cpu: user and system time of the three servers per put. gap: the longest time between two acknowledged puts of one writer around kill -9 of the
//     leader. memory: growth of the servers' anonymous memory while keys are made, by keys.
//   - topics: one partition beside a JetStream stream with three replicas, with `sync_interval: always` and with its lazy default; each by its Go client
//     at the leader, ours also through a mount. Messages do not compress. Several at once are one call of ours, and as many asynchronous publishes of theirs. Our
//     deliveries and acknowledgements are each on two disks before they count. The ratios are of our client.
//   - kafka: the same loads through Kafka's protocol without TLS, by franz-go with idempotence, beside the mount.
//   - etcd-protocol: put, get, lock and watch with etcd's client on both sides.
//   - topics-floor: what batches and a lone message cost on this machine without any program (topics_floor.go).
//   - disks: files on a volume that is a disk, beside a directory and the local disk, and the failover of PostgreSQL.
//   - shared-snapshot: small files in a snapshot of a disk and in a directory, read by a member and by a worker.
//   - databases: pgbench, SQLite and synced writes of 4 KiB on a member, a worker and GlusterFS, beside the disk.
//   - files: /dc/data beside the disk, a null FUSE server whose answers the kernel keeps for a minute, GlusterFS with replica 3 and, if weed is in PATH,
//     SeaweedFS with three copies (files.sh). Each cluster is mounted twice. The loads are in files_loads.go.
//     /dc/data runs without and with write-back, and both have a ratio to each of the others.
//     An ordinary user runs them, like those of warm and the loads of speed that use small files.
//     The load tree (files_tree.go) uses a source tree that nobody changes, on the second mount and after a pause.
//   - warm: reads of files that were read just before, on the mount, with write-back and in a task (warm_loads.go).
//   - speed: the cost of single calls (speed_calls.go), synced writes, many creators and datasets, also beside an
//     earlier release (-baseline). get-from-go reads rows in a task with `poll: false` (speed_task.go); first-change
//     and walk-memory are in speed_quiet.go.
//   - jobs: empty tasks and jobs beside Slurm and Nomad, and with -baseline beside an earlier release (jobs.sh). Their
//     processor time is that of the whole machine, so it includes the idle clusters.
package main

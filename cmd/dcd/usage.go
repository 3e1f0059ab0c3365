package main

const usage = `dcd makes this machine a node of a Missing OS cluster.

usage:
  dcd init [flags]              create a new cluster with this machine as its first node
  dcd join --token T [flags]    add this machine to a cluster; "dcctl node token" creates the token
  dcd run [flags]               run the node and mount /dc
  dcd accept-rollback [--dir D] let the replicas of a stopped node vote although it was started from an old copy;
                                only for groups that have lost their majority, because writes may be lost
  dcd restore --from DEST       create a new cluster with the content of a backup; see "dcd restore --help"
  dcd recover [flags]           make a cluster out of the survivors of a lost majority; see "dcd recover --help"
  dcd reset-admin [flags]       make an administrator after all their keys are lost; see "dcd reset-admin --help"
  dcd cleanup [--dir D]         remove a killed daemon's mount, unless programs wait on it for the next daemon; the
                                systemd unit runs it after every stop, and it then also prepares the tasks' cgroups for
                                the next daemon, unless --keep-limits is given
  dcd version                   print the version

flags of init, join and run:
  --dir DIRECTORY        the node's data directory (default /var/lib/dc)
  --listen HOST:PORT     where to listen for other nodes; saved (default: all interfaces, port 7770)
  --advertise HOST:PORT  the address that other nodes dial; saved; a host name is resolved at each connection
                         (default, or "auto": that of --listen, or this machine's address towards the cluster)
  --mount PATH           where to mount the tree

flags of init and join:
  --name NAME            the node's name (default: the host name)
  --start                enable and start dcd.service, if systemd runs and has that unit

flags of init:
  --auth MODE            "open" believes the uids of all nodes (default); with "enforce", users must log in
  --admin NAME           with --auth enforce, the first administrator (default root)
  --admin-key FILE       that user's SSH public key (default: a new private key, admin.key in the data directory)

flags of join:
  --no-call-back         join without the check that the cluster can reach this node

flags of run:
  --peer HOST:PORT       another node's address, for when addresses have changed; may be repeated
  --no-mount             do not mount the tree
  --cdi-dir DIR          where the CDI specs of GPUs and other devices are; may be repeated
                         (default /etc/cdi and /var/run/cdi)
  --default-device NAME  a device, such as an RDMA adapter, for all tasks with GPUs and all jobs of sbatch
  --nested-containers    let tasks make user namespaces, as Apptainer does; it exposes more of the kernel
  --follow-mounts DIR    let the host's later mounts below DIR, such as automounts, reach tasks; may be repeated
  --poll=false           report every file as ready to poll(2), which makes Go programs open files faster
  --long-entries=false   have the kernel ask again for unchanged files of /dc/data after 100 ms, not minutes
  --metrics HOST:PORT    serve Prometheus metrics at this address
  --pprof=false          do not serve Go profiles at /debug/pprof/ of the --metrics address
  --web HOST:PORT        serve the web page, /healthz, /readyz, /metrics and HTTP APIs; see dc-web(7)
  --web-token-file FILE  the token that lets callers of --web read as root; or the token itself in DCD_WEB_TOKEN
  --web-cert FILE        speak TLS on --web, with this chain of certificates in PEM; it is read again when it changes
  --web-key FILE         the key of --web-cert
  --web-login required   show only the health checks to callers of --web who have not signed in (default optional)
  --syslog HOST:PORT     receive syslog messages over UDP and TCP into /dc/log; senders are not authenticated
  --dns HOST:PORT        answer DNS for NAME.svc.dc and NODE.node.dc, over UDP and TCP
  --address-hook PROGRAM run when this node takes or leaves a floating address, for networks that ignore ARP
  --trace off            do not record operations for /dc/trace
  --trace-slow TIME      the duration from which /dc/trace/slow keeps an operation (default 100ms)
  --otlp URL             export traces to this OTLP/HTTP collector, such as http://collector:4318
  --label KEY=VALUE      set a label; may be repeated. Replicas are spread over "zone" and "rack"
  --reserve SIZE         disk space to keep free, such as 500M (default: 5% of the drive)
  --store DIR            a further drive for blocks of files; may be repeated. See "dcctl help disk"
  --store-size SIZE      space that blocks of files may use on each drive (default: all but the reserve)
  --cache SIZE           disk space for blocks read from other nodes; 0 turns it off (default: 10% of the drive)
  --dead-after TIME      how long a node may be silent before its replicas are replaced (default 5m)
  --session-ttl TIME     how long this node keeps its locks while it is silent, 3s to 5m (default 10s)
  --cert-lifetime TIME   how long this node's certificates last; they renew by themselves (default 720h)
  --compare-every TIME   how often replicas are scrubbed and, if changed, compared (default 1h; negative: never)
  --scrub-every TIME     how often every block is read and verified (default 168h; negative: never)
  --snapshot-rate SIZE   bytes per second for sending Raft snapshots, and for receiving them (default 32M)
  --repair-rate SIZE     bytes per second and node for repairing and rebalancing blocks (default: up to 32M a drive)
  --metrics-interval TIME
                         how often metrics are sampled (default 10s)
  --metrics-block TIME   how often samples are sealed into a file and copied to /dc/data (default 30m)
  --metrics-retention TIME
                         how long samples are kept (default 7d)
  --metrics-retention-bytes SIZE
                         disk space for samples (default 1G)
  --metrics-max-series N
                         series that this node records (default 20000)
  --metrics-max-job-series N
                         series of one job that this node records (default 5000)
  --delegated            run tasks below the daemon's own cgroup; for dcd.service, which has Delegate=yes
  --verbose              log every request

TIME is written as 90s, 1h30m or 7d, and SIZE as 500M or 1.5G, in powers of 1024.
Every flag can also be set in the environment: --listen as DCD_LISTEN, and so on.

signals:
  SIGTERM    hand over leaderships and exit; tasks, open files and locks stay if dcd is started again within 30 s
  SIGINT     stop for good: also stop the tasks, release the locks and unmount; so does "systemctl stop dcd"
  SIGHUP     run the installed binary in place of this one, as "dcctl node restart --force" does; not on a terminal
  SIGQUIT    print the stacks of all goroutines and exit

example:
  first#   dcd init && dcd run &
  first#   dcctl node token
  second#  dcd join --token dct1.... && dcd run &

exit status: 0 done, 1 failed, 2 wrong usage; under systemd also 78, a restart cannot help
`

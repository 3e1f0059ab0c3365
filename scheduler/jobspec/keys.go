package jobspec

import (
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
)

// A key is one setting of a spec. Both parsers, the canonical form and the schema are made from the list of them.
type key struct {
	name string // SECTION.NAME for one in a section
	value
	doc string
}

// keys are bound to the fields of s, in canonical order.
func (s *Spec) keys() []key {
	return slices.Concat([]key{
		{"name", text(&s.Name, checkName), "the name of the job and its directory; generated if left out"},
		{"type", s.kind(), "batch (or array) runs to completion, service is restarted when it ends, " +
			"system is a service on every node, each runs once on every node, cron runs on its schedule, " +
			"mapreduce runs map and reduce over its input"},
		{"count", number(&s.Count, 1, dc.MaxJobTasks), "the number of tasks"},
		{"array", s.array(), "a task for each DC_INDEX: 0-99, 1-99:2 or 1,3,8-10, with an optional %PARALLEL"},
		{"parallel", number(&s.Parallel, 0, dc.MaxJobTasks), "how many tasks may run at once; 0 for all"},
		{"after", s.after(), "jobs that must have ended: NAME (succeeded), NAME:failed, NAME:ended"},
		{"schedule", text(&s.Schedule, checkSchedule), "five fields as in crontab, @daily, @every 10m; in UTC, or after CRON_TZ=Europe/Berlin"},
		{"command", command(&s.Command), "program and arguments, or one line for the shell"},
		{"args", command(&s.Args), "arguments that replace the Cmd of the image, or follow the command or script"},
		{"expand", negated(&s.Verbatim), "replace $NAME in the words of commands with the task's variables"},
		{"script", script(&s.Script), "in place of a command: a text that begins with #!"},
		{"image", text(&s.Image, checkImage), "NAME[:TAG] in a registry; an OCI layout, tar or directory in /dc/data"},
		{"pull-secret", text(&s.PullSecret, policy.CheckSecretName), "a secret with Docker's config.json, for a pull"},
		{"user", text(&s.User, checkUser), "the name or UID[:GID] of tasks; without an image, only root names others"},
		{"own-users", boolean(&s.OwnUsers), "without an image: run as root of the ids that the owner's images have"},
		{"host", boolean(&s.Host), "run as a plain process of the node, without a sandbox; for administrators"},
		{"env", s.env(), "environment variables"},
		{"secrets", s.secrets(), "NAME or FILE=NAME: names in /dc/auth/secrets, as files of /run/secrets"},
		{"mounts", s.mounts(), "the only paths of /dc that a task sees, each with ro or rw"},
		{"poll", negated(&s.NoPoll), "poll(2) waits for streams of /dc; with false, Go programs open files faster"},
		{"volumes", s.volumes(), "by path in the task: {source: /dc/data/PATH} or {local: NAME}, read-only, " +
			"exclusive, disk, no-copy"},
		{"scratch", s.scratch(), "directories that are empty at each attempt, for all programs of a task"},
		{
			"before", s.programs(false),
			"programs that run in order, each to success, before the sidecars and the command",
		},
		{"sidecars", s.programs(true), "programs that run beside the command, and again if they end"},
		{"ports", portList(&s.Ports), "NAME: NUMBER, 0 for any; the task finds it in PORT_NAME"},
		{"metrics", s.metrics(), "what is scraped into /dc/metrics: a port's name for its /metrics, or {port, path}"},
		{"network", s.network(), "host, or private for a network of its own with only the services in connect"},
		{
			"connect", peers(&s.Connect, peerName),
			"services that a private task reaches as NAME.svc.dc: NAME, OWNER/NAME",
		},
		{"accept", peers(&s.Accept, same), "jobs that may reach a private service: NAME (of its owner), OWNER/NAME"},
		{"hosts", s.hosts(), "HOST: NAME, a host name for a service in connect, or for this job"},
		{"expose", s.expose(), "what the jobs in accept reach: the named ports, or all TCP ports"},
		{"port-map", s.portMap(), "with expose: all, DIALLED: LISTENING, the only ports that peers reach, and where"},
		{"reachable", s.reachable(), "when peers and published ports reach a private task: once ready, or started"},
		{"publish", s.publish(), "NAME: [127.0.0.1:]NUMBER[/udp] ..., 0 for any; the node's ports for a private port"},
		{"egress", boolean(&s.Egress), "a private task may use TCP and DNS outside the cluster"},
		{
			"ingress", s.ingress(),
			"the HTTP requests that the ingress sends here: {host, path, port, secret, timeout}, or a list",
		},
		{"workdir", text(&s.Workdir, checkAbsolute), "where a task starts: a directory of /dc/data, or of its image"},
		{"tmpfs", s.tmpfs(), "directories of an image that are empty and in memory"},
		{"shm", s.shm(), "the size of /dev/shm, which counts as the task's memory"},
		{"stdin", text(&s.Stdin, checkStream), "a file of /dc/data to read; %a is the index, %j the id, %x the name"},
		{"stdout", text(&s.Stdout, checkStream), "a file of /dc/data that gets the output in place of the job's log"},
		{"stderr", text(&s.Stderr, checkStream), "a file of /dc/data that gets the standard error"},
		{"append", boolean(&s.Append), "add to the files of stdout and stderr rather than empty them first"},
		{"slurm", boolean(&s.Slurm), "set Slurm's variables; the default for a script with #SBATCH lines"},
		{"cpu", amount(&s.Need, work.CPU, 1), "cores reserved for a task; a weight, not a cap: 0.5, 500m"},
		{"memory", amount(&s.Need, work.Memory, 1), "a task's memory limit: 64M, 1G, 512Mi, 1e9"},
		{"cpu-limit", amount(&s.Limit, work.CPU, minMillicores), "the most cores that a task may use"},
		{"memory-limit", s.memoryLimit(), "a limit above what memory reserves, or none"},
		{"oom", s.oom(), "when a process is killed at the memory limit: report it, or also fail the task"},
		{"disk", amount(&s.Need, work.Disk, 0), "disk space reserved for a task; a contained task cannot use more"},
		{"gpu", s.gpus(), "GPUs for each task, or all that the largest node has"},
		{"devices", s.devices(), "devices of the node's CDI specs, by name: vendor.com/class=name"},
		{"pids", number(&s.Pids, 16, 1<<22), "a task's limit of processes and threads"},
		{"ulimits", s.ulimits(), "NAME: SOFT[:HARD], limits of each process: nofile: 65536, memlock: unlimited"},
		{"time", timeLimit(&s.Time), "a task that runs longer fails: 90s, 2d, 01:30:00, 1-12, unlimited"},
		{"grace", duration(&s.Grace, 0), "the time that all processes of a task have between SIGTERM and SIGKILL"},
		{"stop-signal", signal(&s.StopSignal), "sent in place of SIGTERM, or of the StopSignal of the image: INT, 2"},
		{"disconnected", s.disconnected(), "when its node's lease ends: kill a service's task, or keep it running"},
		{"retries", number(&s.Retries, 0, MaxRetries), "further attempts for a batch task that fails"},
		{"requeue", negated(&s.NoRequeue), "a batch task that is lost or evicted runs again"},
		{"max-failures", number(&s.MaxFailures, 0, dc.MaxJobTasks), "the failed tasks after which no more start"},
		{"constraints", constraints(&s.Constraints), "what a node's labels must satisfy: rack != r1, zone == a|b, cores >= 8"},
		{"prefer", constraints(&s.Prefer), "what a node's labels should satisfy if possible"},
		{"spread", text(&s.Spread, checkLabel), "a label over whose values the tasks are spread evenly: node, rack"},
		{"input", s.input(), "files in /dc/data near which a task should run; $DC_INDEX stands for its index; " +
			"mapreduce: the files, directories and patterns to read"},
		{"priority", number(&s.Priority, 0, MaxPriority), "higher priorities are placed first and preempt lower ones"},
		{"distinct", boolean(&s.Distinct), "never two tasks on one node"},
		{"together", boolean(&s.Together), "all tasks are placed, or none"},
		{"preemptible", boolean(&s.Preemptible), "use idle reserved capacity, and be killed when it is needed"},
	}, s.Docker.keys(), s.Health.keys("health", "the task is not ready"), []key{
		{"health.grace", duration(&s.Health.Grace, 0), "how long failures do not count before the check first passes"},
		{"health.start-interval", duration(&s.Health.StartInterval, 100*time.Millisecond), "the interval until then"},
		{"health.disable", boolean(&s.NoImageHealth), "ignore the Healthcheck of the image"},
	}, s.Live.keys("live", "the task is restarted"), []key{
		{"live.grace", duration(&s.Live.Grace, 0), "how long a task may fail the check before it first passes"},
		{"update.parallel", number(&s.Update.Parallel, 1, dc.MaxJobTasks), "tasks that are replaced or moved at once"},
		{"update.surge", number(&s.Update.Surge, 0, dc.MaxPlanSteps), "extra tasks that start before old ones stop"},
		{"update.canary", number(&s.Update.Canary, 0, dc.MaxJobTasks), "tasks that are replaced first; the others wait for promote"},
		{"update.promote", boolean(&s.Update.Promote), "continue automatically when the canaries are healthy"},
		{"update.healthy", duration(&s.Update.Healthy, 0), "how long a new task must have been ready"},
		{"update.deadline", duration(&s.Update.Deadline, time.Second), "the time a new task has to get ready"},
		{"update.rollback", boolean(&s.Update.Rollback), "roll back when an update fails, instead of halting"},
		{"restart.on", s.restartOn(), "when a service's task runs again: after any exit, after a failure, or never"},
		{"restart.attempts", number(&s.Restart.Attempts, 0, MaxRetries), "restarts of a service's task on its node before it tries another"},
		{"restart.within", duration(&s.Restart.Within, time.Second), "how long failures are remembered"},
		{"restart.delay", duration(&s.Restart.Delay, 10*time.Millisecond), "the first delay; doubles up to a minute"},
	}, s.MapReduce.keys(), s.Sbatch.keys())
}

func (c *Check) keys(section, then string) []key {
	return []key{
		{section + ".http", text(&c.HTTP, checkURLPath), "a path that must answer with a status below 400"},
		{section + ".port", text(&c.Port, checkPortName), "the port for the http check; by default the first"},
		{section + ".tcp", text(&c.TCP, checkPortName), "the name of a port that must take connections"},
		{
			section + ".grpc", text(&c.GRPC, checkPortName),
			"the name of a port whose gRPC health service must be serving",
		},
		{section + ".command", command(&c.Command), "a command that must succeed inside the task"},
		{section + ".interval", duration(&c.Interval, 100*time.Millisecond), "the time between checks"},
		{section + ".timeout", duration(&c.Timeout, 10*time.Millisecond), "the time one check may take"},
		{section + ".failures", number(&c.Failures, 1, MaxRetries), "failures in a row after which " + then},
	}
}

// aliases are other names of keys, Slurm's for the most part.
var aliases = map[string]string{
	"mem": "memory", "constraint": "constraints", "job-name": "name", "cpus-per-task": "cpu", "dependency": "after", "ntasks": "count", "affinity": "prefer",
}

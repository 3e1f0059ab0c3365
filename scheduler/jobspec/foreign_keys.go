package jobspec

import (
	"fmt"
	"strings"
)

// ourKeys has our key for those of Kubernetes, Compose and Nomad. See plainKey for their form.
var ourKeys = map[string]string{
	"cmd": "command", "entrypoint": "command", "run": "command", "exec": "command",
	"replicas": "count", "scale": "count", "completions": "count", "instances": "count",
	"parallelism": "parallel", "cron": "schedule", "periodic": "schedule",
	"environment": "env", "workingdir": "workdir", "containername": "name", "port": "ports",
	"healthcheck": "health", "readinessprobe": "health", "startupprobe": "health", "check": "health",
	"livenessprobe": "live", "restartpolicy": "restart", "backofflimit": "retries", "dependson": "after",
	"nodeselector": "constraints", "topologyspreadconstraints": "spread",
	"strategy": "update", "updateconfig": "update", "volumemounts": "volumes", "volumemount": "volumes",
	"activedeadlineseconds": "time", "timeout": "time",
	"terminationgraceperiodseconds": "grace", "stopgraceperiod": "grace", "killtimeout": "grace",
	"killsignal": "stop-signal", "imagepullsecrets": "pull-secret", "runasuser": "user", "privileged": "host",
	"cpus": "cpu", "cores": "cpu", "memlimit": "memory-limit", "memorymax": "memory-limit", "gpus": "gpu",
	"shmsize": "shm", "pidslimit": "pids", "networkmode": "network", "extrahosts": "hosts",
	"initcontainers": "before", "sidecar": "sidecars", "emptydir": "scratch",
}

const (
	ofKubernetes = "this is a key of Kubernetes; `dcctl job convert` turns a manifest into a spec, which begins like " +
		"`name: web`, `type: service`, `image: nginx`"
	ofNomad = "this is a key of Nomad; a spec has no groups, and one task's keys stand at its top"
)

// keyAdvice is for those of their keys that have no single counterpart.
var keyAdvice = map[string]string{
	"apiversion": ofKubernetes, "kind": ofKubernetes, "metadata": ofKubernetes, "spec": ofKubernetes,
	"containers": ofKubernetes, "template": ofKubernetes,
	"job": ofNomad, "group": ofNomad, "task": ofNomad, "taskgroups": ofNomad, "driver": ofNomad, "config": ofNomad,
	"services":    "start a Compose file with `dcctl compose up`",
	"version":     "a spec has no version; start a Compose file with `dcctl compose up`",
	"build":       "build the image with `dcctl image build`, and name it in image",
	"resources":   "put cpu, memory and gpu at the top of the spec, and cpu-limit and memory-limit for limits",
	"deploy":      "put count, cpu, memory and update at the top of the spec",
	"envfile":     "list the variables in env, and confidential values in secrets",
	"envfrom":     "list the variables in env, and confidential values in secrets",
	"datacenters": "choose nodes by their labels, as in constraints: [zone == a]",
}

// plainKey removes what differs between camelCase, snake_case and our keys.
func plainKey(name string) string {
	return strings.ToLower(strings.NewReplacer("_", "", "-", "").Replace(name))
}

// suggestKey is suggest for a key at the top of a spec.
func suggestKey(wrong string, known []string) string {
	plain := plainKey(wrong)
	if advice := keyAdvice[plain]; advice != "" {
		return advice
	} else if ours := ourKeys[plain]; ours != "" {
		return fmt.Sprintf("did you mean %q?", ours)
	}
	return suggest(wrong, known)
}

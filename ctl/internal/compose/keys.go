package compose

import (
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// A keySet sorts the keys of one kind of object. A key is a path with dots, in which * stands for any name. Items of
// lists have no part in it. An entry covers all below it, and a key that no entry covers is refused.
type keySet struct {
	translated []string
	ignored    map[string]string // what holds instead
	advice     map[string]string // for keys that are refused
}

const (
	noPrivileges = "tasks get no privileges on their node; run that program as a job with host: true"
	noDevices    = "tasks get no devices of their node; run that program as a job with host: true"
	noLabels     = "nothing reads labels; route HTTP requests with x-dc.ingress"
	noTerminal   = "a task has no terminal and no input; use `dcctl compose exec`"
	noSwap       = "a task with a memory limit does not swap"
	noResolver   = "tasks use their node's resolver; put the names there"
	noAddress    = "services have no fixed addresses; use their names"
	noOwner      = "every user of the image can read the file"
	noNamespace  = "tasks share no namespaces; put both programs into one image"
	noHook       = "put the command into the entrypoint, or into a service of its own"
)

var serviceKeys = keySet{
	translated: strings.Fields(`
		image build platform pull_policy profiles entrypoint command environment user working_dir
		stop_signal stop_grace_period restart scale depends_on healthcheck shm_size tmpfs
		container_name hostname links expose network_mode networks.*.aliases
		ports.target ports.published ports.protocol ports.host_ip ports.mode ports.name ports.app_protocol
		volumes.type volumes.source volumes.target volumes.read_only volumes.consistency volumes.volume.subpath
		volumes.bind.create_host_path volumes.bind.selinux secrets.source secrets.target configs.source configs.target
		cpus mem_limit mem_reservation pids_limit security_opt attach
		deploy.mode deploy.replicas deploy.restart_policy deploy.placement
		deploy.update_config.parallelism deploy.update_config.delay deploy.update_config.monitor
		deploy.update_config.order deploy.update_config.failure_action
		deploy.resources.limits.cpus deploy.resources.limits.memory deploy.resources.limits.pids
		deploy.resources.reservations.cpus deploy.resources.reservations.memory`),
	ignored: map[string]string{
		"labels": noLabels, "annotations": noLabels, "deploy.labels": noLabels, "volumes.volume.labels": noLabels,
		"tty": noTerminal, "stdin_open": noTerminal, "memswap_limit": noSwap, "mem_swappiness": noSwap,
		"secrets.uid": noOwner, "secrets.gid": noOwner, "secrets.mode": noOwner,
		"configs.uid": noOwner, "configs.gid": noOwner, "configs.mode": noOwner,
		"logging":                "output goes to `dcctl compose logs` and /dc/log",
		"init":                   "every task has an init process",
		"develop":                "run `dcctl compose up` again after a change",
		"ulimits":                "tasks have the limits of their node's daemon",
		"cpu_shares":             "the weight is deploy.resources.reservations.cpus",
		"oom_score_adj":          "tasks without a memory limit are killed first",
		"cap_drop":               "capabilities hold only for the image's own files and processes",
		"read_only":              "the task can change its image's files, until it ends",
		"volumes.tmpfs":          "a tmpfs is open to all users of the image, and counts as the task's memory",
		"volumes.volume.nocopy":  "an empty volume gets the image's files",
		"deploy.endpoint_mode":   "connections go to the ready tasks in turn",
		"deploy.rollback_config": "a rollback follows update_config",
	},
	advice: map[string]string{
		"privileged": noPrivileges, "cap_add": noPrivileges, "sysctls": noPrivileges, "userns_mode": noPrivileges,
		"use_api_socket": noPrivileges, "cgroup": noPrivileges, "cgroup_parent": noPrivileges,
		"devices": noDevices, "device_cgroup_rules": noDevices, "gpus": noDevices,
		"deploy.resources.reservations.devices": noDevices,
		"dns":                                   noResolver, "dns_search": noResolver, "dns_opt": noResolver,
		"extra_hosts": noResolver, "networks.*.ipv4_address": noAddress, "networks.*.ipv6_address": noAddress,
		"pid": noNamespace, "ipc": noNamespace, "uts": noNamespace,
		"pre_start": noHook, "post_start": noHook, "pre_stop": noHook,
		"volumes_from": "name the volumes in both services",
		"runtime":      "images run through runc or crun; leave it out",
	},
}

var volumeKeys = keySet{
	translated: []string{"name", "external", "driver"},
	ignored:    map[string]string{"labels": noLabels},
	advice:     map[string]string{"driver_opts": "volumes are in /dc/data; mount a directory of that instead"},
}

var networkKeys = keySet{
	translated: []string{"name", "external", "driver", "internal", "attachable", "enable_ipv4"},
	ignored: map[string]string{
		"labels": noLabels, "ipam": noAddress, "enable_ipv6": noAddress,
		"driver_opts": "connections between services are always encrypted",
	},
}

var fileKeys = keySet{
	translated: []string{"name", "external", "file", "environment", "content"},
	ignored:    map[string]string{"labels": noLabels},
}

// checkKeys reports the keys of an object of the library that are not translated. Going by what the library has read
// keeps a key that it learns later from being passed over.
func checkKeys[T any](r report, keys keySet, object T) {
	var root yaml.Node
	if err := root.Encode(object); err != nil {
		r.refuse("", "%v", err)
		return
	}
	keys.walk(r, "", &root)
}

func (k keySet) walk(r report, prefix string, n *yaml.Node) {
	if n.Kind == yaml.SequenceNode {
		for _, item := range n.Content {
			k.walk(r, prefix, item)
		}
		return
	}
	for pair := range slices.Chunk(n.Content, 2) {
		key := prefix + pair[0].Value
		if k.hasKeysBelow(prefix + "*") {
			key = prefix + "*"
		}
		switch {
		case strings.HasPrefix(pair[0].Value, "x-") && key != prefix+"*", slices.Contains(k.translated, key):
		case k.hasKeysBelow(key):
			k.walk(r, key+".", pair[1])
		case k.ignored[key] != "":
			r.warn(key, "has no effect: %s", k.ignored[key])
		case k.advice[key] != "":
			r.refuse(key, "%s", k.advice[key])
		default:
			r.refuse(key, "is not supported; leave it out")
		}
	}
}

func (k keySet) hasKeysBelow(key string) bool {
	return slices.ContainsFunc(k.translated, func(t string) bool { return strings.HasPrefix(t, key+".") })
}

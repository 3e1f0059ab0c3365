package compose

import (
	"slices"
	"strings"

	"gopkg.in/yaml.v3"
)

// A keySet sorts the keys of one kind of object. A key is a path with dots, in which * stands for any name. Items of
// lists have no part in it. An entry covers all below it, so a translated one must have no keys of the schema there.
// A key that no entry covers is refused.
type keySet struct {
	translated []string
	ignored    map[string]string // what holds instead
	advice     map[string]string // for keys that are refused
}

const (
	noPrivileges = "tasks get no privileges on their node; run that program as a job with host: true"
	noDevices    = "tasks get only GPUs, and the devices of a CDI spec by names such as vendor.com/class=name"
	noLabels     = "nothing reads labels; route HTTP requests with x-dc.ingress"
	noTerminal   = "a task has no terminal and no input; use `dcctl compose exec`"
	noSwap       = "a task with a memory limit does not swap"
	noResolver   = "tasks use their node's resolver; put the names there"
	noAddress    = "services have no fixed addresses; use their names"
	noOwner      = "every user of the image can read the file"
	noNamespace  = "services can share only a network; put both programs into one image"
	noPortName   = "ports are known by their numbers"
	noHook       = "put the command into the entrypoint, or into a service of its own"
)

const misplacedExtension = "has no effect here: it belongs directly in a service or a volume"

var serviceKeys = keySet{
	translated: strings.Fields(`
		image build platform pull_policy profiles entrypoint command environment user working_dir
		stop_signal stop_grace_period restart scale shm_size tmpfs x-dc
		depends_on.*.condition depends_on.*.required depends_on.*.restart
		healthcheck.test healthcheck.interval healthcheck.timeout healthcheck.retries healthcheck.disable
		healthcheck.start_period healthcheck.start_interval
		init domainname group_add read_only cap_add cap_drop sysctls extra_hosts ulimits.*.soft ulimits.*.hard
		volumes.tmpfs.size volumes.tmpfs.mode volumes.volume.nocopy
		container_name hostname links expose network_mode networks.*.aliases
		ports.target ports.published ports.protocol ports.host_ip ports.mode
		volumes.type volumes.source volumes.target volumes.read_only volumes.consistency volumes.volume.subpath
		volumes.bind.create_host_path volumes.bind.selinux secrets.source secrets.target configs.source configs.target
		cpus mem_limit mem_reservation pids_limit security_opt
		deploy.mode deploy.replicas deploy.restart_policy.condition deploy.restart_policy.delay
		deploy.restart_policy.max_attempts deploy.restart_policy.window deploy.placement.constraints
		deploy.placement.preferences.spread deploy.placement.max_replicas_per_node
		deploy.update_config.parallelism deploy.update_config.delay deploy.update_config.monitor
		deploy.update_config.order deploy.update_config.failure_action
		deploy.resources.limits.cpus deploy.resources.limits.memory deploy.resources.limits.pids
		deploy.resources.reservations.cpus deploy.resources.reservations.memory
		devices.source devices.target devices.permissions gpus.capabilities gpus.count gpus.device_ids gpus.driver
		deploy.resources.reservations.devices.capabilities deploy.resources.reservations.devices.count
		deploy.resources.reservations.devices.device_ids deploy.resources.reservations.devices.driver`),
	ignored: map[string]string{
		"labels": noLabels, "annotations": noLabels, "deploy.labels": noLabels, "volumes.volume.labels": noLabels,
		"label_file": noLabels, "ports.name": noPortName, "ports.app_protocol": noPortName,
		"tty": noTerminal, "stdin_open": noTerminal, "memswap_limit": noSwap, "mem_swappiness": noSwap,
		"secrets.uid": noOwner, "secrets.gid": noOwner, "secrets.mode": noOwner,
		"configs.uid": noOwner, "configs.gid": noOwner, "configs.mode": noOwner,
		"logging":                "output goes to `dcctl compose logs` and /dc/log",
		"attach":                 "choose the services with `dcctl compose logs -f SERVICE`",
		"develop":                "run `dcctl compose up` again after a change",
		"cpu_shares":             "the weight is deploy.resources.reservations.cpus",
		"oom_score_adj":          "tasks without a memory limit are killed first",
		"deploy.endpoint_mode":   "connections go to the ready tasks in turn",
		"deploy.rollback_config": "a rollback follows update_config",
	},
	advice: map[string]string{
		"privileged": noPrivileges, "userns_mode": noPrivileges,
		"use_api_socket": noPrivileges, "cgroup": noPrivileges, "cgroup_parent": noPrivileges,
		"device_cgroup_rules": noDevices, "dns": noResolver, "dns_search": noResolver, "dns_opt": noResolver,
		"networks.*.ipv4_address": noAddress, "networks.*.ipv6_address": noAddress,
		"pid": noNamespace, "ipc": noNamespace, "uts": noNamespace,
		"pre_start": noHook, "post_start": noHook, "pre_stop": noHook,
		"volumes_from": "name the volumes in both services",
		"runtime":      "images run through runc or crun; leave it out",
	},
}

var volumeKeys = keySet{
	translated: []string{"name", "external", "driver", extensionKey},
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
		case slices.Contains(k.translated, key):
		case strings.HasPrefix(pair[0].Value, "x-") && key != prefix+"*":
			if pair[0].Value == extensionKey {
				r.warn(key, misplacedExtension)
			}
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

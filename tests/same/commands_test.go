package same

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"missingos/ctl"
)

// listings are the commands whose JSON is in a picture, with their arguments.
var listings = []string{
	"status", "doctor", "alerts", "usage", "node ls", "node tokens", "disk ls", "upgrade status", "cert status",
	"address ls", "group ls", "group show meta", "group replicas", "backup schedule",
	"data status", "data check", "data groups", "data slots", "data planner",
	"kv ls", "kv ls people", "kv scan people", "kv scan hashed", "kv index people", "kv search people bio engine",
	"topic ls", "topic stat orders", "topic groups orders", "topic lag orders", "lock ls",
	"job ls", "job ps greet", "job ps web", "job logs greet", "image ls", "volume ls",
	"compose ps -p shop -f $outside/compose.yaml", "compose config -p shop -f $outside/compose.yaml",
	"s3 status", "s3 ca", "s3 public", "s3 keys", "ingress status", "ssh status", "ssh hostkey", "ssh hostkey --ecdsa",
	"kafka status", "kafka ca", "kafka keys", "etcd status", "etcd ca", "etcd certs",
	"ps --job holder", "log job=greet", "metrics one", "metrics ada:two",
	"debug status holder", "debug when holder",
}

// notCompared has every other command, by the reason.
var notCompared = map[string]string{
	"changes something, or runs a program": `call, login, logout, web login, each, xargs, map, demo, slurm install,
		node token, node revoke, node drain, node undrain, node decommission, node rm, node restart, upgrade finalize,
		address add, address move, address rm, address resume,
		disk add, disk drain, disk undrain, disk rm, group check, group move, cert rotate,
		backup create, backup restore, backup restore-blocks, backup prune, backup write-packs,
		data rollback, data warm, data spread, data move, data split,
		kv load, kv split, kv merge, kv move, kv spread, topic publish, topic take, topic call, lock run, lock cas,
		job run, job exec, job stop, job kill, job start, job restart, job scale, job signal, job promote, job rollback,
		job pause, job thaw, job chown, job convert, image pull, image build, image rm, image prune,
		image save, image push,
		volume rm, volume shell, volume import, volume trust, s3 start, s3 stop, s3 key, s3 revoke,
		compose up, compose build, compose down, compose exec, compose cp, compose stop, compose start, compose restart,
		compose pull, compose run, ingress start, ingress stop, ingress renew, ssh start, ssh stop, ssh add-key,
		ssh remove-key, kafka start, kafka stop, kafka key, kafka revoke, etcd start, etcd stop, etcd cert, etcd revoke,
		debug freeze, debug thaw, debug core, debug attach`,
	"shows what processes are doing now": `why, top, trace, kv top, job top, job plan, debug stacks, debug waits`,
	"prints files that the walk reads":   `kv dump, topic tail, compose logs`,
	"runs only over SSH, in clients.sh":  `ssh keys`,
	"does not ask the cluster": `backup ls, backup verify, completion, version, help, local up, local down,
		local status, local web, local kill, local stop, local start, local pause, local resume`,
}

func TestEveryCommandIsComparedOrExcused(t *testing.T) {
	excused := map[string]bool{}
	for _, names := range notCompared {
		for name := range strings.SplitSeq(names, ",") {
			excused[strings.TrimSpace(name)] = true
		}
	}
	for _, command := range ctl.Commands() {
		name := command.Name()
		runsIt := func(line string) bool { return strings.HasPrefix(line+" ", name+" ") }
		if slices.ContainsFunc(listings, runsIt) == excused[name] {
			t.Errorf("dcctl %s must be either in listings or in notCompared", name)
		}
		delete(excused, name)
	}
	if len(excused) > 0 {
		t.Errorf("notCompared has %q, which are no commands", slices.Sorted(maps.Keys(excused)))
	}
}

package survive

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/need"
)

func TestProgramsLoseNoCommitOnDisks(t *testing.T) {
	need.Program(t, "e2fsck")
	scale := binaries.Fast
	if os.Getenv("DC_LONG") != "" {
		scale = binaries.Real
	}
	c := survive(t, scale, func(r *rand.Rand) []*program {
		return []*program{
			postgresOnDisk(t, r), redisOnDisk(r),
			sharedOnDisk(t, sqlite(t, "wal", 7100), "sqlite"), sharedOnDisk(t, lmdb(7110), "lmdb"),
		}
	})
	for node := 1; node <= daemons.Nodes; node++ {
		if strings.Contains(c.Log(node), "file system damaged") {
			t.Errorf("the kernel has found a disk of n%d damaged", node)
		}
	}
}

// onDisk gives p a disk at /v, beside the files that it has in /dc/data. check runs in a task.
func onDisk(p *program, check string) *program {
	p.volumes = fmt.Sprintf("volumes=/v=/dc/data/%s/disk:disk=1G", p.name)
	p.check = fmt.Sprintf(`e2fsck -fn data/%s/disk/disk.img
		printf '#!/bin/sh\n#dc name=check-%[1]s %s\n%s\n' |
			setpriv --reuid=%s --regid=$(id -g %[4]s) --clear-groups tee jobs/new
		cat jobs/check-%[1]s/wait jobs/check-%[1]s/log
		grep -q '^succeeded' jobs/check-%[1]s/wait`, p.name, p.volumes, check, p.user)
	return p
}

func postgresOnDisk(t *testing.T, r *rand.Rand) *program {
	p, bin := postgres(t, r), postgresBin(t)
	p.prepare = "install -d -o postgres data/postgres"
	p.first = fmt.Sprintf(`[ -d /v/db ] || { rm -rf /v/new; %s/initdb -N -k --wal-segsize=1 -A trust /v/new && `+
		`echo host all all samenet trust >> /v/new/pg_hba.conf && sync -f /v && mv /v/new /v/db && sync /v; }`, bin)
	p.command = strings.Replace(p.command, "/dc/data/postgres", "/v/db", 1)
	return onDisk(p, bin+"/pg_checksums --check /v/db")
}

func redisOnDisk(r *rand.Rand) *program {
	p := redis(r)
	p.command = strings.Replace(p.command, "/dc/data/redis", "/v", 1)
	return onDisk(p, "redis-check-aof /v/appendonlydir/appendonly.aof.manifest")
}

func sharedOnDisk(t *testing.T, p *program, engine string) *program {
	p = share(t, p, engine, twoOnDisk)
	p.command = strings.Replace(p.command, "/dc/data/"+p.name+"/db", "/v/db", 1)
	return onDisk(p, strings.Replace(p.command, "$PORT_DB", "check", 1))
}

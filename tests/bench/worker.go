package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"missingos/tests/bench/internal/ordinary"
)

const (
	joinWorker = `mkdir $W $M/auth/users/bench; ssh-keygen -q -t ed25519 -N '' -f key
cat key.pub > $M/auth/users/bench/keys; cp "$(command -v dcctl)" .
[ $UID != 0 ] || { echo uid $ID > $M/auth/users/bench/ctl; chown $ID key; }
token=$(dcctl node token --role worker | head -n 1)
dcd join --dir node --name bench-worker --mount $W --listen 127.0.0.1:0 --token $token`
	logInOnWorker = `for i in $(seq 300); do DC_MOUNT=$W ./dcctl login bench --key key 2> log && exit; sleep 0.1; done
cat log; false`
)

// workerFiles is the section data on a worker, where every call and every block read is checked.
func workerFiles(ctx context.Context, b *bench) error {
	top := filepath.Join(b.tmp, "worker")
	if err := ordinary.Mkdir(top); err != nil {
		return err
	}
	mount := filepath.Join(top, "dc")
	shell := func(script string) error {
		cmd := exec.CommandContext(ctx, "bash", "-ec", script)
		cmd.Dir, cmd.Env = top, append(os.Environ(), "W="+mount, "M="+b.cluster.Mount(1), "DC_MOUNT="+b.cluster.Mount(1),
			"DC_DIR="+filepath.Dir(b.cluster.NodeDir(1)), fmt.Sprint("ID=", ordinary.ID))
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", script, err, out)
		}
		return nil
	}
	if err := shell(joinWorker); err != nil {
		return err
	}
	daemon := exec.Command("dcd", "run", "--dir", filepath.Join(top, "node"))
	if err := daemon.Start(); err != nil {
		return err
	}
	defer func() {
		_ = daemon.Process.Signal(syscall.SIGTERM)
		_ = daemon.Wait()
		_ = shell(`dcctl node rm bench-worker; rmdir $M/auth/users/bench`) // the figures hold without it
	}()
	if err := ordinary.Run(func() error { return shell(logInOnWorker) }); err != nil {
		return err
	}
	dir := filepath.Join(mount, "data", fmt.Sprint("worker", os.Getpid()))
	return ordinary.Run(func() error {
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		if err := b.create(ctx, "worker", dir); err != nil {
			return err
		}
		return b.large("worker", dir)
	})
}
